//! The entry point of `skiffctl`.

use std::process::ExitCode;

use clap::Parser;

use crate::help::Layout;
use crate::out::errln;
use crate::{Global, Kubectl, KubectlVerb, error_line, global, parse, run};

/// The stack of a main thread on Linux and macOS. On Windows it has only 1 MiB.
const STACK_BYTES: usize = 8 << 20;

/// The kubectl-compatible client of skiff
#[derive(Debug, Parser)]
#[command(name = "skiffctl", version, max_term_width = 100)]
struct Skiffctl {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    verb: KubectlVerb,
}

/// Runs the command line and returns the exit code.
pub fn main() -> ExitCode {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run_command_line);
    let outcome = thread
        .map_err(anyhow::Error::from)
        .and_then(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    match outcome {
        Ok(code) => ExitCode::from(u8::try_from(code).unwrap_or(1)),
        Err(error) => {
            errln!("{}", error_line(&error));
            ExitCode::FAILURE
        }
    }
}

fn run_command_line() -> anyhow::Result<i32> {
    let (global, verb, line) = if global::program_or("skiffctl") == "kubectl" {
        let (Kubectl { global, verb }, line) = parse(&Layout::default());
        (global, verb, line)
    } else {
        let (Skiffctl { global, verb }, line) = parse(&Layout::default());
        (global, verb, line)
    };
    line.check()?;
    skiff_kit::tls::install_provider();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(run(global, verb.into()));
    // A blocked thread, such as one that reads stdin, must not hold the process.
    runtime.shutdown_background();
    outcome
}
