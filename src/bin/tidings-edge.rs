//! The `tidings-edge` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    tidings::edge::main()
}
