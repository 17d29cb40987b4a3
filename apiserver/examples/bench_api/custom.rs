//! What custom resources cost: their objects beside ConfigMaps of the same size, and the
//! definitions themselves.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Map, Value, json};
use skiff_client::grpc::GrpcApi;
use skiff_client::{Api, ListOptions, Target};
use skiff_proto::Resource;
use skiff_proto::resource::{CONFIG_MAPS, CUSTOM_RESOURCE_DEFINITIONS};

use super::figures::{Figures, quantile};
use super::load::{Transport, create_all};
use super::objects;
use super::served::Served;

const GROUP: &str = "bench.example";
const CREATED: usize = 3000;
const DEFINITIONS: usize = 500;
/// Between two looks whether a kind is served.
const LOOK: Duration = Duration::from_micros(200);
/// Freed memory goes back after 15 seconds.
const REST: Duration = Duration::from_secs(20);

pub async fn measure(server: &Served, figures: &mut Figures) -> Result<()> {
    let api = GrpcApi::connect(&server.endpoint).await?;
    let mut served = Vec::new();
    for n in 0..10 {
        served.push(define(&*api, n).await?);
    }
    figures.millis("CRD created to kind served", quantile(&mut served, 0.5));

    // In turns, so that both see the store and the machine alike.
    let custom = (resource(0), format!("{GROUP}/v1"), "Kind0");
    let (mut plain_cpu, mut custom_cpu) = (Duration::ZERO, Duration::ZERO);
    for part in 0..4 {
        let names = |n: usize| format!("o-{part}-{n}");
        for (resource, version, kind) in
            [(CONFIG_MAPS, "v1".to_owned(), "ConfigMap"), custom.clone()]
        {
            let transport = Transport::Grpc(Target::all(&resource, "default"));
            let object = |n| object(&version, kind, &names(n));
            let cpu = server.cpu()?;
            create_all(&server.endpoint, &transport, (0..CREATED / 4).map(object)).await?;
            let used = server.cpu()? - cpu;
            *(if kind == "ConfigMap" { &mut plain_cpu } else { &mut custom_cpu }) += used;
        }
    }
    figures.each("ConfigMap create", plain_cpu, CREATED);
    figures.each("custom object create", custom_cpu, CREATED);
    figures.add(
        "custom object create, CPU relative to a ConfigMap",
        custom_cpu.div_duration_f64(plain_cpu),
    );

    tokio::time::sleep(REST).await;
    let before = server.memory("VmRSS")?;
    for n in 10..10 + DEFINITIONS {
        define(&*api, n).await?;
    }
    tokio::time::sleep(REST).await;
    figures.add("500 CRDs, MiB", server.memory("VmRSS")? - before);
    Ok(())
}

/// A ConfigMap, or a custom object that is as large.
fn object(version: &str, kind: &str, name: &str) -> String {
    let data = (0..16).map(|n| (format!("key-{n:02}"), Value::from("x".repeat(40))));
    let data = Value::Object(data.collect::<Map<_, _>>());
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "data": data})
        .to_string()
}

fn resource(n: usize) -> Resource {
    Resource { group: GROUP.into(), version: "v1".into(), plural: format!("kind{n}s").into() }
}

/// Defines a kind; returns after how long its objects can be listed.
async fn define(api: &dyn Api, n: usize) -> Result<Duration> {
    let (plural, kind) = (format!("kind{n}s"), format!("Kind{n}"));
    let text = json!({"type": "string"});
    let count = json!({"type": "integer", "minimum": 0, "default": 1});
    let properties = json!({
        "data": {"type": "object", "additionalProperties": text},
        "spec": {"type": "object", "required": ["name"], "properties": {
            "name": text, "class": text, "replicas": count,
            "ports": {"type": "array", "items": {"type": "object", "properties": {"name": text, "port": count}}},
        }},
        "status": {"type": "object", "properties": {"phase": text, "ready": count}},
    });
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{GROUP}")},
        "spec": {"group": GROUP, "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
            "versions": [{"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}}]},
    });
    objects::create(api, &Target::all(&CUSTOM_RESOURCE_DEFINITIONS, ""), definition).await?;
    let began = Instant::now();
    let target = Target::all(&resource(n), "default");
    while let Err(status) = api.list(&target, &ListOptions::default()).await {
        ensure!(status.is_not_found() && began.elapsed() < Duration::from_secs(5), "{status}");
        tokio::time::sleep(LOOK).await;
    }
    Ok(began.elapsed())
}
