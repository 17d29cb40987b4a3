//! The API with auditing. It records the objects of all requests as JSON, whatever their encoding
//! was, and describes gRPC and in-process calls as the equivalent REST request.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use skiff_client::{
    Api, AttachOptions, ByteStream, DeleteOptions, Deleted, ExecInputStream, ExecOptions,
    ExecOutputStream, List, ListOptions, LogOptions, Patch, PortInputStream, ResourceInfo, Result,
    SharedImage, Target, VersionInfo, WatchOptions, WatchStream, WriteOptions, Written,
};
use skiff_kinds::reviews;
use skiff_proto::resource::NAMESPACES;
use skiff_proto::resource::NODES;
use skiff_proto::status::Details;
use skiff_proto::{FieldSelector, Object, Selector, Status};

use super::edge::Edge;
use super::{Caller, Registry};
use crate::admission::delete_options;
use crate::audit::{Log, ObjectRef, Origin, Protocol, Record};
use crate::storage::Storage;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub struct AuditedApi {
    registry: Arc<Registry>,
    client: Client,
}

enum Client {
    /// One REST or gRPC request.
    Remote(Edge, Arc<Record>),
    /// A component of this process. Each of its calls is a request.
    InProcess(Arc<Log>, Caller),
}

/// Names and values. Empty values are left out.
type Query = Vec<(&'static str, String)>;

struct Call {
    api: Edge,
    record: Arc<Record>,
}

impl AuditedApi {
    pub fn remote(registry: Arc<Registry>, api: Edge, record: Arc<Record>) -> Self {
        Self { registry, client: Client::Remote(api, record) }
    }

    pub fn in_process(caller: Caller, log: Arc<Log>) -> Self {
        Self { registry: caller.registry.clone(), client: Client::InProcess(log, caller) }
    }

    fn begin(&self, verb: &str, target: &Target, query: Query) -> Call {
        let call = match &self.client {
            Client::Remote(api, record) => Call { api: api.clone(), record: record.clone() },
            Client::InProcess(log, caller) => {
                let origin = Origin {
                    id: uuid::Uuid::new_v4().to_string(),
                    protocol: Protocol::InProcess,
                    source_ips: Vec::new(),
                    user_agent: String::new(),
                };
                let record = Arc::new(Record::new(log.clone(), origin));
                record.set_user(&caller.user);
                let context = caller.fenced(record.context(caller.user.clone()));
                let caller = Caller::of_request(self.registry.clone(), context);
                Call { api: Edge::new(caller), record }
            }
        };
        if call.record.origin().protocol != Protocol::Rest {
            let fields = query.iter().find(|(name, _)| *name == "fieldSelector");
            let fields = fields.map_or("", |(_, value)| value.as_str());
            let object = object_ref(&self.registry.storage, verb, target, fields);
            call.record.describe(verb, uri(target, &query), Some(object));
            call.record.receive();
        }
        call
    }

    fn begin_delete(
        &self,
        verb: &str,
        target: &Target,
        options: &DeleteOptions,
        mut query: Query,
    ) -> Call {
        query.extend(dry_run(options.dry_run));
        let call = self.begin(verb, target, query);
        if let Some(body) = delete_body(options) {
            call.record.set_request_object(&body);
        }
        call
    }

    fn begin_stream(&self, verb: &str, pod: &Target, subresource: &str, query: Query) -> Call {
        self.begin(verb, &pod.clone().subresource(subresource), query)
    }

    fn list_head(&self, target: &Target, resource_version: &str) -> Value {
        let kind = self.registry.storage.read_kind(&target.resource);
        let kind = format!("{}List", kind.as_ref().map_or("", |kind| kind.name()));
        let metadata = json!({"resourceVersion": resource_version});
        json!({"apiVersion": target.resource.api_version(), "kind": kind, "metadata": metadata})
    }

    /// For the calls that are not about a resource.
    fn unaudited(&self) -> Edge {
        match &self.client {
            Client::Remote(api, _) => api.clone(),
            Client::InProcess(_, caller) => Edge::new(caller.clone()),
        }
    }
}

impl Call {
    /// The server responds to a remote request later, when it knows the outcome on the wire.
    fn finish<T>(&self, result: Result<T>, record: impl FnOnce(&Record, &T)) -> Result<T> {
        if let Ok(value) = &result {
            record(&self.record, value);
        }
        if self.record.origin().protocol == Protocol::InProcess {
            self.record.respond(result.as_ref().err(), None);
        }
        result
    }

    fn finish_write(&self, result: Result<Written>) -> Result<Written> {
        self.finish(result, |record, written| {
            record.set_response_object(if written.created { 201 } else { 200 }, &written.object);
        })
    }

    fn finish_stream<T: 'static>(
        &self,
        result: Result<BoxStream<'static, T>>,
    ) -> Result<BoxStream<'static, T>> {
        let (stream, record) = (self.finish(result, |_, _| ())?, self.record.clone());
        Ok(Box::pin(stream.inspect(move |_| {
            let _held = &record;
        })))
    }
}

#[async_trait]
impl Api for AuditedApi {
    fn as_service_account(&self, namespace: &str, name: &str) -> Option<Arc<dyn Api>> {
        self.unaudited().as_service_account(namespace, name)
    }

    async fn version(&self) -> Result<VersionInfo> {
        self.unaudited().version().await
    }

    async fn discover(&self) -> Result<Vec<ResourceInfo>> {
        self.unaudited().discover().await
    }

    async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        let call = self.begin("get", target, Query::new());
        let result = call.api.get(target).await;
        call.finish(result, |record, object| record.set_response_object(200, object))
    }

    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List> {
        let call = self.begin("list", target, selectors(&options.labels, &options.fields));
        let result = call.api.list(target, options).await;
        call.finish(result, |record, list| {
            record
                .set_response_list(&list.items, || self.list_head(target, &list.resource_version));
        })
    }

    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream> {
        let mut query = selectors(&options.labels, &options.fields);
        query.push(("watch", "true".to_owned()));
        let call = self.begin("watch", target, query);
        call.finish_stream(call.api.watch(target, options).await)
    }

    async fn create(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let call = self.begin("create", target, dry_run(options.dry_run));
        call.record.set_request_object(&json);
        let result = call.api.create(target, json, options).await;
        call.finish(result, |record, written| match target.subresource.as_str() {
            "binding" | "eviction" => record.set_response_status(&success(201, None)),
            _ => record.set_response_object(201, &written.object),
        })
    }

    async fn update(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let call = self.begin("update", target, dry_run(options.dry_run));
        call.record.set_request_object(&json);
        call.finish_write(call.api.update(target, json, options).await)
    }

    async fn patch(
        &self,
        target: &Target,
        patch: Patch,
        options: &WriteOptions,
    ) -> Result<Written> {
        let call = self.begin("patch", target, dry_run(options.dry_run));
        let (Patch::Json(json)
        | Patch::Merge(json)
        | Patch::Strategic(json)
        | Patch::Apply { json, .. }) = &patch;
        call.record.set_patch(json);
        call.finish_write(call.api.patch(target, patch, options).await)
    }

    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted> {
        let call = self.begin_delete("delete", target, options, Query::new());
        let is_shown =
            self.registry.storage.kind(&target.resource).is_ok_and(|k| k.is_shown_when_deleted());
        let result = call.api.delete(target, options).await;
        call.finish(result, |record, deleted| match deleted {
            Deleted::Gone(object) if !is_shown => {
                let details = Details {
                    name: object.name().to_owned(),
                    group: target.resource.group.to_string(),
                    kind: target.resource.plural.to_string(),
                    uid: object.uid().to_owned(),
                    ..Details::default()
                };
                record.set_response_status(&success(200, Some(details)));
            }
            Deleted::Gone(object) | Deleted::Terminating(object) => {
                record.set_response_object(200, object);
            }
        })
    }

    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>> {
        let query = selectors(&list.labels, &list.fields);
        let call = self.begin_delete("deletecollection", target, options, query);
        let result = call.api.delete_collection(target, list, options).await;
        call.finish(result, |record, items| {
            record.set_response_list(items, || self.list_head(target, ""));
        })
    }

    async fn shared_image(&self, node: &str, image: &str) -> Result<SharedImage> {
        let target = Target::one(&NODES, "", node).subresource("images");
        let call = self.begin("get", &target, vec![("image", image.to_owned())]);
        call.finish(call.api.shared_image(node, image).await, |_, _| ())
    }

    async fn logs(&self, target: &Target, options: &LogOptions) -> Result<ByteStream> {
        let query = vec![("container", options.container.clone())];
        let call = self.begin_stream("get", target, "log", query);
        call.finish_stream(call.api.logs(target, options).await)
    }

    async fn exec(
        &self,
        target: &Target,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let command = options.command.iter().map(|word| ("command", word.clone()));
        let query = command.chain([("container", options.container.clone())]).collect();
        let call = self.begin_stream("create", target, "exec", query);
        call.finish_stream(call.api.exec(target, options, input).await)
    }

    async fn attach(
        &self,
        target: &Target,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let query = vec![("container", options.container.clone())];
        let call = self.begin_stream("create", target, "attach", query);
        call.finish_stream(call.api.attach(target, options, input).await)
    }

    async fn port_forward(
        &self,
        target: &Target,
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream> {
        let query = vec![("ports", port.to_string())];
        let call = self.begin_stream("create", target, "portforward", query);
        call.finish_stream(call.api.port_forward(target, port, input).await)
    }
}

/// What a request acts on. A namespace or name that the server ignores is left out, so that a
/// client cannot choose which rule of the policy applies.
pub fn object_ref(
    storage: &Storage,
    verb: &str,
    target: &Target,
    field_selector: &str,
) -> ObjectRef {
    let Target { resource, namespace, name, subresource } = target;
    let name = match verb {
        "create" | "deletecollection" if subresource.is_empty() => String::new(),
        "list" | "watch" if name.is_empty() => {
            let terms = FieldSelector::parse(field_selector).unwrap_or_default().terms;
            let named = terms.into_iter().find(|t| t.path == "metadata.name" && !t.negated);
            named.map(|term| term.value).unwrap_or_default()
        }
        _ => name.clone(),
    };
    let is_cluster_scoped = match reviews::find(resource) {
        Some(review) => !review.namespaced,
        None => storage.read_kind(resource).is_ok_and(|kind| !kind.namespaced()),
    };
    let namespace = match is_cluster_scoped {
        true if resource.is_named(&NAMESPACES.group, &NAMESPACES.plural) => name.clone(),
        true => String::new(),
        false => namespace.clone(),
    };
    ObjectRef {
        resource: resource.plural.to_string(),
        namespace,
        name,
        api_group: resource.group.to_string(),
        api_version: resource.version.to_string(),
        subresource: subresource.split('/').next().unwrap_or_default().to_owned(),
        ..ObjectRef::default()
    }
}

fn uri(target: &Target, query: &Query) -> String {
    let Target { resource, namespace, name, subresource } = target;
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    let scope = if namespace.is_empty() { "" } else { "namespaces" };
    let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
    let mut uri = String::new();
    for part in [root, group, version, scope, namespace, plural, name, subresource] {
        if !part.is_empty() {
            uri.push('/');
            uri.extend(utf8_percent_encode(part, ESCAPED));
        }
    }
    for (index, (name, value)) in query.iter().filter(|(_, value)| !value.is_empty()).enumerate() {
        uri.extend([if index == 0 { "?" } else { "&" }, name, "="]);
        uri.extend(utf8_percent_encode(value, ESCAPED));
    }
    uri
}

fn selectors(labels: &Selector, fields: &FieldSelector) -> Query {
    vec![("fieldSelector", fields.to_string()), ("labelSelector", labels.to_string())]
}

fn dry_run(is_set: bool) -> Query {
    if is_set { vec![("dryRun", "All".to_owned())] } else { Query::new() }
}

/// `None` if no option is set.
fn delete_body(options: &DeleteOptions) -> Option<Bytes> {
    let (body, empty) = (delete_options(options), delete_options(&DeleteOptions::default()));
    (body != empty).then(|| body.to_string().into())
}

fn success(code: u16, details: Option<Details>) -> Status {
    Status { status: "Success".into(), code, details: details.map(Box::new), ..Status::default() }
}
