//! One request for each row of the access table.

use std::error::Error as _;

use futures_util::stream;
use skiff_client::grpc::Channel;
use skiff_e2e::eventually;
use skiff_kit::pki::Request;
use skiff_kit::pki::signing::Key;
use skiff_proto::grpc::api::api_client::ApiClient;
use skiff_proto::grpc::etcdserverpb::cluster_client::ClusterClient;
use skiff_proto::grpc::etcdserverpb::kv_client::KvClient;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::node::node_client::NodeClient;
use skiff_proto::grpc::node::tunnel_client::TunnelClient;
use skiff_proto::grpc::raft::raft_client::RaftClient;
use skiff_proto::grpc::raft::{Call, Method, SnapshotChunk};
use skiff_proto::grpc::{api, etcdserverpb as etcd, join, node};
use tonic::{Code, Status};

use super::lab::{Credentials, Lab, TIMEOUT};

/// The number of operations in [`Probe::run`].
pub const COUNT: usize = 45;
pub const WITNESS_HOST: usize = 1;
const NEW_NODE_HOST: usize = 2;
const NEW_MEMBER_HOST: usize = 3;
const STORE: &str = "https://127.0.0.1:2379";

/// The IDs of the store's cluster and its members.
pub struct Members {
    pub cluster: u64,
    pub server: u64,
    pub witness: u64,
    pub removed: u64,
}

/// Whether access was granted, or a response that is neither a success nor a denial.
type Outcome = Result<bool, String>;

pub struct Probe<'a> {
    pub lab: &'a Lab,
    pub members: &'a Members,
    /// The column's heading.
    pub identity: &'a str,
    pub who: &'a Credentials,
}

impl Probe<'_> {
    pub fn run(&self, port: &str, operation: &str) -> Outcome {
        let Self { lab, who, members, .. } = *self;
        let (api, kubelet) = (lab.api(), lab.url(0, 10250));
        let rest = |path: &str| self.get(0, &format!("{api}{path}"));
        match (port, operation) {
            ("REST", "health and version") => same(["/livez", "/readyz", "/version"].map(rest)),
            ("REST", "discovery") => rest("/apis"),
            ("REST", "metrics") => rest("/metrics"),
            ("REST", "list pods") => rest("/api/v1/pods"),
            ("REST", "list Secrets") => rest("/api/v1/secrets"),
            ("REST", "`nodes/proxy`") => rest("/api/v1/nodes/node-1/proxy/healthz"),
            ("REST", "`nodes/images`") => self.import(&format!("{api}/api/v1/nodes/node-1/images")),
            ("REST", "`nodes/volumes`") => {
                let url = format!("{api}/api/v1/nodes/node-1/volumes?release=none");
                http(lab.curl(0, who, &url, &["-X", "POST"]))
            }
            ("REST", "update another node's status") => {
                let patch = r#"{"status": {"phase": "Terminated"}}"#;
                http(lab.patch_node(who, "node-1/status?dryRun=All", patch))
            }
            ("gRPC", "health") => self.empty_call(0, &format!("{api}/grpc.health.v1.Health/Check")),
            ("gRPC", "reflection") => {
                let method = "grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
                self.empty_call(0, &format!("{api}/{method}"))
            }
            ("gRPC", "discovery") => self.call(&api, async |channel| {
                ApiClient::new(channel).discover(who.request(api::DiscoverRequest {})).await
            }),
            ("gRPC", "list pods") => self.list("pods"),
            ("gRPC", "list Secrets") => self.list("secrets"),
            ("Join", "read the CA certificate") => self.call(&api, async |channel| {
                JoinClient::new(channel)
                    .cluster(who.join_request(join::ClusterRequest::default()))
                    .await
            }),
            ("Join", "list servers") => self.call(&api, async |channel| {
                JoinClient::new(channel).servers(who.request(join::ServersRequest {})).await
            }),
            ("Join", "check that the store accepts writes") => self.call(&api, async |channel| {
                let request = who.request(join::CheckWritesRequest {});
                JoinClient::new(channel).check_writes(request).await
            }),
            ("Join", "watch the CA bundle") => self.call(&api, async |channel| {
                JoinClient::new(channel).trusted(who.request(join::TrustedRequest {})).await
            }),
            ("Join", "add a node") => {
                let request = lab.node_request("new-node", &lab.key("new-node"), NEW_NODE_HOST);
                self.join_node(join::NodeRequest { token: who.bootstrap_token.clone(), ..request })
            }
            ("Join", "renew a node's certificates") => {
                let (name, key, host) = match self.identity {
                    "node" => ("node-2", "node-2", WITNESS_HOST),
                    "revoked node" => ("node-3", "node-3", NEW_NODE_HOST),
                    "as node" => ("ghost", "as node", NEW_NODE_HOST),
                    other => ("node-2", other, WITNESS_HOST),
                };
                self.join_node(lab.node_request(name, &lab.key(key), host))
            }
            ("Join", "get a certificate for an Ingress's host") => {
                let csr = lab.key("ingress").ask(&Request::default()).expect("a CSR").into();
                let request = join::IngressCertificateRequest { host: "shop.test".into(), csr };
                self.call(&api, async |channel| {
                    JoinClient::new(channel).ingress_certificate(who.request(request)).await
                })
            }
            ("Join", "add a witness") => grpc(self.add_member()),
            ("Join", "add a server and get the CA keys") => match self.add_member() {
                Ok(joined) => Ok(joined.files.values().any(|file| file.contains("PRIVATE KEY"))),
                rejected => grpc(rejected),
            },
            ("Join", "renew a witness's certificates") => self.renew_witness(WITNESS_HOST),
            ("Join", "renew them for another address") => self.renew_witness(0),
            ("Join", "revoke certificates") => self.call(&api, async |channel| {
                let request = who.request(join::RevokeRequest { user: "unused".into() });
                JoinClient::new(channel).revoke(request).await
            }),
            ("Join", "rotate the CA") => self.call(&api, async |channel| {
                let request = who.request(join::ChangeAuthoritiesRequest::default());
                JoinClient::new(channel).change_authorities(request).await
            }),
            ("Tunnel", "open") => self.call(&api, async |channel| {
                TunnelClient::new(channel).open(who.request(stream::empty())).await
            }),
            ("kubelet", "HTTP: import images") => self.import(&format!("{kubelet}/images")),
            ("kubelet", "gRPC: logs, exec, stats") => self.call(&kubelet, async |channel| {
                NodeClient::new(channel).stats(who.request(node::NodeStatsRequest {})).await
            }),
            ("kubelet", "HTTP: health, pods, metrics") => same(
                ["healthz", "pods", "metrics/parts"]
                    .map(|page| self.get(0, &format!("{kubelet}/{page}"))),
            ),
            ("etcd client", "read keys") => self.call(STORE, async |channel| {
                let range = etcd::RangeRequest { key: "/registry/".into(), ..Default::default() };
                KvClient::new(channel).range(who.request(range)).await
            }),
            ("etcd client", "list members") => self.call(STORE, async |channel| {
                let request = who.request(etcd::MemberListRequest::default());
                ClusterClient::new(channel).member_list(request).await
            }),
            ("etcd client", "health and metrics") => self.monitor(0, STORE, "livez"),
            ("store peer", "list members") => self.raft(members.witness, Method::Members, &[]),
            ("store peer", "vote as the witness") => {
                let as_removed = self.raft(members.removed, Method::Vote, &PRE_VOTE)?;
                Ok(self.raft(members.witness, Method::Vote, &PRE_VOTE)? || as_removed)
            }
            ("store peer", "vote as a server") => {
                self.raft(members.server, Method::Vote, &PRE_VOTE)
            }
            ("store peer", "run a transaction") => {
                self.raft(members.witness, Method::Propose, &READ_ONE_KEY)
            }
            ("store peer", "read leases") => self.raft(members.witness, Method::Lease, &LEASE_KEYS),
            ("store peer", "change members") => {
                self.raft(members.witness, Method::ChangeMember, &REMOVE_MEMBER_1)
            }
            ("store peer", "install a snapshot") => self.install_snapshot(),
            ("witness", "peer port: vote as a server") => {
                let envelope = [members.cluster, members.server, members.witness];
                self.exchange(WITNESS_HOST, envelope, Method::Vote, &PRE_VOTE)
            }
            ("witness", "client port: read keys") => {
                let url = "http://127.0.0.1:2379/etcdserverpb.KV/Range";
                self.empty_call(WITNESS_HOST, url)
            }
            ("witness", "client port: health and metrics") => {
                self.monitor(WITNESS_HOST, "http://127.0.0.1:2379", "livez")
            }
            ("health", "ingress and standalone components") => same(
                [10254, 10259, 10249]
                    .map(|port| self.monitor(0, &format!("http://127.0.0.1:{port}"), "healthz")),
            ),
            _ => panic!("no probe for the row {port:?}, {operation:?}"),
        }
    }

    fn get(&self, host: usize, url: &str) -> Outcome {
        http(self.lab.curl(host, self.who, url, &[]))
    }

    /// Posts an empty archive, which is rejected only after access is granted.
    fn import(&self, url: &str) -> Outcome {
        match self.lab.curl(0, self.who, url, &["-X", "POST"]) {
            (400, response) if response.contains("import image archive") => Ok(true),
            (405, response) if response.contains("only GET and HEAD are supported") => Ok(false),
            other => http(other),
        }
    }

    fn monitor(&self, host: usize, url: &str, health: &str) -> Outcome {
        same([health, "metrics"].map(|page| self.get(host, &format!("{url}/{page}"))))
    }

    fn call<T: Send>(
        &self,
        url: &str,
        call: impl AsyncFnOnce(Channel) -> Result<T, Status> + Send,
    ) -> Outcome {
        grpc(self.lab.on_host(0, async move || call(self.who.channel(url)).await.map(drop)))
    }

    /// A gRPC call with an empty message, sent with curl.
    fn empty_call(&self, host: usize, url: &str) -> Outcome {
        let frame = self.lab.server.path("empty-message");
        std::fs::write(&frame, [0; 5]).expect("write");
        let data = format!("@{}", frame.display());
        let args = [
            "--http2-prior-knowledge",
            "-H",
            "Content-Type: application/grpc",
            "--data-binary",
            &data,
        ];
        match self.lab.curl(host, self.who, url, &args) {
            (200, response) => {
                let denied = [Code::PermissionDenied, Code::Unauthenticated];
                let has = |code| response.contains(&format!("grpc-status: {}\r", code as i32));
                Ok(!denied.into_iter().any(has))
            }
            (404, _) => Ok(false),
            response => http(response),
        }
    }

    fn list(&self, resource: &str) -> Outcome {
        let resource =
            api::Resource { version: "v1".into(), resource: resource.into(), ..Default::default() };
        let request = api::ListRequest { resource: Some(resource), ..Default::default() };
        self.call(&self.lab.api(), async |channel| {
            let chunks = ApiClient::new(channel).list(self.who.request(request)).await?;
            chunks.into_inner().message().await
        })
    }

    fn join_node(&self, request: join::NodeRequest) -> Outcome {
        self.call(&self.lab.api(), async |channel| {
            JoinClient::new(channel).node(self.who.join_request(request)).await
        })
    }

    /// The member never starts, so it stays a learner. Each call replaces the previous one.
    fn add_member(&self) -> Result<join::ServerResponse, Status> {
        join_member(self.lab, self.who, "new-member", &self.lab.key("new-member"), NEW_MEMBER_HOST)
    }

    fn renew_witness(&self, host: usize) -> Outcome {
        let who = Credentials { bootstrap_token: String::new(), ..self.who.clone() };
        grpc(join_member(self.lab, &who, "witness", &self.lab.key("witness"), host))
    }

    fn raft(&self, from: u64, method: Method, body: &[u8]) -> Outcome {
        self.exchange(0, [self.members.cluster, from, self.members.server], method, body)
    }

    fn exchange(&self, host: usize, envelope: [u64; 3], method: Method, body: &[u8]) -> Outcome {
        let body = [&varints(&envelope), body].concat().into();
        let call = Call { id: 1, method: method.into(), body };
        raft(self.lab.on_host(0, async || {
            let mut client = RaftClient::new(self.who.channel(&self.lab.url(host, 2380)));
            let answers = client.exchange(self.who.request(stream::iter([call]))).await?;
            Ok(answers.into_inner().message().await?.expect("a response").body.to_vec())
        }))
    }

    /// The snapshot is empty, so a member that accepts the call reports it as malformed.
    fn install_snapshot(&self) -> Outcome {
        let Members { cluster, witness, server, .. } = *self.members;
        let header = varints(&[cluster, witness, server]).into();
        let chunks = stream::iter([SnapshotChunk { header, ..SnapshotChunk::default() }]);
        let response = self.lab.on_host(0, async || {
            let mut client = RaftClient::new(self.who.channel(&self.lab.url(0, 2380)));
            Ok(client.install_snapshot(self.who.request(chunks)).await?.into_inner().body.to_vec())
        });
        match response {
            Ok(body) if body.first() == Some(&MALFORMED) => Ok(true),
            response => raft(response),
        }
    }
}

/// Calls `Join.Server`, and waits as a joining server does while the members cannot be changed.
pub fn join_member(
    lab: &Lab,
    who: &Credentials,
    name: &str,
    key: &Key,
    host: usize,
) -> Result<join::ServerResponse, Status> {
    let request = join::ServerRequest {
        token: who.bootstrap_token.clone(),
        name: name.into(),
        peer_url: lab.url(host, 2380),
        machine: key.ask(&Request::default()).expect("a CSR").into(),
        witness: false,
        expired: None,
    };
    eventually("a change of members", TIMEOUT, || {
        let request = who.join_request(request.clone());
        let call = async || JoinClient::new(who.channel(&lab.api())).server(request).await;
        match lab.on_host(0, call) {
            Err(status) if status.code() == Code::Unavailable && status.source().is_none() => {
                Err(status.to_string())
            }
            response => Ok(response.map(tonic::Response::into_inner)),
        }
    })
}

// Message bodies in the encoding of store/src/raft/network, and the first byte of a response.
const PRE_VOTE: [u8; 6] = [1, 0, 0, 0, 0, 0];
const READ_ONE_KEY: [u8; 18] = [1, 1, 0, 1, 0, 0, 1, b'k', 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
const LEASE_KEYS: [u8; 3] = [1, 2, 1];
const REMOVE_MEMBER_1: [u8; 2] = [2, 1];
const ACCEPTED: u8 = 0;
const MALFORMED: u8 = 1;
const UNABLE: u8 = 4;
const NOT_MEMBER: u8 = 5;

fn varints(numbers: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for mut number in numbers.iter().copied() {
        while number >= 0x80 {
            bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        bytes.push(number as u8);
    }
    bytes
}

fn raft(response: Result<Vec<u8>, Status>) -> Outcome {
    let Ok(body) = response else { return grpc(response) };
    let text = String::from_utf8_lossy(&body);
    match body.first() {
        Some(&ACCEPTED) => Ok(true),
        Some(&NOT_MEMBER) => Ok(false),
        Some(&UNABLE) if text.contains("may not") => Ok(false),
        _ => Err(format!("{text:?}")),
    }
}

/// A port rejects a certificate by closing the connection. Other cells of the same row show that
/// the port is open.
fn grpc<T>(response: Result<T, Status>) -> Outcome {
    match response {
        Ok(_) => Ok(true),
        Err(status) if status.source().is_some() => Ok(false),
        Err(status) => match status.code() {
            Code::Unauthenticated | Code::PermissionDenied => Ok(false),
            _ => Err(status.to_string()),
        },
    }
}

fn http((code, response): (u16, String)) -> Outcome {
    match code {
        200 => Ok(true),
        0 | 401 | 403 => Ok(false),
        _ => Err(response),
    }
}

/// The outcome of requests that share a cell.
fn same<const N: usize>(outcomes: [Outcome; N]) -> Outcome {
    match outcomes.iter().all(|outcome| *outcome == outcomes[0]) {
        true => outcomes[0].clone(),
        false => Err(format!("{outcomes:?}")),
    }
}
