//! `skiff image list` and `remove` for other nodes, through `nodes/NAME/images`.

use anyhow::{Context, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::stream::{self, StreamExt};
use serde::Deserialize;
use skiff_cli::Global;
use skiff_cli::connect::{self, explain};
use skiff_cli::kubeconfig::credentials::Caller;
use skiff_cli::out::tell;
use skiff_client::{Api, ListOptions, RestApi, Target};
use skiff_proto::phrases::apiserver::is_unknown_image_action;
use skiff_proto::{Selector, resource};
use skiff_registry::stored::ListedImage;

use super::{Format, manage};

const PARALLEL_REQUESTS: usize = 16;

#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct NodeArgs {
    /// Act on every node of the cluster
    #[arg(long)]
    all_nodes: bool,
    /// Act on this node of the cluster. Repeatable
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    node: Vec<String>,
    /// Act on the nodes that match this label selector, such as kubernetes.io/arch=arm64
    #[arg(short = 'l', long)]
    selector: Option<String>,
}

impl NodeArgs {
    /// False for the local node.
    pub fn is_set(&self) -> bool {
        self.all_nodes || !self.node.is_empty() || self.selector.is_some()
    }

    pub async fn names(&self, caller: &Caller) -> anyhow::Result<Vec<String>> {
        let mut names = self.node.clone();
        if names.is_empty() {
            let selector = self.selector.as_deref().unwrap_or_default();
            let options = ListOptions { labels: Selector::parse(selector)?, ..Default::default() };
            let api = RestApi::on(caller.rest()?);
            let nodes = api.list(&Target::all(&resource::NODES, ""), &options).await;
            names.extend(nodes.map_err(explain)?.items.iter().map(|node| node.name().to_owned()));
            ensure!(!names.is_empty(), "no matching nodes found");
        }
        ensure!(!names.contains(&String::new()), "--node must not be empty");
        names.sort();
        names.dedup();
        Ok(names)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Response {
    images: Vec<ListedImage>,
    removed: Vec<String>,
    pub blobs: Vec<String>,
}

pub fn escape(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

pub async fn call(
    caller: &Caller,
    node: &str,
    action: &str,
    arguments: &[String],
) -> anyhow::Result<Response> {
    let path = format!("/api/v1/nodes/{}/images?action={action}", escape(node));
    let body = Bytes::from(serde_json::to_vec(arguments)?);
    let (rest, size_bytes) = (caller.rest()?, body.len() as u64);
    let response = rest.upload(&path, size_bytes, stream::iter([Ok(body)]).boxed()).await;
    if let Err(status) = &response {
        let is_old = is_unknown_image_action(status);
        ensure!(!is_old, "the node's release does not support this: run the command on the node");
    }
    serde_json::from_slice(&response.map_err(explain)?).context("decode the server's response")
}

/// Reports the nodes that fail. Returns the others' responses, and the exit code.
async fn call_all(
    global: &Global,
    nodes: &NodeArgs,
    action: &str,
    arguments: &[String],
) -> anyhow::Result<(Vec<(String, Response)>, i32)> {
    let caller = &connect::who(global)?;
    let calls = nodes.names(caller).await?.into_iter().map(|node| async move {
        let response = call(caller, &node, action, arguments).await;
        let report = |error: &anyhow::Error| tell(format_args!("error: {node}: {error:#}\n"));
        response.inspect_err(report).ok().map(|response| (node, response))
    });
    let results: Vec<_> = stream::iter(calls).buffered(PARALLEL_REQUESTS).collect().await;
    let code = i32::from(results.iter().any(Option::is_none));
    Ok((results.into_iter().flatten().collect(), code))
}

/// Returns the exit code.
pub async fn list(
    global: &Global,
    nodes: &NodeArgs,
    format: Option<Format>,
) -> anyhow::Result<i32> {
    let (responses, code) = call_all(global, nodes, "list", &[]).await?;
    let images = responses.iter().flat_map(|(node, response)| {
        response.images.iter().map(move |image| (Some(node.as_str()), image))
    });
    manage::print_list(images.collect(), true, format);
    Ok(code)
}

/// Returns the exit code. A name that no node has is not a failure.
pub async fn remove(global: &Global, nodes: &NodeArgs, names: &[String]) -> anyhow::Result<i32> {
    let (responses, code) = call_all(global, nodes, "remove", names).await?;
    for name in names {
        let had_it: Vec<_> =
            responses.iter().filter(|(_, one)| one.removed.contains(name)).collect();
        for (node, _) in &had_it {
            skiff_cli::out::print(format_args!("removed {name} on {node}\n"));
        }
        if had_it.is_empty() && code == 0 {
            tell(format_args!("{name} is on none of the nodes\n"));
        }
    }
    Ok(code)
}
