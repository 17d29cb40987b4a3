//! Decides when the rule writer has a problem, and reports it.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use crate::config::Config;
use crate::error::ProxyError;
use crate::model::status::Source;
use crate::pace::Job;

/// A job that takes longer is reported. A program that hangs is killed much later.
const SLOW_JOB: Duration = Duration::from_secs(30);

pub struct Reporter<'a> {
    config: &'a Config,
    /// A job has failed since the last successful write.
    has_failed: bool,
    problem: Option<String>,
}

impl<'a> Reporter<'a> {
    pub fn new(config: &'a Config) -> Self {
        Self { config, has_failed: false, problem: None }
    }

    /// Waits for a job, and reports it if it is slow. [`Self::publish`] clears that report.
    pub async fn wait_for<T>(&self, job: impl Future<Output = T>) -> T {
        let mut job = pin!(job);
        if let Ok(done) = timeout(SLOW_JOB, &mut job).await {
            return done;
        }
        if self.problem.is_none() {
            let problem = format!(
                "the Service rules have not been updated for over {SLOW_JOB:?}; check whether nft or iptables hangs on the host"
            );
            self.config.report(Source::Rules, Some(&problem));
        }
        job.await
    }

    /// One failure is not a problem yet: another program may have changed the rules during the write.
    pub fn record(&mut self, job: Job, done: &Result<bool, ProxyError>) {
        match done {
            Ok(_) if job == Job::Verify => {}
            Ok(_) => (self.has_failed, self.problem) = (false, None),
            Err(error) if self.has_failed || matches!(error, ProxyError::Timeout(_)) => {
                self.has_failed = true;
                self.problem = Some(format!(
                    "cannot write the Service rules: {error}; repair the host's packet filter, or choose another --proxy-mode"
                ));
            }
            Err(_) => self.has_failed = true,
        }
        self.publish();
    }

    pub fn publish(&self) {
        self.config.report(Source::Rules, self.problem.as_deref());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    fn config() -> Config {
        Config::new("10.42.0.0/16", "192.0.2.1".parse().unwrap(), "n1")
    }

    #[test]
    fn repeated_failures_are_a_problem_until_a_write_succeeds() {
        let config = config();
        let mut reporter = Reporter::new(&config);
        let failure = || Err(ProxyError::Refused { program: "nft", detail: "no".into() });
        for (job, done, is_problem) in [
            (Job::Write, failure(), false),
            (Job::Write, failure(), true),
            (Job::Verify, Ok(true), true),
            (Job::Write, Ok(true), false),
            (Job::Write, failure(), false),
        ] {
            reporter.record(job, &done);
            assert_eq!(config.problem.borrow().is_some(), is_problem);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_job_is_a_problem_while_it_runs() {
        let config = config();
        let reporter = Reporter::new(&config);
        let job = async {
            sleep(SLOW_JOB / 2).await;
            assert!(config.problem.borrow().is_none());
            sleep(SLOW_JOB).await;
            assert!(config.problem.borrow().is_some());
        };
        reporter.wait_for(job).await;
        reporter.publish();
        assert!(config.problem.borrow().is_none());
    }
}
