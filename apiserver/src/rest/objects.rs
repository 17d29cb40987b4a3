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
use skiff_kinds::protobuf::write::{self as protobuf, Document};
use skiff_kinds::{KindRef, measured, reviews};
use skiff_proto::resource::{JOBS, PODS, SERVICE_ACCOUNTS};
use skiff_proto::status::reason;
use skiff_proto::{FieldValidation, Object, Timestamp};
use tonic::body::Body;

use super::accept;
use super::query::Query;
use super::reply::{Pieces, Reply};
use super::stream::{logs, switch, upgrade};
use super::view::{Include, View};
use super::{
    Answer, Asked, body, first_document, lists, method_not_allowed, options, reply, watch,
};
use crate::context::RequestContext;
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
    context: Arc<RequestContext>,
    target: Target,
    query: Query,
    headers: HeaderMap,
}

pub async fn answer(asked: Asked, verb: Verb, target: Target, query: Query) -> Answer {
    let context = asked.context();
    let api = asked.core.request_api(context.clone(), asked.request.extensions().get());
    let Asked { core, mut request, .. } = asked;
    let headers = std::mem::take(request.headers_mut());
    let call = Call { core, api, context, target, query, headers };
    let answer = call.run(verb, request).await;
    answer.or_else(|status| Ok(reply::negotiated_failure(&status, call.header(header::ACCEPT))))
}

impl Call {
    async fn run(&self, verb: Verb, request: Request<Incoming>) -> Answer {
        let reads = matches!(verb, Verb::Get | Verb::List);
        if measured::find(&self.target.resource).is_some() && !reads {
            return Err(method_not_allowed());
        }
        if self.target.resource == reviews::BINDING.resource && !self.target.name.is_empty() {
            return Err(super::not_found());
        }
        if verb != Verb::Post && self.is_create_only() {
            return Err(method_not_allowed());
        }
        if verb == Verb::Watch {
            return self.watch(request).await;
        }
        if verb == Verb::Get && self.is_log() {
            return self.logs(request).await;
        }
        // A write must not take effect and then fail for the format of its response.
        if !reads && self.core.kind(&self.target.resource).is_ok() {
            self.view()?;
        }
        let timeout = options::timeout(&self.query)?;
        let answer = self.dispatch(verb, request.into_body());
        let Some(timeout) = timeout else { return answer.await };
        tokio::time::timeout(timeout, answer).await.unwrap_or_else(|_| {
            let why = "Timeout: request did not complete within the allotted timeout";
            Err(skiff_proto::Status::new(reason::TIMEOUT, why))
        })
    }

    async fn dispatch(&self, verb: Verb, body: Incoming) -> Answer {
        let named = !self.target.name.is_empty();
        match verb {
            Verb::Get => self.get().await,
            Verb::List => self.list().await,
            Verb::Post if !named || !self.target.subresource.is_empty() => self.create(body).await,
            Verb::Put if named => self.update(body).await,
            Verb::Patch | Verb::Apply if named => self.patch(body).await,
            Verb::Delete => self.delete(body).await,
            Verb::DeleteCollection => self.delete_collection(body).await,
            _ => Err(method_not_allowed()),
        }
    }

    fn header(&self, name: HeaderName) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    fn is_create_only(&self) -> bool {
        let Target { resource, subresource, .. } = &self.target;
        match subresource.as_str() {
            "binding" | "eviction" => *resource == PODS,
            "token" => *resource == SERVICE_ACCOUNTS,
            _ => *resource == reviews::BINDING.resource,
        }
    }

    fn is_log(&self) -> bool {
        self.target.subresource == "log" && self.target.resource == PODS
    }

    /// How the client wants to see the objects.
    fn view(&self) -> Result<View, skiff_proto::Status> {
        let kind = self.core.read_kind(&self.target.resource)?;
        let scale = self.target.subresource == "scale";
        let typed = scale || protobuf::is_known(&kind.resource().api_version(), kind.name());
        let (format, shape, meta_version) = accept::negotiate(self.header(header::ACCEPT), typed)?;
        let include = match self.query.text("includeObject") {
            "None" => Include::Nothing,
            "Object" => Include::Object,
            other if shape == accept::Shape::Table && !matches!(other, "" | "Metadata") => {
                return Err(skiff_proto::Status::bad_request(format!(
                    "Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: must be 'Metadata', 'Object', 'None', or empty"
                )));
            }
            _ => Include::Metadata,
        };
        Ok(View { kind, format, shape, meta_version, include, now: SystemTime::now() })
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
        if self.query.flag("export") {
            let why = "the export parameter is not supported: Kubernetes removed it in 1.21";
            return Err(skiff_proto::Status::bad_request(why));
        }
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
        let mut options = options::list(&self.query)?;
        // kube-apiserver's cache, which has everything but Events, ignores the limit of such a list.
        // Clients rely on getting a single page.
        if options.resource_version == "0" && self.target.resource.plural != "events" {
            options.limit = 0;
        }
        let list = self.api.list(&self.target, &options).await?;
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
    fn write_options(&self, kind: &str) -> Result<WriteOptions, skiff_proto::Status> {
        let mut options = options::write(kind, &self.query)?;
        if options.field_manager.is_empty() {
            options.field_manager = options::manager_of(self.header(header::USER_AGENT));
        }
        Ok(options)
    }

    async fn create(&self, body: Incoming) -> Answer {
        let options = self.write_options("CreateOptions")?;
        let subresource = self.target.subresource.as_str();
        // Upstream answers these with a Status, not with the pod.
        let returns_status = matches!(subresource, "binding" | "eviction")
            || self.target.resource == reviews::BINDING.resource;
        let is_review = matches!(subresource, "token" | "trace")
            || reviews::find(&self.target.resource).is_some();
        if returns_status || is_review {
            accept::check_without_table(self.header(header::ACCEPT))?;
        }
        let json = self.json(body).await?;
        let written = self.api.create(&self.target, json, &options).await?;
        if returns_status {
            return self.success(StatusCode::CREATED, json!({"code": 201}), written.warnings);
        }
        if is_review {
            let (index, json) = (&written.object.index, &written.object.json.bytes());
            let review = Document { api_version: &index.api_version, kind: &index.kind, json };
            let accept = self.header(header::ACCEPT);
            return reply::document(StatusCode::CREATED, accept, review, written.warnings);
        }
        self.written(written)
    }

    async fn update(&self, body: Incoming) -> Answer {
        let options = self.write_options("UpdateOptions")?;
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
        let options = self.write_options("PatchOptions")?;
        let body = body::read(body).await?;
        let patch = match kind.as_str() {
            "application/json-patch+json" => Patch::Json(body),
            "application/merge-patch+json" => Patch::Merge(body),
            _ => Patch::Strategic(body),
        };
        self.written(self.api.patch(&self.target, patch, &options).await?)
    }

    async fn apply(&self, body: Incoming) -> Answer {
        let options = options::write("PatchOptions", &self.query)?;
        let body = first_document::keep(body::read(body).await?, &self.context);
        let body::Converted { json, duplicates } =
            body::from_yaml(body, &self.context.user).await?;
        if let Some(error) = self.report_duplicates(duplicates) {
            let why = format!("error strict decoding YAML: error converting YAML to JSON: {error}");
            return Err(skiff_proto::Status::bad_request(why));
        }
        let patch = Patch::Apply { json, force: self.query.flag("force") };
        self.written(self.api.patch(&self.target, patch, &options).await?)
    }

    async fn delete(&self, body: Incoming) -> Answer {
        let body = self.json(body).await?;
        let options = options::delete(&self.query, &body)?;
        let kind = self.core.kind(&self.target.resource)?;
        match self.api.delete(&self.target, &options).await? {
            Deleted::Gone(object) if !kind.is_shown_when_deleted() => {
                self.success(StatusCode::OK, self.gone(&object), self.deprecation())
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
                let is_accepted = options::declines_orphans(&self.query, &body);
                let code = if is_accepted { StatusCode::ACCEPTED } else { StatusCode::OK };
                self.reply(code, warnings, |view| view.one(&object))
            }
        }
    }

    async fn delete_collection(&self, body: Incoming) -> Answer {
        let list = options::list(&self.query)?;
        let options = options::delete(&self.query, &self.json(body).await?)?;
        let items = self.api.delete_collection(&self.target, &list, &options).await?;
        let mut warnings = self.deprecation();
        if self.target.resource == JOBS && options.propagation == Propagation::Default {
            warnings.extend(items.first().map(|_| PODS_STAY.to_owned()));
        }
        self.reply_list(List { items, ..List::default() }, warnings).await
    }

    /// Warns about the duplicate keys of a YAML body, or returns the error of strict validation.
    fn report_duplicates(&self, duplicates: Vec<String>) -> Option<String> {
        match self.query.text("fieldValidation") {
            "Strict" if !duplicates.is_empty() => {
                return Some(format!("yaml: unmarshal errors:\n  {}", duplicates.join("\n  ")));
            }
            "Ignore" => {}
            _ => self.context.warn_all(duplicates),
        }
        None
    }

    /// The unknown fields of an object, so that one error can name them with its duplicate keys.
    fn unknown_fields(&self, json: &[u8]) -> Vec<String> {
        let kind = self.core.kind(&self.target.resource);
        let decoded = kind.and_then(|kind| kind.decode(json, FieldValidation::Warn));
        decoded.map(|(_, unknown)| unknown).unwrap_or_default()
    }

    async fn json(&self, body: Incoming) -> Result<Bytes, skiff_proto::Status> {
        let kind = self.header(header::CONTENT_TYPE);
        let mut body = body::read(body).await?;
        if body::media_type(kind) == "application/yaml" {
            body = first_document::keep(body, &self.context);
        }
        // A delete need not say anything.
        if body.is_empty() {
            return Ok(body);
        }
        let resource = &self.target.resource;
        let is_served = || self.core.kind(resource).is_ok() || reviews::find(resource).is_some();
        let converted = body::to_json(kind, body, &self.context.user).await;
        let body::Converted { json, duplicates } = converted
            .map_err(|unreadable| if is_served() { unreadable } else { super::not_found() })?;
        let Some(error) = self.report_duplicates(duplicates) else { return Ok(json) };
        let problems = [vec![error], self.unknown_fields(&json)].concat().join(", ");
        Err(skiff_proto::Status::bad_request(format!("strict decoding error: {problems}")))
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
        json!({"details": details})
    }

    /// A successful Status with the fields of `status`.
    fn success(&self, code: StatusCode, mut status: Value, warnings: Vec<String>) -> Answer {
        for (key, value) in [("apiVersion", "v1"), ("kind", "Status"), ("status", "Success")] {
            status[key] = value.into();
        }
        let json = status.to_string();
        let status = Document { api_version: "v1", kind: "Status", json: json.as_bytes() };
        reply::document(code, self.header(header::ACCEPT), status, warnings)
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
