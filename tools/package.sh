#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Packages the library crates with verification, and runs the README's example on them, outside the checkout.
# With --git, it instead times that example from nothing, with the crates from this repository's last commit.
# It publishes nothing.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
example=$(mktemp -d)
trap 'rm -rf "$example"' EXIT

mkdir "$example/src"
sed -n '/^```rust$/,/^```$/p' README.md | sed '/^```/d' >"$example/src/main.rs"
cp Cargo.lock rust-toolchain.toml "$example"
printf '[package]\nname = "example"\nedition = "2024"\n[dependencies]\n' >"$example/Cargo.toml"

if [[ ${1-} == --git ]]; then
    cd "$example"
    echo "cairn-mvcc = { git = \"file://$root\" }" >>Cargo.toml
    cargo fetch --quiet
    time CARGO_TARGET_DIR=target cargo run --quiet
    exit
fi

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target/packaging} CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0
# Cargo verifies a crate against the others in a temporary registry. It would take those of an earlier run for current,
# because they have the same version.
rm -rf "$CARGO_TARGET_DIR"/{package,debug/.fingerprint/cairn-*} "${CARGO_HOME:-$HOME/.cargo}"/registry/src/-*/cairn-*
cargo package --quiet --locked --allow-dirty --package=cairn-{engine,mvcc,proto,tls,client}

cd "$example"
printf 'cairn-mvcc = "*"\n[patch.crates-io]\n' >>Cargo.toml
for crate in cairn-engine cairn-mvcc; do
    mkdir "$crate"
    tar --extract --touch --strip-components=1 --directory="$crate" --file "$CARGO_TARGET_DIR/package/$crate"-*.crate
    grep --quiet 'Apache License' "$crate/LICENSE"
    echo "$crate = { path = \"$crate\" }" >>Cargo.toml
done
cargo run --quiet
