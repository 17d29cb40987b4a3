//! Verbs on objects: a method and a path become a call of `client::Api`, as for every face.

use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{self, HeaderMap, HeaderName};
use http::{Request, StatusCode};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use serde_json::{Value, json};
use skiff_client::{Api, Deleted, List, Patch, Propagation, Target, WriteOptions, Written};
use skiff_kinds::protobuf::write as protobuf;
use skiff_kinds::tree::Duplicates;
use skiff_kinds::{KindRef, measured, reviews};
use skiff_proto::resource::{JOBS, PODS};
use skiff_proto::{Object, Timestamp};
use tonic::body::Body;

use super::accept;
use super::query::Query;
use super::reply::{Pieces, Reply};
use super::stream::{logs, switch, upgrade};
use super::view::{Include, View};
use super::{Answer, Asked, body, lists, method_not_allowed, options, reply, watch};
use crate::core::Core;
use crate::metrics::Verb;
use crate::registry::options::forbidden;
use crate::storage::list::parse_version;

/// A watch without a time ends by itself after one to two of these, as upstream's, so that
/// clients spread over the servers again.
const WATCH_TIME: Duration = Duration::from_secs(1800);

/// In upstream's words, to who deletes a Job and may not know it.
const PODS_STAY: &str = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning";

/// To who reads from the watch cache of a server that has lost the others.
const STALE: &str = "the cluster has no quorum: this response is one server's last known state and may be stale (`skiff status` lists the servers that are down)";

pub const APPLY: &str = "application/apply-patch+yaml";
const PATCHES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    APPLY,
];

/// One request about objects, without its body.
struct Call {
    core: Arc<Core>,
    api: Box<dyn Api>,
    target: Target,
    query: Query,
    headers: HeaderMap,
}

pub async fn answer(asked: Asked, verb: Verb, target: Target, query: Query) -> Answer {
    let api = asked.core.request_api(asked.context(), asked.request.extensions().get());
    let Asked { core, mut request, .. } = asked;
    let headers = std::mem::take(request.headers_mut());
    let call = Call { core, api, target, query, headers };
    let named = !call.target.name.is_empty();
    if measured::find(&call.target.resource).is_some() && !matches!(verb, Verb::Get | Verb::List) {
        return Err(method_not_allowed());
    }
    if verb == Verb::Watch {
        return call.watch(request).await;
    }
    if verb == Verb::Get && call.is_log() {
        return call.logs(request).await;
    }
    let body = request.into_body();
    match verb {
        Verb::Get => call.get().await,
        Verb::List => call.list().await,
        Verb::Post if !named || !call.target.subresource.is_empty() => call.create(body).await,
        Verb::Put if named => call.update(body).await,
        Verb::Patch | Verb::Apply if named => call.patch(body).await,
        Verb::Delete => call.delete(body).await,
        Verb::DeleteCollection => call.delete_collection(body).await,
        _ => Err(method_not_allowed()),
    }
}

/// The response to a create that stores no object.
fn created(json: Bytes, written: &Written) -> http::Response<Body> {
    let mut response = reply::json(StatusCode::CREATED, json);
    reply::warn(response.headers_mut(), &written.warnings);
    response
}

impl Call {
    fn header(&self, name: HeaderName) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    fn is_log(&self) -> bool {
        self.target.subresource == "log" && self.target.resource == PODS
    }

    /// How the client wants to see the objects.
    fn view(&self) -> Result<View, skiff_proto::Status> {
        let kind = self.core.read_kind(&self.target.resource)?;
        let scale = self.target.subresource == "scale";
        let typed = scale || protobuf::is_known(&kind.resource().api_version(), kind.name());
        let (format, shape) = accept::negotiate(self.header(header::ACCEPT), typed)?;
        let include = match self.query.text("includeObject") {
            "None" => Include::Nothing,
            "Object" => Include::Object,
            _ => Include::Metadata,
        };
        Ok(View { kind, format, shape, include, now: SystemTime::now() })
    }

    fn reply(
        &self,
        code: StatusCode,
        warnings: Vec<String>,
        show: impl FnOnce(&View) -> Pieces,
    ) -> Answer {
        let view = self.view()?;
        let gzip = accept::takes_encoding(self.header(header::ACCEPT_ENCODING), "gzip");
        Reply { code, format: view.format, pieces: show(&view), warnings, gzip }.send()
    }

    /// What is to be told to who asks for a version that will go.
    fn deprecation(&self) -> Vec<String> {
        match self.core.kind(&self.target.resource) {
            Ok(KindRef::Custom(kind)) => {
                kind.version().deprecation.iter().map(|warning| warning.to_string()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Of a list or a watch. One without a resourceVersion has asked the store, and is fresh.
    fn read_warnings(&self) -> Vec<String> {
        let mut warnings = self.deprecation();
        if !self.query.text("resourceVersion").is_empty() && self.core.may_be_stale() {
            warnings.push(STALE.to_owned());
        }
        warnings
    }

    async fn get(&self) -> Answer {
        let known_revision = self.core.hub().progress();
        // This read authorizes the request, so it comes before any wait for a resourceVersion.
        let mut found = self.api.get(&self.target).await;
        let version = self.query.text("resourceVersion");
        if !version.is_empty()
            && found.as_ref().err().is_none_or(|status| status.is_not_found())
            && self.core.kind(&self.target.resource).is_ok()
        {
            let revision = parse_version(version)?;
            if revision > known_revision {
                self.core.hub().reached(revision).await?;
                found = self.api.get(&self.target).await;
            }
        }
        let object = found?;
        self.reply(StatusCode::OK, self.deprecation(), |view| view.one(&object))
    }

    async fn list(&self) -> Answer {
        let list = self.api.list(&self.target, &options::list(&self.query)?).await?;
        self.reply_list(list, self.read_warnings()).await
    }

    async fn reply_list(&self, list: List, warnings: Vec<String>) -> Answer {
        let view = self.view()?;
        if view.format == accept::Format::Yaml && !list.items.is_empty() {
            let mut response = lists::stream_yaml(view, list)?;
            reply::warn(response.headers_mut(), &warnings);
            return Ok(response);
        }
        let pieces = lists::render(&view, list).await?;
        self.reply(StatusCode::OK, warnings, |_| pieces)
    }

    async fn watch(&self, request: Request<Incoming>) -> Answer {
        let mut options = options::watch(&self.query)?;
        let more = || WATCH_TIME.mul_f64(rand::random::<f64>());
        options.timeout = Some(options.timeout.unwrap_or_else(|| WATCH_TIME + more()));
        let events = match self.api.watch(&self.target, &options).await {
            // Upstream tells in the stream that a version is too old. On an answer of 410 some
            // clients, such as kube-rs, ask for the same version for ever.
            Err(old) if old.is_expired() => stream::once(ready(Err(old))).boxed(),
            events => events?,
        };
        let view = self.view()?;
        let mut response = match upgrade::to_any_web_socket(&self.headers)? {
            Some(upgrade) => watch::over_web_socket(&self.core, &upgrade, request, events, view)?,
            None => watch::answer(events, view),
        };
        reply::warn(response.headers_mut(), &self.read_warnings());
        Ok(response)
    }

    async fn logs(&self, request: Request<Incoming>) -> Answer {
        let bytes = self.api.logs(&self.target, &options::logs(&self.query)?).await?;
        if let Some(upgrade) = upgrade::to_web_socket(&self.headers, logs::PROTOCOLS)? {
            let base64 = upgrade.protocol == logs::BASE64;
            let serve = move |io| logs::serve(io, bytes, base64);
            return switch(&self.core, &logs::CONNECTIONS, &upgrade, request, serve);
        }
        let body = Body::new(StreamBody::new(bytes.map(|bytes| bytes.map(Frame::data))));
        Ok(reply::with_head(StatusCode::OK, "text/plain; charset=utf-8", body))
    }

    /// Who does not say who it is goes by the name of its program.
    fn write_options(&self) -> Result<WriteOptions, skiff_proto::Status> {
        let mut options = options::write(&self.query)?;
        if options.field_manager.is_empty() {
            options.field_manager = options::manager_of(self.header(header::USER_AGENT));
        }
        Ok(options)
    }

    async fn create(&self, body: Incoming) -> Answer {
        let options = self.write_options()?;
        let subresource = self.target.subresource.as_str();
        // Upstream answers these with a Status, not with the pod.
        let returns_status = matches!(subresource, "binding" | "eviction");
        let is_review = matches!(subresource, "token" | "trace")
            || reviews::find(&self.target.resource).is_some();
        if returns_status || is_review {
            accept::check_without_table(self.header(header::ACCEPT))?;
        }
        let json = self.json(body).await?;
        let written = self.api.create(&self.target, json, &options).await?;
        if returns_status {
            let status = json!({"apiVersion": "v1", "kind": "Status", "metadata": {},
                "status": "Success", "code": 201});
            return Ok(created(status.to_string().into(), &written));
        }
        if is_review {
            return Ok(created(written.object.json.bytes().into_owned(), &written));
        }
        self.written(written)
    }

    async fn update(&self, body: Incoming) -> Answer {
        let options = self.write_options()?;
        let json = self.json(body).await?;
        self.written(self.api.update(&self.target, json, &options).await?)
    }

    async fn patch(&self, body: Incoming) -> Answer {
        let kind = body::media_type(self.header(header::CONTENT_TYPE)).to_owned();
        if !PATCHES.contains(&kind.as_str()) {
            return Err(body::unsupported(&PATCHES));
        }
        if kind == APPLY {
            return self.apply(body).await;
        }
        if self.query.has("force") {
            let why = "may not be specified for non-apply patch";
            return Err(forbidden("PatchOptions", "force", why));
        }
        let options = self.write_options()?;
        let body = body::read(body).await?;
        let patch = match kind.as_str() {
            "application/json-patch+json" => Patch::Json(body),
            "application/merge-patch+json" => Patch::Merge(body),
            _ => Patch::Strategic(body),
        };
        self.written(self.api.patch(&self.target, patch, &options).await?)
    }

    async fn apply(&self, body: Incoming) -> Answer {
        let options = options::write(&self.query)?;
        let json = body::from_yaml(body::read(body).await?, self.duplicates()).await?;
        let patch = Patch::Apply { json, force: self.query.flag("force") };
        self.written(self.api.patch(&self.target, patch, &options).await?)
    }

    async fn delete(&self, body: Incoming) -> Answer {
        let options = options::delete(&self.query, &self.json(body).await?)?;
        let kind = self.core.kind(&self.target.resource)?;
        match self.api.delete(&self.target, &options).await? {
            Deleted::Gone(object) if !kind.is_shown_when_deleted() => {
                let status = self.gone(&object).to_string();
                Ok(reply::json(StatusCode::OK, status))
            }
            Deleted::Gone(object) => {
                let last = if self.target.resource == PODS { over(&object)? } else { object };
                self.reply(StatusCode::OK, self.deprecation(), |view| view.one(&last))
            }
            Deleted::Terminating(object) => {
                let mut warnings = self.deprecation();
                if kind.is(&JOBS) && options.propagation == Propagation::Default {
                    warnings.push(PODS_STAY.to_owned());
                }
                self.reply(StatusCode::OK, warnings, |view| view.one(&object))
            }
        }
    }

    async fn delete_collection(&self, body: Incoming) -> Answer {
        let list = options::list(&self.query)?;
        let options = options::delete(&self.query, &self.json(body).await?)?;
        let items = self.api.delete_collection(&self.target, &list, &options).await?;
        self.reply_list(List { items, ..List::default() }, self.deprecation()).await
    }

    /// How to treat duplicate keys in YAML. They do not survive the conversion to JSON.
    fn duplicates(&self) -> Duplicates {
        match self.query.text("fieldValidation") {
            "Strict" => Duplicates::Refused,
            _ => Duplicates::LastWins,
        }
    }

    async fn json(&self, body: Incoming) -> Result<Bytes, skiff_proto::Status> {
        let kind = self.header(header::CONTENT_TYPE);
        let body = body::read(body).await?;
        // A delete need not say anything.
        if body.is_empty() {
            return Ok(body);
        }
        let resource = &self.target.resource;
        let is_served = || self.core.kind(resource).is_ok() || reviews::find(resource).is_some();
        let json = body::to_json(kind, body, self.duplicates()).await;
        json.map_err(|unreadable| if is_served() { unreadable } else { super::not_found() })
    }

    fn written(&self, written: Written) -> Answer {
        let code = if written.created { StatusCode::CREATED } else { StatusCode::OK };
        self.reply(code, written.warnings, |view| view.one(&written.object))
    }

    /// The answer for an object that is no more.
    fn gone(&self, object: &Object) -> serde_json::Value {
        let resource = &self.target.resource;
        let mut details =
            json!({"name": object.name(), "kind": &*resource.plural, "uid": object.uid()});
        if !resource.group.is_empty() {
            details["group"] = (&*resource.group).into();
        }
        json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Success",
            "details": details})
    }
}

/// A pod that is gone, as clients see it last: its time is over.
fn over(pod: &Object) -> Result<Arc<Object>, skiff_proto::Status> {
    let mut pod: Value = pod.parse().map_err(skiff_proto::Status::internal)?;
    let metadata = &mut pod["metadata"];
    if metadata["deletionTimestamp"].is_null() {
        metadata["deletionTimestamp"] = json!(Timestamp::seconds(SystemTime::now()));
        // The beginning of a deletion counts as a change.
        if let Some(generation) = metadata["generation"].as_i64() {
            metadata["generation"] = json!(generation + 1);
        }
    }
    metadata["deletionGracePeriodSeconds"] = json!(0);
    let pod = Object::from_json(Bytes::from(pod.to_string()));
    pod.map(Arc::new).map_err(skiff_proto::Status::internal)
}
