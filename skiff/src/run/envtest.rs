//! The `etcd` and `kube-apiserver` that envtest starts.

use skiff_local::envtest::{apiserver, etcd, owner};
use tokio_util::sync::CancellationToken;

use crate::config::envtest::Asset;
use crate::config::host_addresses;

pub async fn run(asset: Asset) -> anyhow::Result<()> {
    let dir = match &asset {
        Asset::Etcd(args) => args.store.data_dir.clone(),
        Asset::Apiserver(args) => args.flags.cert_dir.clone(),
    };
    owner::run_while_test_runs(&dir, Box::pin(serve(asset))).await
}

async fn serve(asset: Asset) -> anyhow::Result<()> {
    match asset {
        Asset::Etcd(args) => {
            let mut ports = skiff_store::Ports::default();
            if args.unsafe_no_fsync == Some(true) {
                ports.disk = etcd::unsynced_disk();
            }
            super::store::run(args.store, ports).await
        }
        Asset::Apiserver(args) => {
            skiff_kinds::omit_add_ons();
            skiff_kit::telemetry::init(if args.flags.v < 4 {
                "info"
            } else {
                "debug,h2=warn,tower=warn"
            });
            let (config, signal) = (args.config()?, CancellationToken::new());
            skiff_kit::spawn(super::signals::stop_on_signal(signal.clone(), "stopping"));
            apiserver::run(args.flags, config, &host_addresses(), signal).await
        }
    }
}
