# SPDX-License-Identifier: Apache-2.0
# Runs the third test tier every week. Each row of tests/full.tsv is a job.
name: Full tests

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  rows:
    runs-on: ubuntu-24.04
    outputs:
      rows: ${{ steps.list.outputs.rows }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: |
          rows=$(tail -n +2 tests/full.tsv | cut -f 1)
          if [ -z "$LARGE_RUNNER" ]; then
            echo "::warning::The rows large-* do not run, because the variable LARGE_RUNNER is not set."
            rows=$(echo "$rows" | grep -v '^large-')
          fi
          echo "rows=$(echo "$rows" | jq -Rnc '[inputs]')" >> "$GITHUB_OUTPUT"
        env:
          LARGE_RUNNER: ${{ vars.LARGE_RUNNER }}

  sabotage:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo xtask sabotage --first-tier

  # The lints of tier 2 see the code with the features of the tests. These are the other configurations.
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo clippy -- -D warnings
      # A release builds the daemon alone, without the features that other packages turn on.
      - run: cargo clippy --package=cairn -- -D warnings
      - run: cargo clippy --bin=cairn --features=cairn/next,cairn/failpoints -- -D warnings

  full:
    needs: rows
    strategy:
      fail-fast: false
      max-parallel: 8
      matrix:
        row: ${{ fromJSON(needs.rows.outputs.rows) }}
    # The rows `large-*` need up to 75 GB of disk. Name a runner that has it in the repository variable LARGE_RUNNER.
    runs-on: ${{ startsWith(matrix.row, 'large-') && vars.LARGE_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 360
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
      - if: matrix.row == 'mixin'
        uses: actions/checkout@v4
        with:
          repository: etcd-io/etcd
          ref: v3.7.1
          path: target/etcd-source
          persist-credentials: false
      # With apt-get and this, `cargo xtask` installs everything else.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
          generate-run-shell: false
      - name: Create loop devices, because those that the kernel adds later do not appear in a container
        run: for n in $(seq 0 63); do [ -e "/dev/loop$n" ] || mknod "/dev/loop$n" b 7 "$n"; done
      - name: Trust the checkout, which belongs to another user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: ETCD_SRC="$PWD/target/etcd-source" cargo xtask full "$ROW"
        env:
          ROW: ${{ matrix.row }}
      - if: always()
        run: grep -v '| not run |' target/full/SCORECARD.md >> "$GITHUB_STEP_SUMMARY"
