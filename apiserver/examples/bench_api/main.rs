//! Measures the API server over its own store: writes, lists and watches of many clients through
//! gRPC and through REST, all over TLS, and what custom resources cost. Server and clients share
//! this machine.
//!
//! `./dev bench api [grpc|rest|memory|custom|all] [rounds]`
//!
//! The server is a process of its own, so that each side's processor time and memory can be told:
//! on a busy machine these figures hold where the time on the clock does not. Each round begins
//! with an empty store. Told is the median of the rounds, and what each of them was.
//!
//! Creates go through `load`, whose requests are encoded before the clock starts.

mod admission;
mod custom;
mod figures;
mod grpc;
mod load;
mod memory;
mod objects;
mod other;
mod rest;
mod served;

use anyhow::{Result, bail};
use skiff_kit::tls::install_provider;

use figures::Figures;
use served::Served;

const ROUNDS: usize = 5;
/// Those who create at once.
const CLIENTS: usize = 32;
/// Clients share connections, as the workers of one process do.
const CLIENTS_OF_A_CONNECTION: usize = 8;
const WATCHERS: usize = 100;

fn main() -> Result<()> {
    install_provider();
    // As the server's own process has it: without one, spans are formatted for nobody.
    skiff_kit::telemetry::init("warn");
    let mut arguments = std::env::args().skip(1);
    let what = arguments.next().unwrap_or_else(|| "all".to_owned());
    if what == served::ROLE {
        return served::run(&arguments.next().unwrap_or_default());
    }
    if what == "other" {
        return other::run(&arguments.collect::<Vec<_>>());
    }
    if !["grpc", "rest", "memory", "custom", "all"].contains(&&*what) {
        bail!("unknown benchmark {what}; choose one of grpc, rest, memory, custom, all");
    }
    let rounds = arguments.next().map_or(Ok(ROUNDS), |text| text.parse())?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let mut figures = Figures::default();
    let is_asked = |part: &str| what == part || what == "all";
    for _ in 0..rounds {
        if is_asked("grpc") {
            let server = Served::start()?;
            runtime.block_on(grpc::measure(&server, &mut figures))?;
        }
        if is_asked("rest") {
            let server = Served::start()?;
            runtime.block_on(rest::measure(&server, &mut figures))?;
        }
        if is_asked("memory") {
            let server = Served::start()?;
            runtime.block_on(memory::measure(&server, &mut figures))?;
        }
        if is_asked("custom") {
            let server = Served::start()?;
            runtime.block_on(custom::measure(&server, &mut figures))?;
        }
    }
    figures.print();
    Ok(())
}
