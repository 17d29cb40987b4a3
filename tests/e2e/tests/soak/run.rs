//! The order of a run: a first batch for the baseline, the measured batches, and the final checks.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use super::faults::{Deck, Incident};
use super::judge::{self, Growth, Sample, Stage};
use super::lab::Lab;
use super::measure::{self, ThreadPeak};
use super::plan::Plan;
use super::{DEADLINE, calendar, ledger, work};

const SAMPLE_PAUSE: Duration = Duration::from_secs(2);
/// The cluster is at rest when no count has fallen in this many samples.
const STABLE_SAMPLES: usize = 4;
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

pub fn run(plan: Plan) {
    let seed = plan.seed;
    eprintln!("seed {seed}: repeat this run with SKIFF_SOAK_SEED={seed}");
    // The thread moves to another network namespace.
    let outcome = std::thread::spawn(move || {
        let started = Instant::now();
        let lab = Lab::start(plan.spare_servers);
        let mut run = Run {
            plan: &plan,
            lab: &lab,
            started,
            baseline: Sample::default(),
            findings: Vec::new(),
            failed_counts: BTreeSet::new(),
        };
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run.year())) {
            run.findings.push(panic_message(&*panic));
        }
        assert!(run.findings.is_empty(), "\n- {}", run.findings.join("\n- "));
        run.report("nothing has grown");
    });
    if let Err(panic) = outcome.join() {
        panic!("the run with seed {seed} failed: {}", panic_message(&*panic));
    }
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned()
}

struct Run<'a> {
    plan: &'a Plan,
    lab: &'a Lab,
    started: Instant,
    baseline: Sample,
    /// The run continues after growth, so that it reports all of it.
    findings: Vec<String>,
    /// Later batches do not wait for these again.
    failed_counts: BTreeSet<String>,
}

impl Run<'_> {
    fn report(&self, text: &str) {
        let seconds = self.started.elapsed().as_secs();
        eprintln!("{:02}:{:02} day {:3}: {text}", seconds / 60, seconds % 60, self.lab.clock.day());
    }

    fn year(&mut self) {
        let lab = self.lab;
        let mut deck = Deck::new(self.plan);
        self.report("the cluster works");
        self.take_baseline();

        let mut previous = self.started.elapsed();
        for number in 1.. {
            let elapsed = self.started.elapsed();
            let is_last = self.plan.is_last(number, elapsed, previous);
            let is_warm_up = self.plan.is_warm_up(elapsed) && !is_last;
            let day = if is_last { self.plan.days } else { self.plan.day(elapsed + previous) };
            self.report(&format!("batch {number}{}", if is_warm_up { " (warm-up)" } else { "" }));
            self.batch(&deck.draw(lab), day, is_warm_up);
            previous = self.started.elapsed() - elapsed;
            if is_last {
                break;
            }
        }

        self.report("an agent is off until its certificates have expired");
        calendar::outlast_certificates(lab, &lab.victim);
        lab.converge();
        self.check(Stage { is_warm_up: false, has_finished_pods: false });
        self.suffer(&deck.draw_final(lab));
        lab.converge();
    }

    /// Does all the work once, because much is created on first use.
    fn take_baseline(&mut self) {
        if !self.plan.vanishes_in_each_batch {
            work::clients::vanish(self.lab);
        }
        self.work(&[]);
        work::jobs::delete_kept(self.lab);
        self.lab.converge();
        self.baseline = self.sample_at_rest();
        let summary = measure::summary(&self.baseline);
        self.report(&format!("the baseline has {} counts. {summary}", self.baseline.0.len()));
    }

    fn batch(&mut self, incidents: &[Incident], day: u64, is_warm_up: bool) {
        let lab = self.lab;
        let peak = ThreadPeak::watch(&lab.agent, &self.baseline);
        if self.plan.vanishes_in_each_batch {
            work::clients::vanish(lab);
        }
        self.work(incidents);
        calendar::advance(lab, day);
        lab.converge();
        self.check(Stage { is_warm_up: true, has_finished_pods: true });

        work::jobs::delete_kept(lab);
        let stage = Stage { is_warm_up, has_finished_pods: false };
        let mut sample = self.check(stage);
        if is_warm_up {
            sample = self.sample_at_rest();
            judge::set_plateaus(&mut self.baseline, &sample);
        }
        let peak = peak.finish();
        self.record(judge::judge(&self.baseline, &peak, stage));
        sample.0.extend(peak.0);
        self.report(&measure::summary(&sample));
    }

    /// Runs all kinds of work and the incidents at the same time.
    fn work(&self, incidents: &[Incident]) {
        let failures: Vec<_> = std::thread::scope(|scope| {
            let mut threads = vec![("faults", scope.spawn(|| self.suffer(incidents)))];
            for (name, kind) in work::KINDS {
                let timed = move || {
                    let started = Instant::now();
                    kind(self.lab, self.plan.jobs);
                    self.report(&format!("  {name} took {} s", started.elapsed().as_secs()));
                };
                threads.push((name, scope.spawn(timed)));
            }
            let results = threads.into_iter().map(|(name, thread)| (name, thread.join()));
            results
                .filter_map(|(name, result)| Some((name, result.err()?)))
                .map(|(name, panic)| format!("{name}: {}", panic_message(&*panic)))
                .collect()
        });
        assert!(failures.is_empty(), "{}", failures.join("\n- "));
    }

    fn suffer(&self, incidents: &[Incident]) {
        if incidents.is_empty() {
            return;
        }
        let writes = ledger::write_during(self.lab, || {
            for incident in incidents {
                self.report(&format!("  {incident}"));
                incident.happen(self.lab);
            }
        });
        // A restarted container would leave its previous run behind, as it should.
        self.lab.replace_web_pod(&self.lab.victim);
        self.report(&format!("  recovered, with all of {writes} acknowledged writes"));
    }

    fn sample(&self) -> Sample {
        skiff_e2e::eventually("a sample", DEADLINE, || measure::sample(self.lab, self.plan))
    }

    fn sample_at_rest(&self) -> Sample {
        let mut lowest = self.sample();
        let mut stable = 0;
        while stable < STABLE_SAMPLES {
            std::thread::sleep(SAMPLE_PAUSE);
            stable = if lowest.keep_lowest(self.sample()) { 0 } else { stable + 1 };
        }
        lowest
    }

    /// Waits until each count has returned to its limit, and returns the lowest values.
    fn check(&mut self, stage: Stage) -> Sample {
        let started = Instant::now();
        let mut reported = started;
        let mut lowest = self.sample();
        loop {
            let mut grown = judge::judge(&self.baseline, &lowest, stage);
            grown.retain(|growth| !self.failed_counts.contains(&growth.name));
            if grown.is_empty() || started.elapsed() > DEADLINE {
                self.record(grown);
                return lowest;
            }
            if reported.elapsed() > REPORT_INTERVAL {
                reported = Instant::now();
                grown.iter().for_each(|growth| self.report(&format!("  waiting for {growth}")));
            }
            std::thread::sleep(SAMPLE_PAUSE.max(started.elapsed() / 20));
            lowest.keep_lowest(self.sample());
        }
    }

    fn record(&mut self, grown: Vec<Growth>) {
        for growth in grown {
            self.report(&format!("GROWTH: {growth}"));
            self.findings.push(format!("{growth} (day {})", self.lab.clock.day()));
            self.failed_counts.insert(growth.name);
        }
    }
}
