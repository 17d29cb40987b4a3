//! Controllers and scheduler work in one process of the cluster at a time. The others stand by, with nothing running,
//! until they lead.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use skiff_client::Api;
use skiff_client::election::{self, Config};
use skiff_kit::graph::Context as Part;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub type Ready = Box<dyn FnOnce() + Send>;
type Working = Pin<Box<dyn Future<Output = anyhow::Result<()>> + Send>>;
/// Works until its token is cancelled; may be called again afterwards.
pub type Work = Box<dyn Fn(CancellationToken, Ready) -> Working + Send + Sync>;

/// How a process knows whether it leads.
#[derive(Default)]
pub enum Leadership {
    /// There is no other.
    #[default]
    Always,
    /// Through Leases of the API; the name is filled in by each part.
    Leases(Box<Config>),
    /// Told by whoever knows.
    Told(watch::Receiver<bool>),
}

impl Leadership {
    /// Whether this server leads among the servers. Always true in other processes.
    pub fn of_server(&self) -> watch::Receiver<bool> {
        match self {
            Self::Told(leading) => leading.clone(),
            Self::Always | Self::Leases(_) => watch::channel(true).1,
        }
    }

    /// Runs `work` whenever this process leads. `name` is the part's, as upstream has it.
    pub async fn while_leading(
        &self,
        name: &str,
        api: Arc<dyn Api>,
        part: Part,
        work: Work,
    ) -> anyhow::Result<()> {
        match self {
            Self::Always => work(part.shutdown.clone(), part.ready()).await,
            Self::Told(leading) => while_told(leading.clone(), part, work).await,
            Self::Leases(config) => {
                let config = Config { name: name.to_owned(), ..Config::clone(config) };
                let (tell, leading) = watch::channel(false);
                let resign = CancellationToken::new();
                let standing = skiff_kit::spawn(election::stand(api, config, tell, resign.clone()));
                let outcome = while_told(leading, part, work).await;
                // Only now: nothing of this process works any more.
                resign.cancel();
                let _ = standing.await;
                outcome
            }
        }
    }
}

async fn while_told(
    mut leading: watch::Receiver<bool>,
    part: Part,
    work: Work,
) -> anyhow::Result<()> {
    let mut ready = Some(part.ready());
    loop {
        if !*leading.borrow_and_update() {
            // Who stands by is as ready as can be.
            if let Some(ready) = ready.take() {
                ready();
            }
            match part.shutdown.run_until_cancelled(leading.changed()).await {
                Some(Ok(())) => continue,
                None => return Ok(()),
                Some(Err(_)) => anyhow::bail!("leader election stopped unexpectedly"),
            }
        }
        let stop = part.shutdown.child_token();
        let mut working = work(stop.clone(), ready.take().unwrap_or_else(|| Box::new(|| ())));
        tokio::select! {
            ended = &mut working => return ended,
            () = over(&mut leading) => {}
        }
        stop.cancel();
        working.await?;
    }
}

async fn over(leading: &mut watch::Receiver<bool>) {
    if leading.wait_for(|leading| !*leading).await.is_err() {
        // Whoever told ends with the process.
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use skiff_kit::graph::Graph;

    use super::*;

    #[tokio::test]
    async fn work_begins_and_ends_with_the_leadership() {
        let (tell, told) = watch::channel(false);
        let runs = Arc::new((AtomicUsize::new(0), AtomicUsize::new(0)));
        let counted = runs.clone();
        let mut graph = Graph::default();
        graph.add("scheduler", &[], move |part| async move {
            let work: Work = Box::new(move |stop, ready| {
                let runs = counted.clone();
                Box::pin(async move {
                    runs.0.fetch_add(1, Ordering::SeqCst);
                    ready();
                    stop.cancelled().await;
                    runs.1.fetch_add(1, Ordering::SeqCst);
                    Ok(())
                })
            });
            while_told(told, part, work).await
        });
        let shutdown = CancellationToken::new();
        let running = tokio::spawn(graph.run(shutdown.clone(), |_, _| {}));
        let count = || (runs.0.load(Ordering::SeqCst), runs.1.load(Ordering::SeqCst));
        for (leading, wanted) in [(false, (0, 0)), (true, (1, 0)), (false, (1, 1)), (true, (2, 1))]
        {
            tell.send_replace(leading);
            let reached = async {
                while count() != wanted {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(10), reached).await.expect("follows");
        }
        shutdown.cancel();
        running.await.expect("no panic").expect("stops well");
        assert_eq!(count(), (2, 2));
    }
}
