//! A load against an API server that already runs on this machine:
//! `bench_api other ROUNDS URL CERTIFICATE_DIR PID [rest|admission|grpc|grpc-create]`.
//! `./dev bench kubectl` and `./dev bench compare grpc` call this. The gRPC loads need a new skiff
//! server for each round, started with `--disable controllers`.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use http::Method;

use super::figures::Figures;
use super::load::{Connection, collect};
use super::served::Served;
use super::{admission, grpc, rest};

pub fn run(arguments: &[String]) -> Result<()> {
    let [rounds, url, tls, pid, load @ ..] = arguments else {
        bail!("expected: other ROUNDS URL CERTIFICATE_DIR PID [rest|admission|grpc|grpc-create]");
    };
    let server = Served::running(url, tls.as_ref(), pid.parse()?)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let mut figures = Figures::default();
    for _ in 0..rounds.parse::<usize>()? {
        match load.first().map_or("rest", String::as_str) {
            "rest" => runtime.block_on(round(&server, &mut figures))?,
            "admission" => runtime.block_on(admission::measure(&server, &mut figures))?,
            "grpc" => runtime.block_on(grpc::measure(&server, &mut figures))?,
            "grpc-create" => runtime.block_on(grpc::create(&server, &mut figures))?,
            other => {
                bail!("unknown load {other}; choose one of rest, admission, grpc, grpc-create")
            }
        }
    }
    figures.print();
    Ok(())
}

async fn round(server: &Served, figures: &mut Figures) -> Result<()> {
    rest::create_and_list(server, figures).await?;
    // kube-apiserver ends watches that it cannot serve in time. The other figures still hold.
    if let Err(why) = rest::fan_out(server, figures).await {
        println!("failed to measure the event rate in this round: {why:#}");
    }
    if let Err(why) = rest::latency(server, figures).await {
        println!("failed to measure watch latency in this round: {why:#}");
    }
    rest::delete_pods(server, figures).await?;
    delete_config_maps(server).await
}

/// The next round uses the same names.
async fn delete_config_maps(server: &Served) -> Result<()> {
    let connection = Connection::open(&server.endpoint).await?;
    let path = "/api/v1/namespaces/default/configmaps";
    let (status, mut body) = connection.ask(Method::DELETE, path, &[], Bytes::new()).await?;
    collect(&mut body).await?;
    ensure!(status.is_success(), "deleting all ConfigMaps: {status}");
    Ok(())
}
