//! The API over gRPC: what components use that do not share the server's process, and the
//! command line. One connection carries everything, unless the API has a [`pool`](crate::pool). A
//! connection that breaks is opened again.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use skiff_kit::pki::Identity;
use skiff_kit::tls::{bundle, unverified};
use skiff_proto::grpc::api;
use skiff_proto::grpc::api::api_client::ApiClient;
use skiff_proto::{Object, Status};
use tokio::sync::OwnedSemaphorePermit;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};
use tonic::service::interceptor::{InterceptedService, Interceptor};
pub use tonic::transport::Channel;
use tonic::transport::Endpoint;

use crate::api::*;
use crate::dial::Dialer;
use crate::election::{LeaseTerm, TERM_HEADER, Term, leadership_lost};
use crate::pool::{Connector, Pool, Purpose, WatchSlot};
use crate::tunnel::Link;
use crate::{rest, wire};

/// A chunk of a list, or an event with the largest object the store takes.
const MAX_MESSAGE_BYTES: usize = 16 << 20;
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A vanished server is noticed after one interval and one timeout, even by an idle watch. A node has to find another
/// one before its Lease has run out, which lasts 40 seconds.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Lists of thousands of objects flow without waiting for the receiver's window.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Unread data counts against this window, so with a small one a few stalled streams would block
/// all others. The streams' windows limit the memory.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// A failure comes in headers, with all that is wrong: the transport's own limit is 16 KiB.
pub(crate) const FAILURE_BYTES: u32 = 1 << 20;
/// A chunk of a list comes in one frame or two instead of in dozens.
pub(crate) const FRAME_BYTES: u32 = 64 << 10;

/// Where the API server is, and who calls.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Server {
    /// `https://10.0.0.1:6443`, or several servers of one cluster with commas between.
    pub url: String,
    /// Of the CA that signed the server's certificate. If empty, the host's CAs are trusted.
    pub ca_pem: String,
    /// Empty: no certificate is shown, and the server will refuse.
    pub cert_pem: String,
    pub key_pem: String,
    /// The name in the server's certificate, if it is not the URL's host.
    pub tls_name: String,
}
skiff_kit::debug_only!(Server: url tls_name);

impl Server {
    /// The first server's URL, taken apart.
    pub(crate) fn place(&self) -> std::result::Result<http::Uri, ConnectError> {
        let first = self.url.split(',').next().unwrap_or_default().trim();
        first.parse().map_err(|error| fault(self, &error))
    }

    pub(crate) fn tls(&self, verify: bool) -> std::result::Result<ClientConfig, ConnectError> {
        let identity = Identity { cert_pem: self.cert_pem.clone(), key_pem: self.key_pem.clone() };
        let identity = Some(&identity).filter(|identity| !identity.cert_pem.is_empty());
        let tls = match self.ca_pem.as_str() {
            _ if !verify => identity.map_or_else(unverified::client, unverified::client_as),
            "" => bundle::host_client(None, identity),
            ca_pem => bundle::client(ca_pem, identity),
        };
        tls.map_err(|error| fault(self, &error))
    }

    pub(crate) fn error(&self, why: String) -> ConnectError {
        ConnectError { url: self.url.clone(), why }
    }
}

/// The `Api` of a server elsewhere.
#[derive(Debug, Clone)]
pub struct GrpcApi {
    channel: Channel,
    sender: Sender,
    pool: Option<Arc<Pool>>,
}

/// A watch or another long stream that is about to start.
struct StartingStream {
    client: ApiClient<Speaker>,
    slot: Option<WatchSlot>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl StartingStream {
    /// Keeps the stream's place on its connection until the stream is dropped.
    fn started<S: Stream>(self, stream: S) -> impl Stream<Item = S::Item> + use<S> {
        let slot = self.slot;
        stream.inspect(move |_| {
            let _held = &slot;
        })
    }
}

type Speaker = InterceptedService<tower::util::MapResponse<Channel, ReportWarnings>, Sender>;
type ReportWarnings = fn(http::Response<tonic::body::Body>) -> http::Response<tonic::body::Body>;

/// Adds the headers to each request, and sends none once the leader's term is over.
#[derive(Debug, Clone)]
struct Sender {
    headers: Said,
    term: Option<Arc<Term>>,
}

impl Interceptor for Sender {
    fn call(
        &mut self,
        request: tonic::Request<()>,
    ) -> std::result::Result<tonic::Request<()>, tonic::Status> {
        if self.term.as_ref().is_some_and(|term| term.is_over()) {
            return Err(leadership_lost().into());
        }
        self.headers.call(request)
    }
}

/// What goes with each request beside its message: a token, or whom the caller acts as.
#[derive(Debug, Clone, Default)]
pub struct Said(Vec<(AsciiMetadataKey, AsciiMetadataValue)>);

impl Said {
    /// Headers by name and value; `None`: one of them cannot stand in a request.
    pub fn new(headers: &[(String, String)]) -> Option<Self> {
        let header = |(name, value): &(String, String)| {
            let name = AsciiMetadataKey::from_bytes(name.to_lowercase().as_bytes()).ok()?;
            Some((name, AsciiMetadataValue::try_from(value.as_bytes()).ok()?))
        };
        headers.iter().map(header).collect::<Option<_>>().map(Self)
    }

    pub fn headers(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_encoded_bytes()))
    }
}

impl Interceptor for Said {
    fn call(
        &mut self,
        mut request: tonic::Request<()>,
    ) -> std::result::Result<tonic::Request<()>, tonic::Status> {
        for (name, value) in &self.0 {
            request.metadata_mut().append(name.clone(), value.clone());
        }
        Ok(request)
    }
}

/// Why no connection can be configured. A server that is down is no such reason.
#[derive(Debug, thiserror::Error)]
#[error("connecting to the API server at {url}: {why}")]
pub struct ConnectError {
    url: String,
    why: String,
}

impl GrpcApi {
    /// Connects, and fails if the server cannot be reached now.
    pub async fn connect(server: &Server) -> std::result::Result<Arc<Self>, ConnectError> {
        Self::connect_saying(server, Said::default()).await
    }

    /// The same, with something to say beside each request.
    pub async fn connect_saying(
        server: &Server,
        said: Said,
    ) -> std::result::Result<Arc<Self>, ConnectError> {
        Self::connect_by(dialer(server)?, server, said).await
    }

    pub(crate) async fn connect_by(
        dialer: Arc<Dialer>,
        server: &Server,
        said: Said,
    ) -> std::result::Result<Arc<Self>, ConnectError> {
        let mut others = dialer.servers() - 1;
        loop {
            let dials = dialer.clone();
            let connector = tower::service_fn(move |_| dial(dials.clone()));
            let connecting = endpoint().connect_with_connector(connector).await;
            let channel = connecting.map_err(|e| fault(server, &e))?;
            if others == 0 || rest::is_ready(&channel).await {
                return Ok(Self::over(channel, said));
            }
            others -= 1;
            dialer.pass_over();
        }
    }

    /// Connects when the first request comes; for components that start before the server.
    pub fn connect_lazy(server: &Server) -> std::result::Result<Arc<Self>, ConnectError> {
        Ok(Self::over(channel(dialer(server)?), Said::default()))
    }

    /// The same, by a dialer that others have prepared.
    pub fn dialled(dialer: Arc<Dialer>) -> Arc<Self> {
        Self::on(channel(dialer))
    }

    /// The same, over a connection that others may use as well.
    pub fn on(channel: Channel) -> Arc<Self> {
        Self::over(channel, Said::default())
    }

    /// The API for a component whose heartbeats and status writes must not wait for its watches,
    /// lists and downloads. See [`pool`](crate::pool).
    pub fn pooled(first: Channel, connector: impl Connector) -> Arc<Self> {
        let pool = Some(Arc::new(Pool::new(first.clone(), Box::new(connector))));
        let sender = Sender { headers: Said::default(), term: None };
        Arc::new(Self { channel: first, sender, pool })
    }

    /// The API for a leader. The server commits a write only while the Lease records this term.
    pub fn for_term(channel: Channel, term: &LeaseTerm) -> Result<Arc<Self>> {
        Self::on(channel).in_term(term)
    }

    /// Like [`for_term`](Self::for_term), over the connections of this API.
    pub fn in_term(&self, term: &LeaseTerm) -> Result<Arc<Self>> {
        let holder = term.holder.to_string();
        let invalid = || Status::bad_request(format!("{holder:?} is not a valid header value"));
        let headers = Said::new(&[(TERM_HEADER.into(), holder.clone())]).ok_or_else(invalid)?;
        let mut sender = self.sender.clone();
        sender.headers.0.retain(|(name, _)| name.as_str() != TERM_HEADER);
        sender.headers.0.extend(headers.0);
        sender.term = Some(term.term.clone());
        Ok(self.with(sender))
    }

    fn over(channel: Channel, headers: Said) -> Arc<Self> {
        Arc::new(Self { channel, sender: Sender { headers, term: None }, pool: None })
    }

    fn with(&self, sender: Sender) -> Arc<Self> {
        Arc::new(Self { channel: self.channel.clone(), sender, pool: self.pool.clone() })
    }

    /// Waits until the pool, if there is one, lets a call start.
    async fn admit(&self, purpose: Purpose) -> Result<Option<OwnedSemaphorePermit>> {
        match &self.pool {
            Some(pool) => Ok(Some(pool.admit(purpose).await?)),
            None => Ok(None),
        }
    }

    async fn start_stream(&self) -> Result<StartingStream> {
        let permit = self.admit(Purpose::List).await?;
        let slot = self.pool.as_ref().map(|pool| pool.watch_slot());
        let client = self.client_on(slot.as_ref().map_or(&self.channel, WatchSlot::channel));
        Ok(StartingStream { client, slot, _permit: permit })
    }

    fn client(&self) -> ApiClient<Speaker> {
        self.client_on(&self.channel)
    }

    fn client_on(&self, channel: &Channel) -> ApiClient<Speaker> {
        let report: ReportWarnings = crate::warnings::report_headers;
        let channel = tower::util::MapResponse::new(channel.clone(), report);
        ApiClient::new(InterceptedService::new(channel, self.sender.clone()))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(usize::MAX)
    }
}

/// A connection for any gRPC service. It is made with the first request, and again whenever it broke.
pub fn channel(dialer: Arc<Dialer>) -> Channel {
    endpoint().connect_with_connector_lazy(tower::service_fn(move |_| dial(dialer.clone())))
}

/// The same over what `dial` brings, which has to be secure.
pub fn channel_over<F, Made>(dial: F) -> Channel
where
    F: Fn() -> Made + Send + 'static,
    Made: Future<Output = std::io::Result<Link>> + Send + 'static,
{
    endpoint().connect_with_connector_lazy(tower::service_fn(move |_| {
        let dialled = dial();
        async move { dialled.await.map(TokioIo::new) }
    }))
}

async fn dial(dialer: Arc<Dialer>) -> std::io::Result<crate::dial::Connection> {
    dialer.dial().await
}

/// Where the server is and how to prove who speaks.
pub fn dialer(server: &Server) -> std::result::Result<Arc<Dialer>, ConnectError> {
    dialer_speaking("h2", server)
}

/// The same for one of the protocols that TLS has names for.
pub fn dialer_speaking(
    protocol: &str,
    server: &Server,
) -> std::result::Result<Arc<Dialer>, ConnectError> {
    let mut tls = server.tls(true)?;
    tls.alpn_protocols = vec![protocol.as_bytes().to_vec()];
    Dialer::new(&server.url, tls, &server.tls_name).map_err(|why| server.error(why))
}

/// The dialer knows where to go and speaks TLS: the transport is told of neither.
fn endpoint() -> Endpoint {
    Endpoint::from_static("http://api")
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .http2_max_header_list_size(FAILURE_BYTES)
}

fn fault(server: &Server, error: &dyn std::error::Error) -> ConnectError {
    // The transport's own words hide the cause: say the whole chain.
    server.error(skiff_proto::status::with_causes(&error.to_string(), error.source()))
}

#[async_trait]
impl Api for GrpcApi {
    fn as_service_account(&self, namespace: &str, name: &str) -> Option<Arc<dyn Api>> {
        let user = format!("system:serviceaccount:{namespace}:{name}").parse().ok()?;
        let mut sender = self.sender.clone();
        sender.headers.0.push((AsciiMetadataKey::from_static("impersonate-user"), user));
        Some(self.with(sender))
    }

    async fn version(&self) -> Result<VersionInfo> {
        let _permit = self.admit(Purpose::Other).await?;
        let v = self.client().version(api::VersionRequest {}).await?.into_inner();
        Ok(VersionInfo {
            version: v.version,
            kubernetes_version: v.kubernetes_version,
            platform: v.platform,
        })
    }

    async fn discover(&self) -> Result<Vec<ResourceInfo>> {
        let _permit = self.admit(Purpose::Other).await?;
        let kinds = self.client().discover(api::DiscoverRequest {}).await?.into_inner();
        Ok(kinds.resources.into_iter().map(wire::resource_info).collect())
    }

    async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        let request = api::GetRequest {
            resource: wire::resource(&target.resource),
            namespace: target.namespace.clone(),
            name: target.name.clone(),
            subresource: target.subresource.clone(),
        };
        let _permit = self.admit(Purpose::of(target)).await?;
        wire::object(self.client().get(request).await?.into_inner())
    }

    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List> {
        let mut fields = options.fields.clone();
        let (name, subresource) = match target.subresource.as_str() {
            "" => Default::default(),
            below => (target.name.clone(), below.to_owned()),
        };
        if name.is_empty() {
            narrow(&mut fields, &target.name);
        }
        let request = api::ListRequest {
            resource: wire::resource(&target.resource),
            namespace: target.namespace.clone(),
            label_selector: options.labels.to_string(),
            field_selector: fields.to_string(),
            limit: options.limit,
            continue_token: options.continue_token.clone(),
            resource_version: options.resource_version.clone(),
            resource_version_match: wire::version_match(options.resource_version_match),
            name,
            subresource,
        };
        let _permit = self.admit(Purpose::List).await?;
        let mut chunks = self.client().list(request).await?.into_inner();
        let mut list = List::default();
        while let Some(chunk) = chunks.message().await? {
            list.items.reserve(chunk.items.len());
            for item in chunk.items {
                list.items.push(wire::object(item)?);
            }
            list.resource_version = chunk.resource_version;
            list.continue_token = chunk.continue_token;
            let remaining = chunk.remaining_item_count;
            list.remaining_item_count = (remaining > 0).then_some(remaining);
        }
        if list.resource_version.is_empty() {
            return Err(Status::unavailable("the list stream ended early"));
        }
        Ok(list)
    }

    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream> {
        let mut fields = options.fields.clone();
        narrow(&mut fields, &target.name);
        let request = api::WatchRequest {
            resource: wire::resource(&target.resource),
            namespace: target.namespace.clone(),
            label_selector: options.labels.to_string(),
            field_selector: fields.to_string(),
            resource_version: options.resource_version.clone(),
            allow_bookmarks: options.allow_bookmarks,
            resource_version_match: wire::version_match(options.resource_version_match),
            send_initial_events: options.send_initial_events,
            timeout_seconds: options.timeout.map_or(0, wire::whole_seconds),
        };
        let mut starting = self.start_stream().await?;
        let events = starting.client.watch(request).await?.into_inner();
        Ok(Box::pin(starting.started(events.map(|message| wire::event(message?)))))
    }

    async fn create(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let request = api::CreateRequest {
            resource: wire::resource(&target.resource),
            namespace: target.namespace.clone(),
            name: target.name.clone(),
            subresource: target.subresource.clone(),
            json,
            dry_run: options.dry_run,
            field_validation: wire::validation(options),
            field_manager: options.field_manager.clone(),
        };
        let _permit = self.admit(Purpose::of(target)).await?;
        wire::written(self.client().create(request).await?.into_inner())
    }

    async fn update(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let request = api::UpdateRequest {
            resource: wire::resource(&target.resource),
            namespace: target.namespace.clone(),
            name: target.name.clone(),
            subresource: target.subresource.clone(),
            json,
            dry_run: options.dry_run,
            field_validation: wire::validation(options),
            field_manager: options.field_manager.clone(),
        };
        let _permit = self.admit(Purpose::of(target)).await?;
        wire::written(self.client().update(request).await?.into_inner())
    }

    async fn patch(
        &self,
        target: &Target,
        patch: Patch,
        options: &WriteOptions,
    ) -> Result<Written> {
        use api::patch_request::Type;
        let (kind, patch, force) = match patch {
            Patch::Json(json) => (Type::Json, json, false),
            Patch::Merge(json) => (Type::Merge, json, false),
            Patch::Strategic(json) => (Type::Strategic, json, false),
            Patch::Apply { json, force } => (Type::Apply, json, force),
        };
        let request = api::PatchRequest {
            resource: wire::resource(&target.resource),
            namespace: target.namespace.clone(),
            name: target.name.clone(),
            subresource: target.subresource.clone(),
            r#type: kind.into(),
            patch,
            dry_run: options.dry_run,
            field_validation: wire::validation(options),
            field_manager: options.field_manager.clone(),
            force,
        };
        let _permit = self.admit(Purpose::of(target)).await?;
        wire::written(self.client().patch(request).await?.into_inner())
    }

    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted> {
        let request = api::DeleteRequest {
            resource: wire::resource(&target.resource),
            namespace: target.namespace.clone(),
            name: target.name.clone(),
            options: Some(wire::delete_options(options)),
        };
        let _permit = self.admit(Purpose::of(target)).await?;
        let answer = self.client().delete(request).await?.into_inner();
        let object = wire::object(answer.object.unwrap_or_default())?;
        Ok(if answer.gone { Deleted::Gone(object) } else { Deleted::Terminating(object) })
    }

    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>> {
        let request = api::DeleteCollectionRequest {
            resource: wire::resource(&target.resource),
            namespace: target.namespace.clone(),
            label_selector: list.labels.to_string(),
            field_selector: list.fields.to_string(),
            options: Some(wire::delete_options(options)),
            limit: list.limit,
            continue_token: list.continue_token.clone(),
            resource_version: list.resource_version.clone(),
            resource_version_match: wire::version_match(list.resource_version_match),
        };
        let _permit = self.admit(Purpose::Other).await?;
        let answer = self.client().delete_collection(request).await?.into_inner();
        answer.items.into_iter().map(wire::object).collect()
    }

    async fn shared_image(&self, node: &str, image: &str) -> Result<SharedImage> {
        let permit = self.admit(Purpose::Download).await?;
        let channel = match &self.pool {
            Some(pool) => pool.download_channel(),
            None => self.channel.clone(),
        };
        let response = rest::shared_image::get(&channel, &self.sender.headers, node, image).await?;
        Ok(response.map(|body| {
            tonic::body::Body::new(body.map_frame(move |frame| {
                let _held = (&permit, &channel);
                frame
            }))
        }))
    }

    async fn logs(&self, target: &Target, options: &LogOptions) -> Result<ByteStream> {
        let request = api::LogsRequest {
            namespace: target.namespace.clone(),
            pod: target.name.clone(),
            container: options.container.clone(),
            options: Some(wire::log_options(options)),
        };
        let mut starting = self.start_stream().await?;
        let chunks = starting.client.logs(request).await?.into_inner();
        Ok(Box::pin(starting.started(wire::log_bytes(chunks))))
    }

    async fn exec(
        &self,
        target: &Target,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let start = api::ExecStart {
            namespace: target.namespace.clone(),
            pod: target.name.clone(),
            container: options.container.clone(),
            command: options.command.clone(),
            stdin: options.stdin,
            tty: options.tty,
        };
        let mut starting = self.start_stream().await?;
        let output = starting.client.exec(exec_input(start, input)).await?.into_inner();
        Ok(Box::pin(starting.started(wire::exec_output(output))))
    }

    async fn attach(
        &self,
        target: &Target,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let start = api::ExecStart {
            namespace: target.namespace.clone(),
            pod: target.name.clone(),
            container: options.container.clone(),
            command: Vec::new(),
            stdin: options.stdin,
            tty: options.tty,
        };
        let mut starting = self.start_stream().await?;
        let output = starting.client.attach(exec_input(start, input)).await?.into_inner();
        Ok(Box::pin(starting.started(wire::exec_output(output))))
    }

    async fn port_forward(
        &self,
        target: &Target,
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream> {
        use api::port_forward_input::Input;
        let start = api::PortForwardStart {
            namespace: target.namespace.clone(),
            pod: target.name.clone(),
            port: port.into(),
        };
        let input = wire::begun_with(Input::Start(start), input.map(Input::Data))
            .map(|input| api::PortForwardInput { input: Some(input) });
        let mut starting = self.start_stream().await?;
        let output = starting.client.port_forward(input).await?.into_inner();
        Ok(Box::pin(starting.started(wire::port_bytes(output))))
    }
}

/// A collection with a name is a collection of one; the wire says it as a field selector.
pub(crate) fn narrow(fields: &mut skiff_proto::FieldSelector, name: &str) {
    if !name.is_empty() {
        fields.terms.extend(skiff_proto::FieldSelector::equal("metadata.name", name).terms);
    }
}

fn exec_input(
    start: api::ExecStart,
    input: ExecInputStream,
) -> impl Stream<Item = api::ExecInput> + Send + 'static {
    wire::begun_with(api::exec_input::Input::Start(start), input.map(Into::into))
        .map(|input| api::ExecInput { input: Some(input) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_may_have_any_letter_but_no_line_break() {
        let as_user = |name: &str| Said::new(&[("Impersonate-User".into(), name.into())]);
        let headers = as_user("josé").expect("a valid header");
        assert_eq!(Vec::from_iter(headers.headers()), [("impersonate-user", "josé".as_bytes())]);
        assert!(as_user("a\nb").is_none());
    }
}
