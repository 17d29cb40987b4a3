//! The whole control plane under seeded faults. See docs/simulation.md.
//!
//! `generate` makes a `plan`, and `runner` gives it to a child process. There, `run` executes it
//! on a `cluster` over the simulated `os`, and `check` judges the `history`.

mod check;
mod cluster;
mod generate;
mod history;
mod manifests;
mod os;
mod plan;
mod run;
mod runner;
mod sandbox;
mod workload;

use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use clap::Parser;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::plan::{Bug, Fault, Plan};
use crate::run::Input;
use crate::runner::Runner;

#[global_allocator]
static ALLOCATOR: skiff_kit::memory::Allocator = skiff_kit::memory::Allocator;

/// Run the control plane under simulated faults
#[derive(Parser)]
#[command(name = "./dev sim", bin_name = "./dev sim")]
struct Args {
    /// A seed (42), a range of seeds (0..1000), a plan (FILE.json), "systematic", or a part of the
    /// systematic runs (job-create, job-create/crash, job-create/crash-3)
    #[arg(required_unless_present_any = ["bench", "list"])]
    runs: Vec<String>,
    /// Plant a bug, instead of any that the plan has
    #[arg(long)]
    bug: Option<Bug>,
    /// Print the components' logs and every commit of a single run
    #[arg(short, long)]
    verbose: bool,
    /// Report a failure without shrinking it
    #[arg(long)]
    no_shrink: bool,
    /// List the systematic runs
    #[arg(long, exclusive = true)]
    list: bool,
    /// Measure one simulated hour of a five-node cluster
    #[arg(long, exclusive = true)]
    bench: bool,
}

fn main() -> anyhow::Result<ExitCode> {
    if std::env::args().nth(1).as_deref() == Some(runner::CHILD_ARGUMENT) {
        return child();
    }
    let (args, runner) = (Args::parse(), Runner::default());
    if args.list {
        for scenario in generate::scenarios() {
            println!("{}/crash", scenario.name);
            scenario.variants().iter().for_each(|(name, _)| println!("{name}"));
        }
        return Ok(ExitCode::SUCCESS);
    }
    if args.bench {
        return bench();
    }
    let mut plans = Vec::new();
    for selection in &args.runs {
        let selected =
            select(&runner, selection).with_context(|| format!("cannot run {selection}"))?;
        anyhow::ensure!(!selected.is_empty(), "{selection} selects no run: see --help and --list");
        plans.extend(selected);
    }
    plans.iter_mut().for_each(|(_, plan)| plan.bug = args.bug.or(plan.bug));
    let [(_, plan)] = &plans[..] else {
        anyhow::ensure!(!args.verbose, "--verbose needs a single run");
        anyhow::ensure!(
            runner.run_all(&plans) == 0,
            "replay and shrink a failed run with: ./dev sim SEED"
        );
        return Ok(ExitCode::SUCCESS);
    };
    let (mut plan, mut outcome) = (plan.clone(), runner.run(plan, args.verbose));
    if outcome.violation.is_some() && !args.no_shrink && !args.verbose {
        (plan, outcome) = runner.shrink(plan, outcome);
    }
    runner::report(&plan, &outcome, args.verbose);
    Ok(u8::from(outcome.violation.is_some()).into())
}

fn select(runner: &Runner, selection: &str) -> anyhow::Result<Vec<(String, Plan)>> {
    let seeded = |seed: u64| (seed.to_string(), generate::from_seed(seed));
    if selection.ends_with(".json") {
        let plan: Plan = serde_json::from_slice(&std::fs::read(selection)?)?;
        plan.validate()?;
        return Ok(vec![(selection.into(), plan)]);
    }
    if let Ok(seed) = selection.parse() {
        return Ok(vec![seeded(seed)]);
    }
    if let Some((start, end)) = selection.split_once("..") {
        return Ok((start.parse()?..end.parse()?).map(seeded).collect());
    }
    let (name, variant) = selection.split_once('/').unwrap_or((selection, ""));
    let mut plans = Vec::new();
    for scenario in generate::scenarios().iter().filter(|s| name == "systematic" || s.name == name)
    {
        if variant != "crash" {
            plans.extend(scenario.variants());
        }
        if variant.is_empty() || variant.starts_with("crash") {
            let crash = |write| scenario.plan(&[Fault::CrashAfterWrite(write)]);
            let writes = runner.run(&crash(u64::MAX), false).writes_since_fault.max(1);
            plans.extend((1..=writes).map(|n| (format!("{}/crash-{n}", scenario.name), crash(n))));
        }
    }
    plans.retain(|(name, _)| {
        matches!(variant, "" | "crash") || name.ends_with(&format!("/{variant}"))
    });
    Ok(plans)
}

fn child() -> anyhow::Result<ExitCode> {
    let input: Input = serde_json::from_reader(std::io::stdin().lock())?;
    sandbox::enter().context("cannot create the sandbox, which needs root or user namespaces")?;
    os::activate(input.plan.seed);
    if input.verbose {
        let log = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(std::io::stderr);
        tracing_subscriber::registry()
            .with(log)
            .with(Targets::new().with_target("skiff", Level::DEBUG))
            .init();
    }
    println!("{}", serde_json::to_string(&run::run(&input))?);
    Ok(ExitCode::SUCCESS)
}

fn bench() -> anyhow::Result<ExitCode> {
    let input = Input { plan: generate::one_hour(), expected: None, verbose: false };
    let mut times = Vec::new();
    for _ in 0..5 {
        let start = Instant::now();
        let outcome = runner::run_child(&input);
        times.push(start.elapsed());
        runner::report(&input.plan, &outcome, false);
        anyhow::ensure!(outcome.violation.is_none(), "the run failed");
    }
    times.sort();
    println!("one simulated hour: {:.1?} (median of 5)", times[2]);
    Ok(ExitCode::SUCCESS)
}
