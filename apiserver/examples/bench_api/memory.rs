//! What the server keeps in memory after many writes, with many watchers.

use std::time::Duration;

use anyhow::Result;
use skiff_client::Target;
use skiff_proto::resource::PODS;

use super::figures::Figures;
use super::load::{Transport, create_all};
use super::served::Served;
use super::{objects, rest};

const PODS_CREATED: usize = 15_000;
/// Freed memory goes back after 15 seconds.
const REST: Duration = Duration::from_secs(20);

pub async fn measure(server: &Served, figures: &mut Figures) -> Result<()> {
    figures.add("memory: at start, MiB", server.memory("VmRSS")?);
    objects::create_account(&server.endpoint).await?;
    let watches = rest::watch(server).await?;
    let transport = Transport::Grpc(Target::all(&PODS, "default"));
    create_all(&server.endpoint, &transport, (0..PODS_CREATED).map(objects::pod)).await?;
    figures.add("memory: 15,000 pods created and 100 watchers, MiB", server.memory("VmRSS")?);
    figures.add("memory: peak, MiB", server.memory("VmHWM")?);
    tokio::time::sleep(REST).await;
    figures.add("memory: 20 seconds later, MiB", server.memory("VmRSS")?);
    drop(watches);
    Ok(())
}
