//! From flags and kubeconfig to a connected API.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skiff_client::dial::Dialer;
use skiff_client::grpc::{Channel, GrpcApi, Server};
use skiff_client::rest::{Rest, RestApi};
use skiff_client::transport::Transport;
use skiff_client::{Api, ResourceInfo};
pub use skiff_inspect::errors::{Invalid, Lost, explain, is_not_found};
use skiff_kit::tls::phrases::TlsFailure;
use skiff_proto::Status;
use tokio::io::AsyncReadExt;

use crate::Global;
use crate::kubeconfig::Files;
use crate::kubeconfig::credentials::{Caller, caller, in_pod};
use crate::out::errln;
use crate::resources::Catalog;

/// Set: a server of skiff's is spoken to as any other Kubernetes, over its REST API.
const REST: &str = "SKIFF_REST";
/// For a handshake, and the TLS alert that may follow it.
const ALERT_WITHIN: Duration = Duration::from_secs(3);

/// A connected client: the API, the kinds it serves, the namespace in force.
pub struct Session {
    pub api: Arc<dyn Api>,
    pub catalog: Catalog,
    pub namespace: String,
    /// The namespace was asked for: objects of another one are refused.
    pub enforced: bool,
}

impl Session {
    /// The namespace, if it was asked for.
    pub fn enforced(&self) -> Option<&str> {
        self.enforced.then_some(self.namespace.as_str())
    }
}

pub async fn connect(global: &Global) -> anyhow::Result<Session> {
    let caller = who(global)?;
    let ((api, infos), namespace) = (reach(&caller).await?, caller.namespace);
    let enforced = global.namespace.is_some();
    Ok(Session { api, catalog: Catalog::new(infos), namespace, enforced })
}

/// The API with the kinds that it serves: over gRPC, which only a server of skiff's speaks, or else
/// over the REST API that every Kubernetes has.
async fn reach(caller: &Caller) -> anyhow::Result<(Arc<dyn Api>, Vec<ResourceInfo>)> {
    let transport = caller.transport()?;
    // A gRPC request has neither the URL's host nor its path, so a front proxy would misroute it.
    let Server { url, ca_pem, .. } = &caller.server;
    let is_direct = url.starts_with("https") && !ca_pem.is_empty() && transport.prefix().is_empty();
    if is_direct && std::env::var_os(REST).is_none_or(|value| value.is_empty()) {
        match transport.connect_grpc().await {
            Ok(api) => {
                if let Ok(infos) = api.discover().await {
                    return Ok((api, infos));
                }
            }
            // The TLS alert of a server without HTTP/2.
            Err(error)
                if TlsFailure::find(&error.to_string())
                    == Some(TlsFailure::NoApplicationProtocol) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let api = RestApi::on(Rest::on(transport.clone()));
    match api.discover().await {
        Ok(infos) => Ok((api, infos)),
        Err(refusal) => Err(explain(with_alert(&transport, refusal).await)),
    }
}

/// In TLS 1.3 a server refuses a client's certificate after the handshake, and HTTP/2 mostly reports
/// only that the connection closed. A second connection, which sends nothing, reads the alert.
async fn with_alert(transport: &Transport, refusal: Status) -> Status {
    // What hyper and h2 report then.
    let closed = ["closed", "connection error", "canceled"];
    if refusal.code != 503 || !closed.iter().any(|words| refusal.message.contains(words)) {
        return refusal;
    }
    let alert = async {
        let connection = transport.dialer().dial().await.ok()?;
        let error = connection.into_inner().read(&mut [0]).await.err()?;
        (error.kind() == io::ErrorKind::InvalidData).then(|| Status::unavailable(error.to_string()))
    };
    tokio::time::timeout(ALERT_WITHIN, alert).await.ok().flatten().unwrap_or(refusal)
}

/// For what needs no server, such as `create deployment --dry-run=client`: the kinds are those
/// that every server has, and nothing is connected before something is asked.
pub fn offline(global: &Global) -> anyhow::Result<Session> {
    let (api, namespace) = match who(global) {
        Ok(caller) => (GrpcApi::on(caller.transport()?.channel()), caller.namespace),
        // Nobody listens there, and nobody will be asked.
        Err(_) => {
            let tls = skiff_kit::tls::unverified::client()?;
            let dialer = Dialer::new("https://127.0.0.1:1", tls, "").map_err(anyhow::Error::msg)?;
            let namespace = global.namespace.clone().unwrap_or_else(|| "default".to_owned());
            (GrpcApi::dialled(dialer), namespace)
        }
    };
    let enforced = global.namespace.is_some();
    Ok(Session { api, catalog: Catalog::builtin(), namespace, enforced })
}

/// The API of a server of skiff's alone, for what needs no kinds.
pub async fn api(global: &Global) -> anyhow::Result<(Arc<dyn Api>, String)> {
    let caller = who(global)?;
    Ok((caller.transport()?.connect_grpc().await?, caller.namespace))
}

/// A channel for skiff's other gRPC services.
pub fn channel(global: &Global) -> anyhow::Result<Channel> {
    Ok(who(global)?.transport()?.channel())
}

/// The REST API of the same server.
pub fn rest(global: &Global) -> anyhow::Result<Rest> {
    who(global)?.rest()
}

/// Where the API is and who calls it, and the namespace in force.
pub fn server(global: &Global) -> anyhow::Result<(Server, String)> {
    who(global).map(|caller| (caller.server, caller.namespace))
}

/// The caller, with the namespace in force. The commands that this process prints from now on act on
/// the same cluster.
pub fn who(global: &Global) -> anyhow::Result<Caller> {
    let files = Files::load(global)?;
    skiff_command::set_cluster(|| crate::printed::target_in(global, &files));
    caller_in(global, &files)
}

/// Like [`who`], but it has no effect on printed commands.
pub(crate) fn caller_in(global: &Global, files: &Files) -> anyhow::Result<Caller> {
    let mut found = match (files.found(), in_pod()) {
        (false, Some(config)) if global.kubeconfig.is_none() => caller(&config, global)?,
        (false, _) if global.server.is_none() => anyhow::bail!(
            "no usable kubeconfig at {}: {}, or specify a file with --kubeconfig",
            files.shown(),
            match crate::program() {
                "skiffctl" => "copy one from a server",
                _ if std::path::Path::new(SERVICE_FLAGS).exists() =>
                    "see `systemctl status skiff` if this host is a server, copy one from a server",
                _ => "run `skiff cluster create`, start the server, copy one from a server",
            }
        ),
        _ => caller(&files.merged(), global)?,
    };
    if let Some(namespace) = &global.namespace {
        found.namespace.clone_from(namespace);
    }
    if found.namespace.is_empty() {
        found.namespace = "default".to_owned();
    }
    Ok(found)
}

/// It exists where skiff is installed as a service.
const SERVICE_FLAGS: &str = "/etc/skiff/service.env";

/// The server's warnings so far.
static TOLD: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// What was written, once its warnings are told.
pub fn told(written: skiff_client::Written) -> Arc<skiff_proto::Object> {
    written.warnings.iter().for_each(|warning| warn(warning));
    written.object
}

/// Tells a warning of the server. None is told twice.
pub fn warn(warning: &str) {
    if TOLD.lock().insert(warning.to_owned()) {
        errln!("Warning: {warning}");
    }
}

/// How many were told.
pub fn warnings() -> usize {
    TOLD.lock().len()
}
