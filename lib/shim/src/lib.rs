//! skiff's containerd shim: one small process for each pod. The README describes its design.

mod cgroup;
mod children;
mod commands;
mod container;
mod error;
mod events;
mod executor;
#[cfg(test)]
mod fuzz;
mod json;
mod log_file;
mod logger;
mod oci_runtime;
mod process;
mod protobuf;
mod rootfs;
mod server;
mod service;
mod stdio;
mod sys;
mod ttrpc;

use std::process::ExitCode;

/// The entry point of the program that `kubelet/build.rs` compiles from this crate.
pub fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let result = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["-info"] => commands::info(),
        [.., "start"] => commands::start(&args),
        [.., "delete"] => commands::delete(&args),
        _ => commands::log(&args),
    };
    result
        .inspect_err(|error| eprintln!("{error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
