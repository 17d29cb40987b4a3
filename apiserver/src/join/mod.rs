//! How a machine becomes a node or a server: `skiff.join.v1.Join`. A bootstrap token (or, later, the node's own
//! certificate) is turned into certificates for keys that never left the machine. `token` and `plan` decide.

mod expired;
mod ingress;
mod plan;
pub mod replaced;
pub mod revoked;
mod token;

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use serde_json::json;
use skiff_client::{Api, List, ListOptions, Patch, Target, WriteOptions};
use skiff_kit::pki::signing::{Asked, Usage, key_hash};
use skiff_kit::pki::{Ca, Request as Names};
pub use skiff_proto::grpc::join::change_authorities_request::Step;
use skiff_proto::grpc::join::join_server::{Join, JoinServer};
use skiff_proto::grpc::join::{
    ChangeAuthoritiesRequest, ChangeAuthoritiesResponse, CheckWritesRequest, CheckWritesResponse,
    ClusterRequest, ClusterResponse, Epoch, IngressCertificateRequest, IngressCertificateResponse,
    NodeRequest, NodeResponse, RevokeRequest, RevokeResponse, Server, ServerRequest,
    ServerResponse, ServersRequest, ServersResponse, TokenChallenge, TrustedRequest,
    TrustedResponse,
};
use skiff_proto::model::{AUTHORITY_KEY, MACHINE_KEY, Node, Secret};
use skiff_proto::status::reason;
use skiff_proto::{Status, resource};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::server::NamedService;
use tonic::{Request, Response};

use crate::authn::{self, User, impersonation};
use crate::storage::Storage;
use skiff_kit::connections::Connection;

pub use expired::RenewalNonce;
pub use plan::{node_ips, taken};
use revoked::{Revoked, Shown};
use token::MemberRole;
pub use token::{client_proof, is_server_proof};

/// Its requests are small: two signing requests and a name.
const MAX_REQUEST_BYTES: usize = 64 << 10;
/// Of a user's name; that of a node is shorter.
const MAX_USER_BYTES: usize = 1024;

/// What the server needs to take machines in.
pub struct Config {
    /// Signs the nodes' certificates. Another one may take its place.
    pub ca: watch::Receiver<Arc<Ca>>,
    /// How long those are valid.
    pub lifetime: Duration,
    /// What all nodes must agree on, as flags of the server.
    pub settings: BTreeMap<String, String>,
    /// Names and addresses that the API server's own certificate has: no node gets them.
    pub reserved: (Vec<String>, Vec<IpAddr>),
    pub virtual_ip: watch::Receiver<VirtualIp>,
    /// False until the server has stored the tokens from its flags, which it does through the API.
    pub has_initial_tokens: watch::Receiver<bool>,
    /// Makes room for more servers; without it, this one stays alone.
    pub servers: Option<Arc<dyn Servers>>,
    /// Exchanges the authorities.
    pub authorities: Option<Arc<dyn Authorities>>,
}

/// The address that the servers share. No machine may have it as its own.
#[derive(Debug, Clone, Copy, Default)]
pub struct VirtualIp {
    pub address: Option<IpAddr>,
    /// True if a server can hold it.
    pub is_announced: bool,
}

impl Config {
    /// What no node may call itself: whoever calls an API server by that would reach the node.
    pub fn reserved(&self) -> (Vec<String>, Vec<IpAddr>) {
        let (mut names, mut addresses) = self.reserved.clone();
        addresses.extend(self.virtual_ip.borrow().address);
        if let Some(servers) = &self.servers {
            let places = servers.places();
            names.extend(places.0);
            addresses.extend(places.1);
        }
        (names, addresses)
    }
}

/// What a witness's name begins with as that of a user.
pub const WITNESS: &str = "system:witness:";

/// A machine that would be a server.
pub struct Newcomer<'a> {
    pub name: &'a str,
    /// The hash of its public key, which it has proved to hold.
    pub key: &'a str,
    /// Where the others reach its store.
    pub peer_url: &'a str,
}

/// The servers of this cluster, as whoever runs them knows them.
#[async_trait]
pub trait Servers: Send + Sync {
    /// Takes one more in, whose token has been found good.
    async fn add(&self, asked: Newcomer<'_>) -> Result<ServerResponse, Status>;
    /// Certificates for a member without the cluster's keys, by their files' names: it shows one to the other members and
    /// one, as `WITNESS` and its name, to the API.
    async fn vouch(
        &self,
        name: &str,
        address: IpAddr,
        asked: &Asked,
    ) -> Result<HashMap<String, String>, Status>;
    /// Each as it answers now.
    async fn seen(&self) -> Vec<Server>;
    /// Names and addresses of all of them, also of those without a node.
    fn places(&self) -> (Vec<String>, Vec<IpAddr>);
    /// Returns this server's epoch. The server stops if `seen` proves that there is a newer one.
    fn exchange_epochs(&self, seen: Option<&Epoch>) -> Epoch;
}

/// The authorities that all of the cluster believes, as whoever runs the servers exchanges them.
#[async_trait]
pub trait Authorities: Send + Sync {
    async fn change(&self, step: Step) -> Result<ChangeAuthoritiesResponse, Status>;
    /// Once others than these are behind.
    async fn progress(&self, behind: &[String]) -> Result<ChangeAuthoritiesResponse, Status>;
}

/// Asked by machines that have nothing to show yet: the service itself looks at who asks.
pub fn is_for_strangers(path: &str) -> bool {
    path.strip_prefix('/')
        .and_then(|path| path.split_once('/'))
        .is_some_and(|(service, _)| service == <JoinServer<JoinHandler> as NamedService>::NAME)
}

/// Returns the API as a user.
pub type ApiOf = Box<dyn Fn(Arc<User>) -> Arc<dyn Api> + Send + Sync>;

pub fn service(
    api_of: ApiOf,
    storage: Arc<Storage>,
    revoked: Arc<Revoked>,
    config: Arc<Config>,
    shutdown: CancellationToken,
) -> JoinServer<JoinHandler> {
    let api = api_of(Arc::new(User::server()));
    let handler = JoinHandler { api_of, storage, api, config, revoked, shutdown };
    JoinServer::new(handler).max_decoding_message_size(MAX_REQUEST_BYTES)
}

pub struct JoinHandler {
    api_of: ApiOf,
    storage: Arc<Storage>,
    api: Arc<dyn Api>,
    config: Arc<Config>,
    revoked: Arc<Revoked>,
    shutdown: CancellationToken,
}

/// A client that requests certificates and has authenticated with one.
struct Client {
    user: Arc<User>,
    certificate: Arc<Shown>,
    /// True if it has sent an `ExpiredCertificate`.
    has_expired: bool,
    /// The source address of its connection.
    address: Option<IpAddr>,
}

impl Client {
    /// Returns `None` without a client certificate, and fails if the request impersonates a user.
    fn of<T>(request: &Request<T>) -> Result<Option<Self>, Status> {
        impersonation::reject(request.metadata(), "request certificates")?;
        let extensions = request.extensions();
        let certified = extensions.get::<Arc<User>>().zip(extensions.get::<Arc<Shown>>());
        Ok(certified.map(|(user, shown)| Self {
            user: user.clone(),
            certificate: shown.clone(),
            has_expired: false,
            address: source_address(request),
        }))
    }

    fn check_key(&self, asked: &Asked) -> Result<(), Status> {
        if self.certificate.leaf.key_hash == asked.key_hash {
            return Ok(());
        }
        let why = "a machine can renew only the key of the certificate that it authenticates with";
        Err(Status::new(reason::FORBIDDEN, why))
    }
}

fn source_address<T>(request: &Request<T>) -> Option<IpAddr> {
    request.extensions().get::<Arc<Connection>>().map(|connection| connection.address)
}

#[tonic::async_trait]
impl Join for JoinHandler {
    async fn cluster(
        &self,
        request: Request<ClusterRequest>,
    ) -> Result<Response<ClusterResponse>, tonic::Status> {
        let seen = request.get_ref().epoch.as_ref();
        let mut epoch = self.config.servers.as_ref().map(|servers| servers.exchange_epochs(seen));
        if let Some(epoch) = epoch.as_mut().filter(|_| only_known(&request).is_err()) {
            epoch.proof.clear();
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let ca_pem = self.config.ca.borrow().cert_pem.clone();
        let version = skiff_kit::version::own().to_owned();
        let VirtualIp { address, is_announced } = *self.config.virtual_ip.borrow();
        let announced = address.filter(|_| is_announced);
        let virtual_ip = announced.map(|address| address.to_string()).unwrap_or_default();
        let now = now.as_secs() as i64;
        let ca_proof = match &request.get_ref().challenge {
            Some(challenge) => self.prove_ca(challenge, &ca_pem).await?,
            None => Bytes::new(),
        };
        let renewal_nonce = match request.extensions().get::<Arc<RenewalNonce>>() {
            Some(nonce) if request.get_ref().wants_renewal_nonce => nonce.issue()?,
            _ => String::new(),
        };
        Ok(Response::new(ClusterResponse {
            ca_pem,
            now,
            version,
            epoch,
            virtual_ip,
            ca_proof,
            renewal_nonce,
        }))
    }

    async fn node(
        &self,
        request: Request<NodeRequest>,
    ) -> Result<Response<NodeResponse>, tonic::Status> {
        let NodeRequest { name, expired, .. } = request.get_ref();
        let client = match expired {
            Some(expired) => {
                Some(self.expired_client(&request, expired, &format!("system:node:{name}"))?)
            }
            None => Client::of(&request)?,
        };
        let source = source_address(&request);
        Ok(self.take_in(client, source, request.into_inner()).await.map(Response::new)?)
    }

    async fn ingress_certificate(
        &self,
        request: Request<IngressCertificateRequest>,
    ) -> Result<Response<IngressCertificateResponse>, tonic::Status> {
        let user = Client::of(&request)?.map(|client| client.user);
        Ok(self.sign_for_ingress(user.as_deref(), request.get_ref()).await.map(Response::new)?)
    }

    async fn server(
        &self,
        request: Request<ServerRequest>,
    ) -> Result<Response<ServerResponse>, tonic::Status> {
        let ServerRequest { name, expired, .. } = request.get_ref();
        let client = match expired {
            Some(expired) => {
                Some(self.expired_client(&request, expired, &format!("{WITNESS}{name}"))?)
            }
            None => Client::of(&request)?,
        };
        let source = source_address(&request);
        Ok(self.take_in_server(client, source, request.into_inner()).await.map(Response::new)?)
    }

    async fn servers(
        &self,
        request: Request<ServersRequest>,
    ) -> Result<Response<ServersResponse>, tonic::Status> {
        only_known(&request)?;
        let servers = self.config.servers.as_ref().ok_or_else(Status::not_served)?;
        Ok(Response::new(ServersResponse { servers: servers.seen().await }))
    }

    async fn check_writes(
        &self,
        request: Request<CheckWritesRequest>,
    ) -> Result<Response<CheckWritesResponse>, tonic::Status> {
        // Each check appends to the Raft log, so it is not open to every pod.
        let user = request.extensions().get::<Arc<User>>().ok_or_else(authn::unauthorized)?;
        let one = ListOptions { resource_version: "0".into(), limit: 1, ..ListOptions::default() };
        (self.api_of)(user.clone()).list(&Target::all(&resource::NODES, ""), &one).await?;
        self.storage.check_writes().await?;
        Ok(Response::new(CheckWritesResponse {}))
    }

    async fn revoke(
        &self,
        request: Request<RevokeRequest>,
    ) -> Result<Response<RevokeResponse>, tonic::Status> {
        let user = request.extensions().get::<Arc<User>>().cloned();
        self.revoke_all(user.as_deref(), &request.get_ref().user).await?;
        Ok(Response::new(RevokeResponse {}))
    }

    type TrustedStream = BoxStream<'static, Result<TrustedResponse, tonic::Status>>;

    async fn trusted(
        &self,
        request: Request<TrustedRequest>,
    ) -> Result<Response<Self::TrustedStream>, tonic::Status> {
        only_known(&request)?;
        let mut ca = self.config.ca.clone();
        ca.mark_changed();
        let all = futures_util::stream::unfold(ca, |mut ca| async move {
            ca.changed().await.ok()?;
            let ca_pem = ca.borrow_and_update().cert_pem.clone();
            Some((Ok(TrustedResponse { ca_pem }), ca))
        });
        Ok(Response::new(all.take_until(self.shutdown.clone().cancelled_owned()).boxed()))
    }

    async fn change_authorities(
        &self,
        request: Request<ChangeAuthoritiesRequest>,
    ) -> Result<Response<ChangeAuthoritiesResponse>, tonic::Status> {
        let user = request.extensions().get::<Arc<User>>().cloned();
        only_masters(user.as_deref(), "rotate the CAs")?;
        let authorities = self.config.authorities.as_ref().ok_or_else(Status::not_served)?;
        let ChangeAuthoritiesRequest { behind, .. } = request.get_ref();
        let answer = match request.get_ref().step() {
            Step::Unspecified if !behind.is_empty() => {
                let changed = self.shutdown.run_until_cancelled(authorities.progress(behind)).await;
                changed.unwrap_or_else(|| Err(Status::unavailable("this server is shutting down")))
            }
            step => authorities.change(step).await,
        };
        Ok(answer.map(Response::new)?)
    }
}

impl JoinHandler {
    async fn take_in(
        &self,
        client: Option<Client>,
        source: Option<IpAddr>,
        request: NodeRequest,
    ) -> Result<NodeResponse, Status> {
        let renewing = client.filter(|client| client.user.node() == Some(request.name.as_str()));
        let known = renewing.is_some();
        if !known {
            self.check_token(&request.token).await?;
        }
        let asked =
            |der: &[u8]| Asked::read(der).map_err(|error| Status::bad_request(error.to_string()));
        let (mut client, serving) = (asked(&request.client)?, asked(&request.serving)?);
        if let Some(renewing) = &renewing {
            renewing.check_key(&client)?;
        }
        let reserved = self.config.reserved();
        let candidate = plan::Candidate {
            name: &request.name,
            key: &client.key_hash,
            addresses: &serving.names.ips,
            reserved: &reserved,
            renews_from: renewing.as_ref().and_then(|renewing| renewing.address),
        };
        if !known {
            self.replace_lost_node(&request.name, candidate.key, source, candidate.addresses)
                .await?;
        }
        let registered = self.nodes().await?;
        let expired = renewing.as_ref().filter(|renewing| renewing.has_expired);
        if expired.is_some() {
            plan::check_bound(&candidate, nodes(&registered))?;
        }
        plan::check(&candidate, nodes(&registered))?;
        let common_name = format!("system:node:{}", request.name);
        client.generation = self.revoked.generation(&common_name);
        if client.generation.is_none() {
            let why = format!("certificates of node {} were revoked just now", request.name);
            return Err(Status::unavailable(why));
        }
        // The new generation would outlive a revocation that arrived during this request.
        if let Some(renewing) = &renewing {
            self.revoked.check(&renewing.certificate)?;
        }
        let ca = self.config.ca.borrow().clone();
        if !known {
            let authority = key_hash(&ca.cert_pem).map_err(Status::internal)?;
            self.give_name(&candidate, &request.taints, &authority).await?;
        }
        // Of what was asked for only the addresses are taken over: who it is follows from its name.
        let organization = Some("system:nodes".into());
        let names = Names { common_name, organization, ..Names::default() };
        let (dns_names, ips) = (vec![request.name.clone()], serving.names.ips.clone());
        let called = Names { dns_names, ips, ..names.clone() };
        let sign = |asked: &Asked, names: &Names, usage: Usage| {
            let signed = ca.sign(asked, names, usage, self.config.lifetime);
            signed.map_err(Status::internal)
        };
        let expired = expired.is_some();
        tracing::info!(node = request.name, renewed = known, expired, "issued node certificates");
        Ok(NodeResponse {
            ca_pem: ca.cert_pem.clone(),
            client_pem: sign(&client, &names, Usage::Client)?,
            serving_pem: sign(&serving, &called, Usage::Server)?,
            settings: self.config.settings.clone().into_iter().collect::<HashMap<_, _>>(),
        })
    }

    async fn take_in_server(
        &self,
        client: Option<Client>,
        source: Option<IpAddr>,
        request: ServerRequest,
    ) -> Result<ServerResponse, Status> {
        let own = format!("{WITNESS}{}", request.name);
        let renewing = client.filter(|client| client.user.name == own);
        let known = renewing.is_some();
        let role = match known {
            true => MemberRole::Witness,
            false => {
                let secret = self.check_token(&request.token).await?;
                let role = token::role(&secret).map_err(token::refused)?;
                if request.witness { MemberRole::Witness } else { role }
            }
        };
        let Some(servers) = &self.config.servers else {
            let why = "this server uses an external datastore or runs only the API server, \
                       so servers cannot join it: give the new server the same \
                       --datastore-endpoint and a copy of <data-dir>/tls";
            return Err(Status::bad_request(why));
        };
        let ServerRequest { name, peer_url, machine, .. } = &request;
        let machine = Asked::read(machine).map_err(|e| Status::bad_request(e.to_string()))?;
        let address = plan::host(peer_url)?;
        if self.config.virtual_ip.borrow().address == Some(address) {
            let why = format!("{address} is the API's virtual IP: give this host another address");
            return Err(Status::bad_request(why));
        }
        if let Some(renewing) = renewing {
            if renewing.has_expired {
                renewing.check_key(&machine)?;
            }
            let files = servers.vouch(name, address, &machine).await?;
            return Ok(ServerResponse { files, ..ServerResponse::default() });
        }
        if role == MemberRole::Server {
            self.replace_lost_node(name, &machine.key_hash, source, &[address]).await?;
        }
        let nodes = self.nodes().await?;
        // A witness may be on a node's machine, and is none itself.
        let in_the_way = |node: &Node| role == MemberRole::Server || node.metadata.name == *name;
        plan::check_server(name, address, self::nodes(&nodes).filter(in_the_way))?;
        let mut seat = servers.add(Newcomer { name, key: &machine.key_hash, peer_url }).await?;
        if role == MemberRole::Witness {
            seat.files = servers.vouch(name, address, &machine).await?;
        }
        tracing::info!(server = name, %address, "added a server to the cluster");
        Ok(seat)
    }

    async fn nodes(&self) -> Result<List, Status> {
        self.api.list(&Target::all(&resource::NODES, ""), &ListOptions::default()).await
    }

    /// Makes the Node that says whose the name is, before anybody has a certificate for it: of two machines that ask at
    /// the same time one gets it.
    async fn give_name(
        &self,
        candidate: &plan::Candidate<'_>,
        taints: &[String],
        authority: &str,
    ) -> Result<(), Status> {
        let plan::Candidate { name, key, .. } = *candidate;
        let node = json!({
            "apiVersion": "v1", "kind": "Node",
            "metadata": {"name": name, "annotations": {MACHINE_KEY: key, AUTHORITY_KEY: authority}},
            "spec": {"taints": plan::taints(taints)?},
        });
        let all = Target::all(&resource::NODES, "");
        let body = Bytes::from(node.to_string());
        match self.api.create(&all, body, &WriteOptions::default()).await {
            Err(status) if status.is_already_exists() => {}
            made => return made.map(drop),
        }
        let target = Target::one(&resource::NODES, "", name);
        let found = self.api.get(&target).await?;
        plan::check(candidate, std::iter::once(found.parse().map_err(Status::internal)?))?;
        let mut node: serde_json::Value = found.parse().map_err(Status::internal)?;
        if node["metadata"]["annotations"][MACHINE_KEY] == key {
            return Ok(());
        }
        // With its version: of two machines that ask for a place that is free one gets it, too.
        node["metadata"]["annotations"][MACHINE_KEY] = key.into();
        node["metadata"]["annotations"][AUTHORITY_KEY] = authority.into();
        let body = Bytes::from(node.to_string());
        match self.api.update(&target, body, &WriteOptions::default()).await {
            Err(status) if status.is_conflict() => Err(Status::unavailable(status.message)),
            taken => taken.map(drop),
        }
    }

    /// Ends the use of all certificates that the user has. A node keeps its place, for a machine with a token.
    async fn revoke_all(&self, by: Option<&User>, user: &str) -> Result<(), Status> {
        only_masters(by, "revoke certificates")?;
        if user.is_empty() || user.len() > MAX_USER_BYTES || user.chars().any(char::is_control) {
            return Err(Status::bad_request(format!("{user:?} is not a valid user name")));
        }
        self.revoke_certificates(user).await
    }

    async fn revoke_certificates(&self, user: &str) -> Result<(), Status> {
        self.revoked.revoke(user).await?;
        tracing::info!(user, "revoked certificates");
        let Some(name) = user.strip_prefix("system:node:") else { return Ok(()) };
        let target = Target::one(&resource::NODES, "", name);
        let joined = match self.api.get(&target).await {
            Ok(node) => node.parse::<Node>().map_err(Status::internal)?,
            Err(status) if status.is_not_found() => return Ok(()),
            Err(status) => return Err(status),
        };
        if joined.metadata.annotations.contains_key(MACHINE_KEY) {
            let free = json!({"metadata": {"annotations": {MACHINE_KEY: ""}}});
            let free = Patch::Merge(Bytes::from(free.to_string()));
            self.api.patch(&target, free, &WriteOptions::default()).await?;
        }
        Ok(())
    }

    async fn check_token(&self, text: &str) -> Result<Secret, Status> {
        if text.is_empty() {
            return Err(authn::unauthorized());
        }
        let token = token::Token::parse(text).map_err(token::refused)?;
        let secret = self.token_secret(token.id).await?;
        token.check(secret.as_ref(), SystemTime::now()).map_err(token::refused)?;
        Ok(secret.unwrap_or_default())
    }

    /// Empty unless the challenge is correct, so that it does not reveal which tokens exist.
    async fn prove_ca(&self, challenge: &TokenChallenge, ca_pem: &str) -> Result<Bytes, Status> {
        let secret = self.token_secret(&challenge.token_id).await?.unwrap_or_default();
        let ca_hash = key_hash(ca_pem).map_err(Status::internal)?;
        Ok(token::server_proof(&secret, challenge, &ca_hash, SystemTime::now()).unwrap_or_default())
    }

    async fn token_secret(&self, id: &str) -> Result<Option<Secret>, Status> {
        // A machine retries after this error, but exits if its token is unknown.
        if !*self.config.has_initial_tokens.borrow() {
            return Err(Status::unavailable("the server is still starting"));
        }
        let name = format!("bootstrap-token-{id}");
        match self.api.get(&Target::one(&resource::SECRETS, token::NAMESPACE, &name)).await {
            Ok(object) => Ok(Some(object.parse().map_err(Status::internal)?)),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(status),
        }
    }
}

fn only_known<T>(request: &Request<T>) -> Result<(), Status> {
    match request.extensions().get::<Arc<User>>() {
        Some(user) if !user.is_anonymous() => Ok(()),
        _ => Err(authn::unauthorized()),
    }
}

fn only_masters(user: Option<&User>, what: &str) -> Result<(), Status> {
    if user.is_some_and(|user| user.in_group(authn::MASTERS)) {
        return Ok(());
    }
    let why = format!("only members of the group {} may {what}", authn::MASTERS);
    Err(Status::new(reason::FORBIDDEN, why))
}

fn nodes(list: &List) -> impl Iterator<Item = Node> {
    list.items.iter().filter_map(|node| node.parse().ok())
}

#[cfg(test)]
mod tests;
