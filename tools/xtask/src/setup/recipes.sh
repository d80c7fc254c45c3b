# SPDX-License-Identifier: Apache-2.0
# shellcheck shell=bash
# The steps that the recipes in recipes.rs share. A recipe runs in the empty directory of its fixture.
# ROOT is the top of the repository.
set -euo pipefail
OUT=$PWD
export PIP_DISABLE_PIP_VERSION_CHECK=1
# A fixture is built once, and nobody debugs it.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1 CARGO_PROFILE_DEV_DEBUG{,_ASSERTIONS}=false
# Go then compiles without debug information, and spends memory in place of garbage collections.
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS-} -gcflags=all=-dwarf=false -ldflags=-w" GOGC=400

# go_build MODULE NAME [PACKAGE]: Go checks every dependency against the module's go.sum.
go_build() {
    go -C "$1" build -trimpath -buildvcs=false -o "$OUT/$2" "${3:-.}"
}

# go_transports VERSION MODULE IMPORT: builds the transport test with the etcd client that MODULE pins.
go_transports() {
    mkdir "source-$1"
    cp "$ROOT/tests/$2"/go.{mod,sum} "source-$1"
    sed "s,etcd/client/v3,$3," "$ROOT/tests/clients/transports/main.go" >"source-$1/main.go"
    go_build "source-$1" "transports-$1"
}

# go_etcd VERSION NAME: builds a release of etcd that no module here pins. Go's checksum database verifies it.
go_etcd() {
    mkdir "source-$1"
    cp "$ROOT/tests/etcd-3.7/main.go" "source-$1"
    go -C "source-$1" mod init cairn.test/etcd
    go -C "source-$1" get "go.etcd.io/etcd/server/v3/etcdmain@v$1"
    go_build "source-$1" "$2"
}

# venv PIP_ARGUMENT...: creates a virtual environment with these packages.
venv() {
    python3 -m venv .
    bin/pip install --quiet --no-compile "$@"
}

# conda PACKAGE DIRECTORY
conda() {
    micromamba create -qy --override-channels -c conda-forge "$1" -p "$OUT/$2"
}

# release COMMIT: builds `cairn` and `cairnctl` as they were released. This needs the repository's history.
release() {
    mkdir source
    git -C "$ROOT" archive "$1" | tar -xC source
    (cd source && cargo build --quiet --release --locked --target-dir=target --package=cairn --package=cairnctl)
    mv source/target/release/{cairn,cairnctl} .
    rm -r source
}
