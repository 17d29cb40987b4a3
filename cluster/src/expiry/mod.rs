//! Watches the certificates that skiff cannot renew by itself, and warns before they expire.

pub mod inventory;
mod plan;
pub mod publish;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use skiff_kit::pki::Ca;
use skiff_kit::{clock, metrics};
use skiff_proto::expiry::Expiring;
use tokio::sync::watch;

pub use plan::Certificate;

const LOG_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Reads the certificates. It is called for each check, because their files may be replaced.
pub type Inventory = Box<dyn Fn() -> Vec<Certificate> + Send + Sync>;

/// Reports to the log and to the metrics until the result is dropped. It checks again at once when
/// the cluster CA in `changed` is replaced.
pub fn start(
    inventory: Inventory,
    changed: Option<watch::Receiver<Arc<Ca>>>,
) -> watch::Receiver<Vec<Expiring>> {
    let (found, receiver) = watch::channel(plan::expiring(&inventory(), SystemTime::now()));
    skiff_kit::spawn(async move {
        tokio::select! {
            () = found.closed() => {}
            () = check_forever(inventory, changed, &found) => {}
        }
    });
    receiver
}

async fn check_forever(
    inventory: Inventory,
    mut changed: Option<watch::Receiver<Arc<Ca>>>,
    found: &watch::Sender<Vec<Expiring>>,
) {
    let known = Arc::<Mutex<Vec<Certificate>>>::default();
    let scraped = known.clone();
    let _metrics = metrics::register(move |page| write_metrics(page, &scraped.lock()));
    let mut logged = Vec::new();
    let mut logged_at = SystemTime::now();
    loop {
        let certificates = inventory();
        let now = SystemTime::now();
        let expiring = plan::expiring(&certificates, now);
        let next_check = plan::next_check(&certificates, now);
        *known.lock() = certificates;
        let is_due = now.duration_since(logged_at).is_ok_and(|since| since >= LOG_INTERVAL);
        if expiring != logged || is_due {
            expiring.iter().for_each(log);
            logged.clone_from(&expiring);
            logged_at = now;
        }
        found.send_if_modified(|known| std::mem::replace(known, expiring) != *known);
        tokio::select! {
            () = clock::until_outside(now..next_check) => {}
            Some(()) = async { changed.as_mut()?.changed().await.ok() } => {}
        }
    }
}

fn describe(expiring: &Expiring) -> String {
    let fix = expiring.fix(&|verb| skiff_command::admin(verb).to_string());
    format!("{} {fix}", expiring.message())
}

fn log(expiring: &Expiring) {
    if expiring.is_failure() {
        tracing::error!("{}", describe(expiring));
    } else {
        tracing::warn!("{}", describe(expiring));
    }
}

fn write_metrics(page: &mut metrics::Page, certificates: &[Certificate]) {
    let now = SystemTime::now();
    for Certificate { name, validity, .. } in certificates {
        let end = validity.not_after.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        page.gauge(
            "skiff_certificate_expiration_timestamp_seconds",
            "When a certificate expires that skiff cannot renew by itself.",
            &[("certificate", name.as_str())],
            end.as_secs(),
        );
    }
    for Certificate { name, validity, .. } in certificates {
        page.gauge(
            "skiff_certificate_expiring",
            "1 if that certificate expires soon or has expired.",
            &[("certificate", name.as_str())],
            u8::from(now >= validity.warn_from()),
        );
    }
}
