// SPDX-License-Identifier: Apache-2.0
//! The `cairn-bench` binary. It passes its arguments to the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    cairn_bench::commands::run(&words)
}
