# SPDX-License-Identifier: Apache-2.0
# Publishes what `cargo xtask dist --tag` makes. The same command makes the same files on any Debian 12.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  release:
    runs-on: ubuntu-24.04
    # The packages need the C library of the system that builds them, or a newer one.
    container: rust:1.95-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - name: Install the tools
        run: |
          apt-get update
          apt-get install -y --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user gh
          rustup target add aarch64-unknown-linux-gnu
          rustup component add llvm-tools
      - run: cargo xtask dist --tag "$GITHUB_REF_NAME"
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --notes-file CHANGELOG.md target/packages/*
        env:
          GH_TOKEN: ${{ github.token }}
