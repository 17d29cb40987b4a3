//! The same through Kubernetes' REST API, as client-go speaks it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use h2::RecvStream;
use http::{Method, StatusCode};
use serde_json::json;

use super::figures::{Figures, quantile};
use super::load::{Connection, Transport, collect, create_all, next};
use super::served::Served;
use super::{WATCHERS, objects};

const PODS: &str = "/api/v1/namespaces/default/pods";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS_CREATED: usize = 5300;
const LISTS: usize = 20;
const CHANGES: usize = 500;
/// Watchers share connections, as the informers of one program do.
const WATCHERS_OF_A_CONNECTION: usize = 10;
/// Changes come so far apart when it is measured how long an event takes: with 100 watchers,
/// 5,000 events a second.
const PACE: Duration = Duration::from_millis(20);
const PACED_CHANGES: usize = 100;

/// What kubectl, client-go's typed clients and `kubectl get` ask for.
const FORMATS: [(&str, &str); 3] = [
    ("JSON", "application/json"),
    ("protobuf", "application/vnd.kubernetes.protobuf"),
    ("a Table", "application/json;as=Table;v=v1;g=meta.k8s.io"),
];

pub async fn measure(server: &Served, figures: &mut Figures) -> Result<()> {
    objects::create_account(&server.endpoint).await?;
    create_and_list(server, figures).await?;
    fan_out(server, figures).await?;
    latency(server, figures).await?;
    delete_pods(server, figures).await
}

/// The pods want the service account `default`.
pub async fn create_and_list(server: &Served, figures: &mut Figures) -> Result<()> {
    let cpu = server.cpu()?;
    let transport = Transport::Rest(PODS.into());
    let mut creates =
        create_all(&server.endpoint, &transport, (0..PODS_CREATED).map(objects::pod)).await?;
    figures.add("REST: pod creates/s, 32 clients", creates.per_second);
    figures.millis("REST: create latency, p99", quantile(&mut creates.each, 0.99));
    figures.each("REST: a create", server.cpu()? - cpu, PODS_CREATED);

    let connection = Connection::open(&server.endpoint).await?;
    for (name, accept) in FORMATS {
        let cpu = server.cpu()?;
        let mut took = Vec::new();
        for _ in 0..LISTS {
            let began = Instant::now();
            let accept = [("accept", accept)];
            let asked = connection.ask(Method::GET, PODS, &accept, Bytes::new());
            let (status, mut body) = asked.await?;
            let mut bytes = 0;
            while let Some(data) = next(&mut body).await? {
                bytes += data.len();
            }
            took.push(began.elapsed());
            ensure!(status == StatusCode::OK && bytes > 100 * PODS_CREATED, "{status}: {bytes}");
        }
        let row = format!("REST: 5,300 pods listed as {name}");
        figures.millis(&row, quantile(&mut took, 0.5));
        figures.each(&row, server.cpu()? - cpu, LISTS);
    }
    Ok(())
}

pub async fn delete_pods(server: &Served, figures: &mut Figures) -> Result<()> {
    let connection = Connection::open(&server.endpoint).await?;
    let (began, cpu) = (Instant::now(), server.cpu()?);
    let (status, mut body) = connection.ask(Method::DELETE, PODS, &[], Bytes::new()).await?;
    collect(&mut body).await?;
    ensure!(status == StatusCode::OK, "deleting all pods: {status}");
    figures.millis("REST: a collection of 5,300 pods deleted", began.elapsed());
    figures.each("REST: one pod of that collection", server.cpu()? - cpu, PODS_CREATED);
    Ok(())
}

/// Watches of all ConfigMaps that begin now.
pub async fn watch(server: &Served) -> Result<Vec<RecvStream>> {
    let mut watches = Vec::new();
    let mut connection = Connection::open(&server.endpoint).await?;
    let listed = connection.ask(Method::GET, CONFIG_MAPS, &[], Bytes::new());
    let list: serde_json::Value = serde_json::from_slice(&collect(&mut listed.await?.1).await?)?;
    let version = list["metadata"]["resourceVersion"].as_str().context("a list's version")?;
    let path = format!("{CONFIG_MAPS}?watch=1&resourceVersion={version}");
    for n in 1..=WATCHERS {
        let (status, body) = connection.ask(Method::GET, &path, &[], Bytes::new()).await?;
        ensure!(status == StatusCode::OK, "watching: {status}");
        watches.push(body);
        if n % WATCHERS_OF_A_CONNECTION == 0 {
            connection = Connection::open(&server.endpoint).await?;
        }
    }
    Ok(watches)
}

/// Events as fast as they come, of objects that many clients create.
pub async fn fan_out(server: &Served, figures: &mut Figures) -> Result<()> {
    let watches = watch(server).await?;
    let (began, cpu) = (Instant::now(), server.cpu()?);
    let watching = watches.into_iter().map(|mut body| {
        tokio::spawn(async move {
            let mut events = 0;
            while events < CHANGES {
                let data = next(&mut body).await?.context("the watch ended early")?;
                events += data.iter().filter(|byte| **byte == b'\n').count();
            }
            anyhow::Ok(events)
        })
    });
    let watching: Vec<_> = watching.collect();
    let objects = (0..CHANGES).map(|n| config_map(&format!("all-{n}"), "0"));
    create_all(&server.endpoint, &Transport::Rest(CONFIG_MAPS.into()), objects).await?;
    let mut events = 0;
    for watch in watching {
        events += watch.await??;
    }
    let per_second = events as f64 / began.elapsed().as_secs_f64();
    figures.add("REST: watch events/s, 100 watchers", per_second);
    figures.each("REST: an event to one watcher", server.cpu()? - cpu, events);
    Ok(())
}

fn config_map(name: &str, at: &str) -> String {
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"at": at},
    });
    object.to_string()
}

/// How long after a create is sent its event is there, while events come at a steady pace. Each
/// object says when it was sent.
pub async fn latency(server: &Served, figures: &mut Figures) -> Result<()> {
    let watches = watch(server).await?;
    let began = Instant::now();
    let watching = watches.into_iter().map(|mut body| {
        tokio::spawn(async move {
            let (mut each, mut rest) = (Vec::new(), Vec::new());
            while each.len() < PACED_CHANGES {
                let data = next(&mut body).await?.context("the watch ended early")?;
                let now = began.elapsed();
                rest.extend_from_slice(&data);
                while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
                    let line: serde_json::Value = serde_json::from_slice(&rest[..end])?;
                    let sent = line["object"]["data"]["at"].as_str().context("a time")?.parse()?;
                    each.push(now.saturating_sub(Duration::from_nanos(sent)));
                    rest.drain(..=end);
                }
            }
            anyhow::Ok(each)
        })
    });
    let watching: Vec<_> = watching.collect();
    let writer = Connection::open(&server.endpoint).await?;
    for n in 0..PACED_CHANGES {
        tokio::time::sleep_until((began + PACE * n as u32).into()).await;
        let sent = began.elapsed().as_nanos().to_string();
        let (status, mut body) = writer
            .ask(Method::POST, CONFIG_MAPS, &[], config_map(&format!("paced-{n}"), &sent).into())
            .await?;
        collect(&mut body).await?;
        ensure!(status == StatusCode::CREATED, "creating a ConfigMap: {status}");
    }
    let mut each = Vec::new();
    for watch in watching {
        each.extend(watch.await??);
    }
    let row = "REST: watch latency at 5,000 events/s, p99";
    figures.millis(row, quantile(&mut each, 0.99));
    Ok(())
}
