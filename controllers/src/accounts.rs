//! The identities of the controllers. An annotation of `kube-system` decides for the whole cluster
//! whether each has its own service account. Their roles are in the API server's `controllers.txt`.

use std::sync::Arc;

use parking_lot::Mutex;
use skiff_client::{Api, Cache};
use skiff_proto::USE_SERVICE_ACCOUNT_CREDENTIALS;
use skiff_proto::model::PartialObjectMetadata;
use skiff_proto::resource::NAMESPACES;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const NAMESPACE: &str = "kube-system";

pub type Ready = Box<dyn FnOnce() + Send>;

#[derive(Clone)]
pub struct Accounts {
    /// The controller manager's own identity, which the shared caches use.
    pub shared: Arc<dyn Api>,
    pub enabled: bool,
}

impl Accounts {
    pub fn api(&self, account: &str) -> Arc<dyn Api> {
        let own = self.enabled.then(|| self.shared.as_service_account(NAMESPACE, account));
        own.flatten().unwrap_or_else(|| self.shared.clone())
    }
}

/// Runs `work` until it ends, and restarts it whenever the cluster's choice changes.
pub async fn run<E, F: Future<Output = Result<(), E>>>(
    shared: Arc<dyn Api>,
    shutdown: CancellationToken,
    ready: Ready,
    work: impl Fn(Accounts, CancellationToken, Ready) -> F,
) -> Result<(), E> {
    let shutdown = shutdown.child_token();
    let _guard = shutdown.clone().drop_guard();
    let (sender, mut choice) = watch::channel(false);
    let namespaces = Cache::projected(shared.clone(), &NAMESPACES, |_| Ok(()));
    let namespaces = namespaces.on_change(move |change| {
        let Some(namespace) = change.new.filter(|_| change.key.name == NAMESPACE) else { return };
        let metadata =
            namespace.object.parse::<PartialObjectMetadata>().unwrap_or_default().metadata;
        let value = metadata.annotations.get(USE_SERVICE_ACCOUNT_CREDENTIALS);
        let enabled = value.is_some_and(|value| value == "true");
        sender.send_if_modified(|known| std::mem::replace(known, enabled) != enabled);
    });
    shutdown.run_until_cancelled(namespaces.start(&shutdown).synced()).await;
    // The first run may be stopped before it is ready.
    let ready = Arc::new(Mutex::new(Some(ready)));
    while !shutdown.is_cancelled() {
        let accounts = Accounts { shared: shared.clone(), enabled: *choice.borrow_and_update() };
        let stop = shutdown.child_token();
        let ready = ready.clone();
        let report: Ready = Box::new(move || {
            let ready = ready.lock().take();
            ready.into_iter().for_each(|ready| ready());
        });
        let mut working = Box::pin(work(accounts, stop.clone(), report));
        tokio::select! {
            ended = &mut working => return ended,
            Ok(()) = choice.changed() => stop.cancel(),
        }
        tracing::info!("restarting controllers because their identity has changed");
        working.await?;
    }
    Ok(())
}
