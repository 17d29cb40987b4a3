//! `skiff simulate`: runs simulated nodes, or deletes them.

use anyhow::ensure;
use clap::{Args, value_parser};
use skiff_cli::Global;
use skiff_cli::out::print;
use skiff_kit::cidr::Ranges;
use skiff_proto::model::SIMULATED;
use skiff_simulator::Config;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Args)]
pub struct SimulateArgs {
    /// Number of nodes to simulate
    #[arg(long, value_name = "N", required_unless_present = "delete")]
    #[arg(value_parser = value_parser!(u32).range(1..=100_000))]
    nodes: Option<u32>,
    /// The nodes are named PREFIX-0, PREFIX-1 and so on
    #[arg(long, value_name = "PREFIX", default_value_t = Config::default().name_prefix)]
    name_prefix: String,
    /// Maximum number of pods on each node
    #[arg(long, value_name = "N", default_value_t = Config::default().pods_per_node)]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    pods_per_node: u32,
    /// Range of the pod IPs, or one range per IP family, separated by a comma
    #[arg(long, value_name = "CIDR", default_value_t = Config::default().pod_cidr)]
    pod_cidr: Ranges,
    /// Accept all pods, not only those that tolerate the taint skiff.io/simulated. Real workloads
    /// that are scheduled to these nodes do not run
    #[arg(long)]
    no_taint: bool,
    /// Delete the simulated nodes with this name prefix
    #[arg(long, conflicts_with_all = ["nodes", "pods_per_node", "pod_cidr", "no_taint"])]
    delete: bool,
}

pub async fn run(global: &Global, args: SimulateArgs) -> anyhow::Result<i32> {
    ensure!(
        global.request_timeout.is_none(),
        "the simulator has its own time limit for each request: remove --request-timeout"
    );
    skiff_kit::telemetry::init("info");
    let api = skiff_cli::connect::connect(global).await?.api;
    let SimulateArgs { nodes, name_prefix, pods_per_node, pod_cidr, no_taint, .. } = args;
    let Some(nodes) = nodes else {
        let deleted = skiff_simulator::delete(api, name_prefix).await?;
        print(format_args!("{deleted} nodes deleted\n"));
        return Ok(0);
    };
    let shutdown = CancellationToken::new();
    let delete = skiff_command::admin("simulate --delete").flag("--name-prefix", &name_prefix);
    let last_words = format!("stopping; the nodes stay until you run {delete}");
    skiff_kit::spawn(super::signals::stop_on_signal(shutdown.clone(), last_words));
    let ready = Box::new(move || {
        if !no_taint {
            tracing::info!("the nodes accept only pods that tolerate {SIMULATED}; see --no-taint");
        }
        print(format_args!("{nodes} nodes are ready\n"));
    });
    let config = Config { nodes, name_prefix, pods_per_node, taint: !no_taint, pod_cidr };
    skiff_simulator::run(api, config, shutdown, ready).await?;
    Ok(0)
}
