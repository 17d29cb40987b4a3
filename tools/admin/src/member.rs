//! `skiff member`: the servers of the cluster as members of its store. It asks the store of the server on this host, so it
//! works as long as a majority of them is left, also when no API answers.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use clap::{Args, Subcommand};
use skiff_cli::out::print;
use skiff_client::dial::Dialer;
use skiff_client::grpc::channel;
use skiff_cluster::directories::DATA_DIR;
use skiff_kit::pki::Identity;
use skiff_kit::tls::client_config;
use skiff_proto::Status;
use skiff_proto::grpc::etcdserverpb::cluster_client::ClusterClient;
use skiff_proto::grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use skiff_proto::grpc::etcdserverpb::{
    Member, MemberListRequest, MemberRemoveRequest, StatusRequest,
};

use crate::output::{OutputArgs, print_items};

#[derive(Debug, Args)]
pub struct MemberArgs {
    #[command(subcommand)]
    command: Verb,
    /// Data directory of the server on this host
    #[arg(long, global = true, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// Client URL of that server's store
    #[arg(long, global = true, value_name = "URL", default_value = "https://127.0.0.1:2379")]
    endpoint: String,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the servers with their peer addresses, and show the leader
    #[command(alias = "ls")]
    List(OutputArgs),
    /// Remove a server from the cluster permanently. If it is running, it stops
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// Name or ID of the server
        name: String,
    },
}

pub async fn run(args: MemberArgs) -> anyhow::Result<i32> {
    let store = args.store()?;
    let (members, leader) = members(&store).await?;
    match args.command {
        Verb::List(output) if output.is_json() => print_items(members.iter().map(|member| {
            serde_json::json!({"name": member.name, "id": format!("{:x}", member.id), "role": role(member, leader), "peerURLs": member.peer_ur_ls})
        })),
        Verb::List(_) => {
            let rows: Vec<_> = members.iter().map(|member| row(member, leader)).collect();
            let header = ["NAME", "ID", "ROLE", "PEER URL"];
            print(format_args!("{}", skiff_cli::table::layout(&header, &rows, true)));
        }
        Verb::Remove { name } => {
            let member = find(&members, &name)?;
            let request = MemberRemoveRequest { id: member.id };
            let removed = ClusterClient::new(channel(store)).member_remove(request).await;
            removed
                .map_err(Status::from)
                .with_context(|| format!("cannot remove server {name}"))?;
            print(format_args!(
                "server {name} removed; remaining members: {}\n",
                members.len() - 1
            ));
        }
    }
    Ok(0)
}

impl MemberArgs {
    fn store(&self) -> anyhow::Result<Arc<Dialer>> {
        let read = |name: &str| {
            let path = self.data_dir.join("tls").join(name);
            std::fs::read_to_string(&path).with_context(|| {
                let path = path.display();
                format!("read {path}: run this on a server, or set --data-dir")
            })
        };
        let identity =
            Identity { cert_pem: read("store-client.crt")?, key_pem: read("store-client.key")? };
        let tls = client_config(&read("store-ca.crt")?, Some(&identity))?;
        Dialer::new(&self.endpoint, tls, "").map_err(|why| anyhow::anyhow!("--endpoint: {why}"))
    }
}

/// All of them, by name, and the ID of the one that leads.
async fn members(store: &Arc<Dialer>) -> anyhow::Result<(Vec<Member>, u64)> {
    // What this member knows, so that a list is there also without a majority.
    let request = MemberListRequest { linearizable: false };
    let listed = ClusterClient::new(channel(store.clone())).member_list(request).await;
    let mut members = listed.map_err(Status::from).context("query the store")?.into_inner().members;
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let status = MaintenanceClient::new(channel(store.clone())).status(StatusRequest {}).await;
    let status = status.map_err(Status::from).context("query the store")?.into_inner();
    Ok((members, status.leader))
}

fn role(member: &Member, leader: u64) -> &'static str {
    match (member.id == leader, member.is_learner) {
        (true, _) => "leader",
        (_, true) => "learner",
        _ => "follower",
    }
}

fn row(member: &Member, leader: u64) -> Vec<String> {
    let name = if member.name.is_empty() { "<never started>" } else { &member.name };
    let role = role(member, leader);
    vec![name.to_owned(), format!("{:x}", member.id), role.to_owned(), member.peer_ur_ls.join(",")]
}

fn find<'a>(members: &'a [Member], name: &str) -> anyhow::Result<&'a Member> {
    let id = u64::from_str_radix(name, 16).ok();
    let found = members.iter().find(|member| member.name == name);
    found.or_else(|| members.iter().find(|member| Some(member.id) == id)).with_context(|| {
        let names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
        format!("server {name} not found; the members are {}", names.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_found_by_name_or_id() {
        let member = |id, name: &str, is_learner| Member {
            id,
            name: name.into(),
            peer_ur_ls: vec![format!("https://10.0.0.{id}:2380")],
            is_learner,
            ..Member::default()
        };
        let members = [member(1, "s1", false), member(2, "s2", false), member(26, "", true)];
        let rows: Vec<_> = members.iter().map(|member| row(member, 2).join(" ")).collect();
        assert_eq!(rows[1], "s2 2 leader https://10.0.0.2:2380");
        assert_eq!(rows[2], "<never started> 1a learner https://10.0.0.26:2380");
        assert_eq!(find(&members, "s1").expect("by name").id, 1);
        assert_eq!(find(&members, "1a").expect("by ID").id, 26);
        let why = find(&members, "s9").expect_err("nobody").to_string();
        assert!(why.starts_with("server s9 not found; the members are s1, s2"), "{why}");
    }
}
