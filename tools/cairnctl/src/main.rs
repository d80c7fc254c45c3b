// SPDX-License-Identifier: Apache-2.0
//! The binary: see the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    cairnctl::main()
}
