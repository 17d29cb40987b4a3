//! Runs a component only while its process leads. Each term starts it again with empty caches and
//! new timers, and with an API whose writes the store rejects once that term is over.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use skiff_apiserver::Core;
use skiff_apiserver::authn::User;
use skiff_apiserver::storage::fence::{ServerTerm, ServerTerms};
use skiff_client::election::{self, Config, LeaseTerm, Term};
use skiff_client::{Api, GrpcApi};
use skiff_kit::graph::Context as Part;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub type Ready = Box<dyn FnOnce() + Send>;
type Working = Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>>;
/// Runs a component for one term, until the token is cancelled. It must use only the given API.
pub type Work = Box<dyn Fn(Arc<dyn Api>, CancellationToken, Ready) -> Working + Send + Sync>;

/// Runs `work` as `user` in each term of this server.
pub async fn run_in_server(
    core: Arc<Core>,
    user: User,
    terms: ServerTerms,
    part: Part,
    work: Work,
) -> anyhow::Result<()> {
    let api =
        |term: &Arc<ServerTerm>| Ok(core.as_leader(user.clone(), watch::channel(term.clone()).1));
    run_in_terms(terms, |server| Some(&server.term), api, part, work).await
}

/// Competes for a Lease, and runs `work` whenever this process holds it.
pub async fn run_with_lease(
    api: Arc<GrpcApi>,
    config: Config,
    part: Part,
    work: Work,
) -> anyhow::Result<()> {
    let (announce, terms) = watch::channel(None);
    let resign = CancellationToken::new();
    let standing =
        skiff_kit::spawn(election::stand_for_terms(api.clone(), config, announce, resign.clone()));
    let api_in_term = |term: &Option<LeaseTerm>| -> anyhow::Result<Arc<dyn Api>> {
        let term = term.as_ref().ok_or_else(election::leadership_lost)?;
        Ok(api.in_term(term)?)
    };
    let outcome =
        run_in_terms(terms, |lease| Some(&*lease.as_ref()?.term), api_in_term, part, work).await;
    // Only now, when the component has stopped.
    resign.cancel();
    let _ = standing.await;
    outcome
}

async fn run_in_terms<T: Clone>(
    mut terms: watch::Receiver<T>,
    term_of: fn(&T) -> Option<&Term>,
    api_of: impl Fn(&T) -> anyhow::Result<Arc<dyn Api>>,
    part: Part,
    work: Work,
) -> anyhow::Result<()> {
    let mut ready = Some(part.ready());
    while !part.shutdown.is_cancelled() {
        let latest = terms.borrow_and_update().clone();
        let Some(term) = term_of(&latest).filter(|term| !term.is_over()) else {
            // A component on standby is ready.
            if let Some(ready) = ready.take() {
                ready();
            }
            if let Some(Err(_)) = part.shutdown.run_until_cancelled(terms.changed()).await {
                anyhow::bail!("leader election stopped unexpectedly");
            }
            continue;
        };
        let stop = part.shutdown.child_token();
        let ready = ready.take().unwrap_or_else(|| Box::new(|| ()));
        let mut working = work(api_of(&latest)?, stop.clone(), ready);
        tokio::select! {
            // After a pause, the component must be stopped before it is polled again.
            biased;
            () = term.over() => {}
            ended = &mut working => return ended,
        }
        stop.cancel();
        working.await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skiff_client::testing::FakeApi;
    use skiff_kit::graph::Graph;
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_term_starts_the_component_again() {
        let new_term = || Arc::new(Term::new(Instant::now() + Duration::from_secs(3600)));
        let (announce, terms) = watch::channel(new_term());
        let (report, mut reports) = mpsc::unbounded_channel();
        let mut graph = Graph::default();
        graph.add("scheduler", (), move |(), part| async move {
            let work: Work = Box::new(move |_, stop, ready| {
                let report = report.clone();
                Box::pin(async move {
                    report.send("started")?;
                    ready();
                    stop.cancelled().await;
                    Ok(report.send("stopped")?)
                })
            });
            let api = |_: &Arc<Term>| -> anyhow::Result<Arc<dyn Api>> { Ok(FakeApi::new()) };
            run_in_terms(terms, |term| Some(&**term), api, part, work).await
        });
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(graph.run(shutdown.clone(), |_, _| {}));
        let mut next = async || {
            tokio::time::timeout(Duration::from_secs(1), reports.recv()).await.ok().flatten()
        };
        assert_eq!(next().await, Some("started"));
        // The next term has begun before the component sees the end of this one.
        announce.send_replace(new_term()).end();
        assert_eq!((next().await, next().await), (Some("stopped"), Some("started")));
        announce.borrow().end();
        assert_eq!((next().await, next().await), (Some("stopped"), None));
        announce.send_replace(new_term());
        assert_eq!(next().await, Some("started"));
        shutdown.cancel();
        running.await.expect("no panic").expect("stops without an error");
    }
}
