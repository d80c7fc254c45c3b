// SPDX-License-Identifier: Apache-2.0
//! The `engine` binary: passes its arguments to the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    cairn_engine_tool::run(std::env::args_os())
}
