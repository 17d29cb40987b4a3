//! Runs plans in child processes, and shrinks and reports those that fail.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use crate::check::Violation;
use crate::plan::Plan;
use crate::run::{Input, Outcome};

pub const CHILD_ARGUMENT: &str = "--child";
const REPORTED_LINES: usize = 60;

#[derive(Default)]
pub struct Runner {
    references: Mutex<BTreeMap<String, Arc<OnceLock<Outcome>>>>,
}

pub fn run_child(input: &Input) -> Outcome {
    let run = || -> anyhow::Result<Outcome> {
        let mut command = Command::new("/proc/self/exe");
        command.arg(CHILD_ARGUMENT).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped());
        // The API server returns memory to the system every few simulated seconds.
        command.env("MIMALLOC_PURGE_DELAY", "-1");
        // Huge pages save a tenth of a run's time.
        command.env("MIMALLOC_ALLOW_THP", "1");
        let mut child = command.spawn()?;
        child.stdin.take().expect("a pipe").write_all(&serde_json::to_vec(input)?)?;
        let output = child.wait_with_output()?;
        anyhow::ensure!(output.status.success(), "the run ended with {}", output.status);
        Ok(serde_json::from_slice(&output.stdout)?)
    };
    run().unwrap_or_else(|error| Outcome {
        violation: Some(Violation::new("simulator", format!("{error:#}"))),
        ..Outcome::default()
    })
}

impl Runner {
    pub fn run(&self, plan: &Plan, verbose: bool) -> Outcome {
        if plan.bug.is_some() {
            return run_child(&Input { plan: plan.clone(), expected: None, verbose });
        }
        let input = Input { plan: plan.reference(), expected: None, verbose: false };
        let key = format!("{:?}", input.plan);
        let cached = self.references.lock().expect("no panic").entry(key).or_default().clone();
        let mut reference = cached.get_or_init(|| run_child(&input)).clone();
        if let Some(violation) = &mut reference.violation {
            violation.message.insert_str(0, "in the run without faults: ");
            return reference;
        }
        run_child(&Input { plan: plan.clone(), expected: Some(reference.summary), verbose })
    }

    /// Runs on all CPUs. Prints each failure, and returns how many there were.
    pub fn run_all(&self, plans: &[(String, Plan)]) -> usize {
        let [next, done, failed, changes, seconds] = [const { AtomicUsize::new(0) }; 5];
        let add = |counter: &AtomicUsize, count| counter.fetch_add(count, Ordering::SeqCst);
        let work = || {
            while let Some((name, plan)) = plans.get(add(&next, 1)) {
                let outcome = self.run(plan, false);
                add(&changes, outcome.changes);
                add(&seconds, outcome.simulated_ms as usize / 1000);
                if let Some(Violation { invariant, message, .. }) = outcome.violation {
                    add(&failed, 1);
                    println!("{name} failed: {invariant}: {message:.200}");
                }
                let done = add(&done, 1) + 1;
                if done % 100 == 0 {
                    eprintln!("{done} of {} runs", plans.len());
                }
            }
        };
        std::thread::scope(|scope| {
            // One more than there are CPUs, because a child also waits for the kernel.
            for _ in 0..=std::thread::available_parallelism().map_or(1, usize::from) {
                scope.spawn(work);
            }
        });
        println!(
            "{done:?} runs, {failed:?} failed, {changes:?} changes in {seconds:?} simulated seconds"
        );
        failed.into_inner()
    }

    /// Removes hosts and steps while the same invariant breaks.
    pub fn shrink(&self, mut plan: Plan, mut outcome: Outcome) -> (Plan, Outcome) {
        let invariant = |outcome: &Outcome| outcome.violation.clone().map(|v| v.invariant);
        let mut attempt = |plan: &mut Plan, smaller: Plan| {
            let result = self.run(&smaller, false);
            if invariant(&result) == invariant(&outcome) {
                (*plan, outcome) = (smaller, result);
            }
            eprint!(".");
        };
        eprint!("shrinking {} steps", plan.steps.len());
        if plan.standalone {
            let smaller = Plan { standalone: false, ..plan.clone() };
            if smaller.validate().is_ok() {
                attempt(&mut plan, smaller);
            }
        }
        for size in [6, 2, 1] {
            for start in (0..plan.steps.len()).step_by(size).rev() {
                let mut smaller = plan.clone();
                smaller.steps.drain(start..plan.steps.len().min(start + size));
                attempt(&mut plan, smaller);
            }
        }
        eprintln!(" to {}", plan.steps.len());
        (plan, outcome)
    }
}

/// Prints all steps, and the last commits unless `verbose`.
pub fn report(plan: &Plan, outcome: &Outcome, verbose: bool) {
    let first = if verbose { 0 } else { outcome.timeline.len().saturating_sub(REPORTED_LINES) };
    for (index, line) in outcome.timeline.iter().enumerate() {
        if index >= first || line.contains(" == ") {
            println!("{line}");
        }
    }
    let Outcome { changes, simulated_ms, digest, .. } = outcome;
    println!(
        "{changes} changes in {} simulated seconds, digest {digest:016x}",
        simulated_ms / 1000
    );
    if let Some(Violation { invariant, message, .. }) = &outcome.violation {
        println!("failed: {invariant}: {message}");
        println!("Save this plan as a .json file to replay it:\n{}", serde_json::json!(plan));
    } else {
        println!("passed");
    }
}
