//! The gRPC API: pods created by many clients, one list of all of them, and events to many
//! watchers.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures_util::StreamExt;
use serde_json::json;
use skiff_client::grpc::GrpcApi;
use skiff_client::{Api, ListOptions, Patch, Target, WatchOptions, WriteOptions};
use skiff_proto::resource::{CONFIG_MAPS, PODS};

use super::figures::{Figures, quantile};
use super::load::{Transport, create_all};
use super::served::Served;
use super::{WATCHERS, objects};

const PODS_CREATED: usize = 5000;
const LISTS: usize = 20;
const CHANGES: usize = 500;

/// Also works with a server of release 936b530.
pub async fn create(server: &Served, figures: &mut Figures) -> Result<()> {
    objects::create_account(&server.endpoint).await?;
    let pods = Target::all(&PODS, "default");
    let cpu = server.cpu()?;
    let transport = Transport::Grpc(pods.clone());
    let mut creates =
        create_all(&server.endpoint, &transport, (0..PODS_CREATED).map(objects::pod)).await?;
    figures.add("gRPC: pod creates/s, 32 clients", creates.per_second);
    figures.millis("gRPC: create latency, p99", quantile(&mut creates.each, 0.99));
    figures.each("gRPC: a create", server.cpu()? - cpu, PODS_CREATED);
    let api = GrpcApi::connect(&server.endpoint).await?;
    let listed = api.list(&pods, &ListOptions::default()).await?.items.len();
    ensure!(listed == PODS_CREATED, "{listed} of {PODS_CREATED} pods were created");
    Ok(())
}

pub async fn measure(server: &Served, figures: &mut Figures) -> Result<()> {
    create(server, figures).await?;
    let api = GrpcApi::connect(&server.endpoint).await?;
    let pods = Target::all(&PODS, "default");
    let cpu = server.cpu()?;
    let mut took: Vec<Duration> = Vec::new();
    for _ in 0..LISTS {
        let began = Instant::now();
        let listed = api.list(&pods, &ListOptions::default()).await?.items.len();
        took.push(began.elapsed());
        ensure!(listed == PODS_CREATED, "{listed} pods listed");
    }
    figures.millis("gRPC: a list of 5,000 pods", quantile(&mut took, 0.5));
    figures.each("gRPC: a list of 5,000 pods", server.cpu()? - cpu, LISTS);
    fan_out(server, &*api, figures).await
}

async fn fan_out(server: &Served, api: &dyn Api, figures: &mut Figures) -> Result<()> {
    let all = Target::all(&CONFIG_MAPS, "default");
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "watched"}});
    objects::create(api, &all, object).await?;
    let version = api.list(&all, &ListOptions::default()).await?.resource_version;
    let mut watches = Vec::new();
    for _ in 0..WATCHERS {
        let options = WatchOptions { resource_version: version.clone(), ..WatchOptions::default() };
        watches.push(api.watch(&all, &options).await?);
    }
    let (began, cpu) = (Instant::now(), server.cpu()?);
    let watching = watches.into_iter().map(|watch| {
        let good = |event: &Result<_, _>| std::future::ready(event.is_ok());
        tokio::spawn(watch.take(CHANGES).filter(good).count())
    });
    let watching: Vec<_> = watching.collect();
    let one = Target::one(&CONFIG_MAPS, "default", "watched");
    for n in 0..CHANGES {
        let patch = Patch::Merge(Bytes::from(json!({"data": {"n": n.to_string()}}).to_string()));
        api.patch(&one, patch, &WriteOptions::default()).await?;
    }
    let mut events = 0;
    for watch in watching {
        events += watch.await?;
    }
    ensure!(events == WATCHERS * CHANGES, "{events} events came");
    let per_second = events as f64 / began.elapsed().as_secs_f64();
    figures.add("gRPC: watch events/s, 100 watchers", per_second);
    figures.each("gRPC: an event to one watcher", server.cpu()? - cpu, events);
    Ok(())
}
