//! Requests that connect to a pod, a Service or a node. Admission sees them as CONNECT, with their
//! options as the object.

use bytes::Bytes;
use http::{HeaderValue, Response};
use serde_json::{Value, json};
use skiff_client::{AttachOptions, ExecOptions, Result, Target};
use skiff_proto::node::volumes::Relay;
use skiff_proto::resource::PODS;
use skiff_proto::{FieldSelector, Status};
use tonic::body::Body;

use super::Caller;
use crate::admission::{AdmissionRequest, ObjectKind, Operation, Options};
use crate::egress::backend::Backend;

/// The client has agreed on the other options, so admission cannot change them.
const MUTABLE_OPTIONS: [&str; 2] = ["container", "command"];

impl Caller {
    pub async fn authorize_stream(&self, target: &Target) -> Result<()> {
        self.authorize("create", target, &FieldSelector::default()).await
    }

    /// Returns the options to use.
    pub(super) async fn admit_exec(
        &self,
        pod: &Target,
        options: &ExecOptions,
    ) -> Result<ExecOptions> {
        let mut object = stream_options(&options.container, options.stdin, options.tty);
        object["command"] = json!(options.command);
        let object = self.admit_stream(pod, "exec", "PodExecOptions", object).await?;
        let command =
            serde_json::from_value(object["command"].clone()).map_err(Status::internal)?;
        Ok(ExecOptions { container: container_of(&object), command, ..*options })
    }

    /// Returns the options to use.
    pub(super) async fn admit_attach(
        &self,
        pod: &Target,
        options: &AttachOptions,
    ) -> Result<AttachOptions> {
        let object = stream_options(&options.container, options.stdin, options.tty);
        let object = self.admit_stream(pod, "attach", "PodAttachOptions", object).await?;
        Ok(AttachOptions { container: container_of(&object), ..*options })
    }

    pub(super) async fn admit_port_forward(&self, pod: &Target, ports: &[u16]) -> Result<()> {
        let object = if ports.is_empty() { json!({}) } else { json!({"ports": ports}) };
        self.admit_stream(pod, "portforward", "PodPortForwardOptions", object).await.map(drop)
    }

    /// Checks a port-forward before the connection is upgraded, when its ports are not known yet.
    pub async fn check_port_forward(&self, pod: &Target) -> Result<()> {
        self.admit_port_forward(pod, &[]).await?;
        self.registry.egress.scheduled_pod(&pod.namespace, &pod.name).await.map(drop)
    }

    /// Connects to the pod or Service whose `proxy` subresource `target` names.
    pub async fn backend(&self, verb: &str, target: &Target, path: &str) -> Result<Backend> {
        self.authorize(verb, target, &FieldSelector::default()).await?;
        let kind = if target.resource == PODS { "PodProxyOptions" } else { "ServiceProxyOptions" };
        self.admit_connect(target, kind, json!({"path": path})).await?;
        self.registry.egress.backend(target).await
    }

    /// Gets a page, such as `/stats/summary`, through the `proxy` subresource of a node.
    pub async fn node_page(&self, target: &Target, page: &str) -> Result<Response<Body>> {
        self.authorize("get", target, &FieldSelector::default()).await?;
        let path = page.split_once('?').map_or(page, |(path, _)| path);
        self.admit_connect(target, "NodeProxyOptions", json!({"path": path})).await?;
        self.registry.egress.node_page(target, page).await
    }

    /// Sends an image archive to a node, and returns the kubelet's list of imported images. With the
    /// query `action=`, the kubelet lists or removes images instead.
    pub async fn import_images(
        &self,
        target: &Target,
        query: &str,
        length: Option<HeaderValue>,
        archive: Body,
    ) -> Result<Bytes> {
        self.authorize("create", target, &FieldSelector::default()).await?;
        let images = self.registry.egress.import_images(target, query, length, archive).await?;
        let (node, user) = (&target.name, &self.user.name);
        match query.strip_prefix("action=") {
            None => tracing::info!(node, user, "imported an image archive"),
            Some("remove") => tracing::info!(node, user, "removed images"),
            Some(_) => {}
        }
        Ok(images)
    }

    /// Passes a request of `skiff backup` or `skiff volume` to a node. With the query `from=NODE/PV&QUERY`,
    /// the request's body is the archive of that volume, which then does not pass through the client.
    pub async fn node_volumes(
        &self,
        target: &Target,
        query: &str,
        body: Body,
    ) -> Result<Response<Body>> {
        self.authorize("create", target, &FieldSelector::default()).await?;
        let egress = &self.registry.egress;
        let relay = Relay::parse(query).map_err(|error| Status::bad_request(error.to_string()))?;
        let Some(relay) = relay else {
            return egress.node_volumes(&target.name, query, body).await;
        };
        let source = Target { name: relay.source_node.to_owned(), ..target.clone() };
        self.authorize("create", &source, &FieldSelector::default()).await?;
        egress.relay_volume(relay, &target.name).await
    }

    async fn admit_stream(
        &self,
        pod: &Target,
        subresource: &str,
        kind: &'static str,
        options: Value,
    ) -> Result<Value> {
        let target = pod.clone().subresource(subresource);
        self.authorize_object("create", &target).await?;
        // The connection goes to the pod of this name, so no other resource may be authorized.
        if !target.resource.is_named(&PODS.group, &PODS.plural) {
            return Err(Status::not_served());
        }
        self.admit_connect(&Target { resource: PODS, ..target }, kind, options).await
    }

    async fn admit_connect(
        &self,
        target: &Target,
        kind: &'static str,
        mut options: Value,
    ) -> Result<Value> {
        options["apiVersion"] = "v1".into();
        options["kind"] = kind.into();
        let context = self.context();
        let request = AdmissionRequest {
            context: &context,
            operation: Operation::Connect,
            resource: &target.resource,
            subresource: &target.subresource,
            namespace: &target.namespace,
            name: &target.name,
            kind: ObjectKind::ConnectOptions(kind),
            old: None,
            parent: None,
            options: Options::None,
        };
        let chain = &self.registry.admission.chain;
        let mut mutated = options.clone();
        chain.mutate(&request, &mut mutated).await?;
        if !fixed_options(&mutated).eq(fixed_options(&options)) {
            return Err(Status::internal(format!(
                "mutating admission changed {kind}, but only the container and the command can be changed"
            )));
        }
        chain.validate(&request, &mutated).await?;
        Ok(mutated)
    }
}

fn fixed_options(options: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let fields = options.as_object().into_iter().flatten();
    fields.filter(|(key, _)| !MUTABLE_OPTIONS.contains(&key.as_str()))
}

/// Empty and false fields are left out, as in Kubernetes.
fn stream_options(container: &str, stdin: bool, tty: bool) -> Value {
    let flags = [("stdin", stdin), ("stdout", true), ("stderr", !tty), ("tty", tty)];
    let mut options: Value = flags.into_iter().filter(|(_, set)| *set).collect();
    if !container.is_empty() {
        options["container"] = container.into();
    }
    options
}

fn container_of(options: &Value) -> String {
    options["container"].as_str().unwrap_or_default().to_owned()
}
