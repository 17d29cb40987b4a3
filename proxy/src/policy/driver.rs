//! Keeps the kernel's table as policies say, while there is any.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_client::Api;
use skiff_host::nftables::Fingerprint;
use skiff_kit::clock::sleep_until_or_forever;
use skiff_kit::panics;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::follow::{NAMESPACES, NODES, PODS, POLICIES, ROUTING_NAMESPACES, Shared, State, follow};
use super::gate::{Arrival, Arrivals};
use super::plan::{Changes, Plan};
use super::rules::Rules;
use super::{exec, guards};
use crate::backend::nftables::exec::Session;
use crate::config::Config;
use crate::error::ProxyError;
use crate::kernel::sysctl;
use crate::model::settings::Family;
use crate::pace::{Job, Pace, SETTLE, Watchdog};

const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Enforces policies until `shutdown`, calling `ready` once they are in force. They stay when it ends: traffic goes on
/// while the process restarts, and so do its limits.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(
    api: Arc<dyn Api>,
    config: Config,
    arrivals: Arrivals,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), ProxyError>> {
    Box::pin(async move {
        let families = config.settings()?.iter().map(|settings| settings.family).collect();
        let Arrivals { arrivals, guards, shared } = arrivals;
        shared.state().cluster.builtins = config.builtins;
        let mut policies = follow(api.clone(), POLICIES, shared.clone(), &shutdown);
        let mut routing = follow(api.clone(), ROUTING_NAMESPACES, shared.clone(), &shutdown);
        if shutdown.run_until_cancelled(all_known(&mut policies)).await.is_none() {
            return Ok(());
        }
        let enforcer = Enforcer { api, node: config.node_name, families, shared, shutdown };
        let shared = &enforcer.shared;
        // Pods do not wait for this list, which the offline cache of an earlier release lacks.
        let note_routing = async {
            all_known(&mut routing).await;
            shared.state().knows_routing_namespaces = true;
            shared.guards_changed.notify_one();
            std::future::pending().await
        };
        tokio::select! {
            done = enforcer.run(arrivals, ready) => done,
            done = guards::keep(shared, guards) => Ok(done?),
            done = note_routing => done,
        }
    })
}

struct Enforcer {
    api: Arc<dyn Api>,
    node: String,
    families: Vec<Family>,
    shared: Arc<Shared>,
    shutdown: CancellationToken,
}

/// Whether there is any policy.
fn has_policies(shared: &Shared) -> bool {
    !shared.state().cluster.policies.is_empty()
}

async fn remove_rules() {
    match spawn_blocking(exec::remove).await {
        Ok(Ok(true)) => tracing::info!("no network policies remain, removed their rules"),
        Ok(Ok(false)) | Err(_) => {}
        Ok(Err(error)) => tracing::warn!(
            %error,
            "failed to remove the rules of the last network policy; run: nft delete table ip skiff-policy"
        ),
    }
}

async fn all_known(synced: &mut watch::Receiver<bool>) {
    // An error: its follower has stopped, and so will this.
    if synced.wait_for(|synced| *synced).await.is_err() {
        std::future::pending().await
    }
}

impl Enforcer {
    async fn run(
        &self,
        mut arrivals: mpsc::Receiver<Arrival>,
        ready: Box<dyn FnOnce() + Send>,
    ) -> Result<(), ProxyError> {
        let mut ready = Some(ready);
        loop {
            if has_policies(&self.shared) {
                let watching = self.shutdown.child_token();
                let done = self.enforce(&mut arrivals, &watching, &mut ready).await;
                watching.cancel();
                done?;
            }
            if self.shutdown.is_cancelled() {
                return Ok(());
            }
            // Saved rules may bring back the table. A kernel without nftables cannot have one.
            let mut watchdog = Watchdog::open(Some(exec::concerns)).unwrap_or(Watchdog::Silent);
            self.let_go().await;
            if let Some(ready) = ready.take() {
                ready();
            }
            let mut check = std::pin::pin!(self.check_support());
            while !has_policies(&self.shared) {
                tokio::select! {
                    () = &mut check => {}
                    () = self.shutdown.cancelled() => return Ok(()),
                    () = self.shared.wake.notified() => {}
                    () = watchdog.disturbed() => {
                        sleep(SETTLE).await;
                        watchdog.catch_up();
                        remove_rules().await;
                    }
                    Some(arrival) = arrivals.recv() => drop(arrival.admitted.send(())),
                }
                // The first policy loads all pods.
                self.shared.state().pods_changed.clear();
            }
        }
    }

    /// Tests the host until it accepts the rules, to report a fault before the first policy. Never returns.
    async fn check_support(&self) {
        while let Ok(Err(error)) = spawn_blocking(exec::check).await {
            self.shared.set_error(|state| &mut state.error, Some(error.to_string()));
            sleep(RECHECK_INTERVAL).await;
        }
        self.shared.set_error(|state| &mut state.error, None);
        std::future::pending().await
    }

    /// Without a policy nothing is kept, here and in the kernel.
    async fn let_go(&self) {
        {
            let mut state = self.shared.state();
            if state.cluster.policies.is_empty() {
                state.cluster.clear();
                state.pods_changed.clear();
                (state.is_known, state.policies_changed) = (true, false);
            }
        }
        self.shared.known.notify_waiters();
        remove_rules().await;
    }

    /// Until the last policy has gone.
    async fn enforce(
        &self,
        arrivals: &mut mpsc::Receiver<Arrival>,
        watching: &CancellationToken,
        ready: &mut Option<Box<dyn FnOnce() + Send>>,
    ) -> Result<(), ProxyError> {
        let families = self.families.clone();
        spawn_blocking(move || sysctl::show_bridged(&families)).await?;
        let [mut namespaces, mut nodes, mut pods] = [NAMESPACES, NODES, PODS]
            .map(|kind| follow(self.api.clone(), kind, self.shared.clone(), watching));
        let known = async {
            tokio::join!(all_known(&mut namespaces), all_known(&mut nodes), all_known(&mut pods))
        };
        self.shared.state().is_known = false;
        if self.shutdown.run_until_cancelled(known).await.is_none() {
            return Ok(());
        }
        self.shared.state().is_known = true;
        self.shared.known.notify_waiters();
        let mut watchdog = Watchdog::open(Some(exec::concerns))?;
        let mut kernel = Some(Kernel::new(&self.node, &self.families));
        let mut pace = Pace::default();
        pace.change();
        let mut waiting: Vec<Arrival> = Vec::new();
        while has_policies(&self.shared) {
            let job = tokio::select! {
                biased;
                () = self.shutdown.cancelled() => return Ok(()),
                Some(arrival) = arrivals.recv() => {
                    waiting.push(arrival);
                    // Its containers wait.
                    pace.due = Some(Instant::now());
                    continue;
                }
                () = watchdog.disturbed() => Job::Verify,
                () = sleep_until_or_forever(pace.due) => Job::Write,
                () = self.shared.wake.notified(), if pace.due.is_none() => {
                    pace.change();
                    continue;
                }
            };
            if job == Job::Verify {
                sleep(SETTLE).await;
                watchdog.catch_up();
            }
            let Some(at_work) = kernel.take() else { return Ok(()) };
            let (done, took, back) = self.work(job, at_work).await?;
            kernel = Some(back);
            pace.after(job, &done, took);
            if job == Job::Write {
                let error = done.as_ref().err().map(ToString::to_string);
                self.shared.set_error(|state| &mut state.error, error);
            }
            if job == Job::Write && done.is_ok() {
                self.admit(&mut waiting);
                if let Some(ready) = ready.take() {
                    ready();
                }
            }
        }
        for arrival in waiting {
            let _ = arrival.admitted.send(());
        }
        Ok(())
    }

    async fn work(
        &self,
        job: Job,
        mut kernel: Kernel,
    ) -> Result<(Result<bool, ProxyError>, Duration, Kernel), ProxyError> {
        let (shared, began) = (self.shared.clone(), Instant::now());
        let (done, kernel) = spawn_blocking(move || {
            let done = panics::catch(|| match job {
                Job::Verify => kernel.verify(),
                Job::Write => kernel.write(&shared),
            });
            let done = done.unwrap_or_else(|panicked| {
                panicked.tell("policy", "the rules");
                kernel.start_over();
                Err(ProxyError::Panicked(panicked))
            });
            (done, kernel)
        })
        .await?;
        Ok((done, began.elapsed(), kernel))
    }

    /// Lets those start for whom everything is written. One that the watch has not told of yet waits for that.
    fn admit(&self, waiting: &mut Vec<Arrival>) {
        let state = self.shared.state();
        let is_written = |arrival: &mut Arrival| {
            let interface = &arrival.interface;
            state.cluster.has(interface) && !state.pods_changed.contains(&interface.pod)
        };
        for arrival in waiting.extract_if(.., is_written) {
            // Whoever asked may have given up.
            let _ = arrival.admitted.send(());
        }
        waiting.retain(|arrival| !arrival.admitted.is_closed());
    }
}

/// What was written, a plan for each family; none: it is not known what is there.
struct Kernel {
    node: String,
    plans: Vec<(Family, Option<Plan>)>,
    /// Of each table, after it was loaded.
    fingerprints: HashMap<Family, Fingerprint>,
    session: Session,
}

/// What is to be done for a family.
enum Step {
    Load,
    Change(Changes),
}

impl Kernel {
    fn new(node: &str, families: &[Family]) -> Kernel {
        let plans = families.iter().map(|family| (*family, None)).collect();
        Kernel {
            node: node.to_owned(),
            plans,
            fingerprints: HashMap::new(),
            session: Session::default(),
        }
    }

    fn start_over(&mut self) {
        self.plans.iter_mut().for_each(|(_, plan)| *plan = None);
    }

    fn write(&mut self, shared: &Shared) -> Result<bool, ProxyError> {
        let steps = self.plan(&mut shared.state());
        let written = self.bring_in(steps);
        if written.is_err() {
            // What was planned for the others is not there either.
            self.start_over();
        }
        written
    }

    fn bring_in(&mut self, steps: Vec<Step>) -> Result<bool, ProxyError> {
        let mut written = false;
        for ((family, plan), step) in self.plans.iter().zip(steps) {
            let Some(plan) = plan else { continue };
            match step {
                Step::Change(changes) if changes.is_empty() => continue,
                Step::Change(changes) => exec::write(&mut self.session, *family, &changes)?,
                Step::Load => {
                    exec::load(plan)?;
                    self.fingerprints.insert(*family, exec::fingerprint(*family)?);
                }
            }
            written = true;
        }
        Ok(written)
    }

    /// Takes in what has changed. Nobody waits for the kernel meanwhile.
    fn plan(&mut self, state: &mut State) -> Vec<Step> {
        let State { cluster, policies_changed, pods_changed, .. } = state;
        let (rules_may_differ, pods) =
            (std::mem::take(policies_changed), std::mem::take(pods_changed));
        let mut steps = Vec::new();
        for (family, plan) in &mut self.plans {
            let known = plan
                .as_mut()
                .filter(|plan| !rules_may_differ || plan.rules == Rules::new(*family, cluster));
            steps.push(match known {
                Some(plan) => Step::Change(plan.update(cluster, &pods)),
                None => {
                    *plan = Some(Plan::new(*family, &self.node, cluster));
                    Step::Load
                }
            });
        }
        steps
    }

    fn verify(&mut self) -> Result<bool, ProxyError> {
        let mut intact = true;
        for (family, plan) in &mut self.plans {
            let Some(written) = plan else { continue };
            let is_altered = self.fingerprints.get(family) != Some(&exec::fingerprint(*family)?);
            if is_altered || !exec::is_intact(written)? {
                tracing::warn!("another program changed network policy rules, restoring them");
                *plan = None;
                intact = false;
            }
        }
        Ok(intact)
    }
}
