//! The API as one user sees it: authorizes each call and routes it to a verb of the registry.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use serde_json::Value;
use skiff_client::{
    Api, AttachOptions, ByteStream, DeleteOptions, Deleted, ExecInputStream, ExecOptions,
    ExecOutputStream, List, ListOptions, LogOptions, Patch, PortInputStream, ResourceInfo, Result,
    SharedImage, Target, VersionInfo, WatchOptions, WatchStream, WriteOptions, Written,
};
use skiff_kinds::{KindRef, measured, reviews};
use skiff_proto::resource::{NAMESPACES, NETWORK_POLICIES, NODES, PODS, SERVICE_ACCOUNTS};
use skiff_proto::selector::FieldTerm;
use skiff_proto::status::reason;
use skiff_proto::{FieldSelector, Object, Status};

use super::field_managers::{self, Ownership};
use super::options::{check_apply, check_list, check_watch, check_write};
use super::request::WriteRequest;
use super::{Registry, apply, discovery, records};
use crate::authn::User;
use crate::authn::impersonation::account_user;
use crate::authz::node::ingress::IngressRead;
use crate::authz::{Attributes, Request};
use crate::context::RequestContext;
use crate::meta;
use crate::storage::ObjectRef;
use crate::storage::fence::{Fence, ServerTerms};

/// Deletes of one collection that run at once, so that they share disk syncs.
const PARALLEL_DELETES: usize = 128;
/// Attempts of an apply while others create and delete the object.
const MAX_APPLY_ATTEMPTS: usize = 16;

#[derive(Clone)]
pub struct Caller {
    pub(super) registry: Arc<Registry>,
    pub(super) user: Arc<User>,
    /// `None` in this process, where each call gets a context of its own.
    context: Option<Arc<RequestContext>>,
    /// Of a component in this process that acts only while the server leads.
    terms: Option<ServerTerms>,
}

impl Caller {
    pub fn of_request(registry: Arc<Registry>, context: Arc<RequestContext>) -> Self {
        Self { registry, user: context.user.clone(), context: Some(context), terms: None }
    }

    pub fn in_process(
        registry: Arc<Registry>,
        user: Arc<User>,
        terms: Option<ServerTerms>,
    ) -> Self {
        Self { registry, user, context: None, terms }
    }

    pub(super) fn context(&self) -> Arc<RequestContext> {
        let new = || self.fenced(Arc::new(RequestContext::new(self.user.clone())));
        self.context.clone().unwrap_or_else(new)
    }

    /// Ties a new context to the current term, if this caller is a leader.
    pub(super) fn fenced(&self, context: Arc<RequestContext>) -> Arc<RequestContext> {
        if let Some(terms) = &self.terms {
            context.set_fence(Fence::Server(terms.borrow().clone()));
        }
        context
    }

    /// Reports the unreadable objects that a list lacks. The list fails if its reader would take
    /// them for deleted: a list of one name, a node's pods, and the NetworkPolicies to enforce.
    fn check_complete(
        &self,
        kind: &KindRef,
        target: &Target,
        fields: &FieldSelector,
    ) -> Result<()> {
        let selected = |path: &str| {
            let term = fields.terms.iter().find(|term| term.path == path && !term.negated);
            term.map(|term| &*term.value).filter(|value| !value.is_empty())
        };
        let name =
            Some(&*target.name).filter(|name| !name.is_empty()).or(selected("metadata.name"));
        let Some(message) = self.registry.storage.unlisted(kind, scope(kind, target), name) else {
            return Ok(());
        };
        let enforces_policies =
            self.user.node().is_some() || self.user.name == "system:network-policy";
        if name.is_some()
            || kind.is(&PODS) && selected("spec.nodeName").is_some()
            || kind.is(&NETWORK_POLICIES) && enforces_policies
        {
            return Err(Status::internal(message));
        }
        // A node may see only some of the names.
        if let Some(context) = self.context.as_ref().filter(|_| self.user.node().is_none()) {
            context.warn(message);
        }
        Ok(())
    }

    /// Authorizes a request whose objects are narrowed by `fields`.
    pub(super) async fn authorize(
        &self,
        verb: &str,
        target: &Target,
        fields: &FieldSelector,
    ) -> Result<()> {
        self.authorize_attributes(self.attributes(verb, target, fields)).await
    }

    /// See `Gate::ingress_filter`.
    fn filter(&self, verb: &str, target: &Target, fields: &FieldSelector) -> Option<IngressRead> {
        self.user.node()?;
        let request = Request::Resource(self.attributes(verb, target, fields));
        self.registry.gate.ingress_filter(&self.user, &request)
    }

    fn attributes<'a>(
        &self,
        verb: &'a str,
        target: &'a Target,
        fields: &'a FieldSelector,
    ) -> Attributes<'a> {
        let named = fields.terms.iter().find(|t| t.path == "metadata.name" && !t.negated);
        Attributes {
            subresource: &target.subresource,
            namespace: self.namespace_of_permission(target),
            // A collection of one is authorized as that object.
            name: named.filter(|_| target.name.is_empty()).map_or(&*target.name, |t| &*t.value),
            fields: &fields.terms,
            ..Attributes::of(verb, &target.resource)
        }
    }

    /// Authorizes a request for an aggregated API, whose scope this server does not know.
    pub async fn authorize_aggregated(&self, verb: &str, target: &Target) -> Result<()> {
        let attributes = Attributes {
            subresource: &target.subresource,
            namespace: &target.namespace,
            name: &target.name,
            ..Attributes::of(verb, &target.resource)
        };
        self.authorize_attributes(attributes).await
    }

    async fn authorize_attributes(&self, attributes: Attributes<'_>) -> Result<()> {
        let request = Request::Resource(attributes);
        self.registry.gate.authorize(&self.user, &request, self.context.as_deref()).await
    }

    /// Authorizes a verb on a collection and returns the kind. A subresource is rejected: it would
    /// be authorized as the subresource, but act on whole objects.
    async fn authorize_collection(
        &self,
        verb: &str,
        target: &Target,
        fields: &FieldSelector,
    ) -> Result<KindRef> {
        self.authorize(verb, target, fields).await?;
        let kind = self.registry.storage.kind(&target.resource)?;
        reject_subresource(target, kind.serves(&target.subresource)).map(|()| kind)
    }

    /// Where the user must be allowed to do it. What a client says of the namespace of a thing that
    /// has none must not count: whoever may do everything in one namespace could do it anywhere.
    fn namespace_of_permission<'a>(&self, target: &'a Target) -> &'a str {
        if target.resource == NAMESPACES {
            // As upstream: who has a role in a namespace may have one for the namespace itself.
            return &target.name;
        }
        let namespaced = match reviews::find(&target.resource) {
            Some(review) => review.namespaced,
            None => self
                .registry
                .storage
                .read_kind(&target.resource)
                .is_ok_and(|kind| kind.namespaced()),
        };
        if namespaced { &target.namespace } else { "" }
    }

    /// Authorizes a verb on one named object and returns the kind.
    pub(super) async fn authorize_object(&self, verb: &str, target: &Target) -> Result<KindRef> {
        self.authorize(verb, target, &FieldSelector::default()).await?;
        let kind = self.registry.storage.kind(&target.resource)?;
        if target.name.is_empty() {
            return Err(Status::bad_request("a name is required"));
        }
        if kind.namespaced() && target.namespace.is_empty() {
            return Err(Status::bad_request("a namespace is required"));
        }
        Ok(kind)
    }

    /// A server-side apply. Creating the object also needs the permission to create.
    async fn apply(
        &self,
        request: WriteRequest<'_>,
        target: &Target,
        json: &[u8],
        force: bool,
    ) -> Result<Written> {
        let (registry, context) = (&self.registry, request.context);
        let config = apply::read(json, request.options.field_validation)?;
        if is_scale(request) {
            return Ok(written(
                context,
                registry.apply_scale(request, &config, force).await?,
                false,
            ));
        }
        self.check_updatable(request)?;
        for _ in 0..MAX_APPLY_ATTEMPTS {
            match registry.apply(request, &config, force).await {
                Err(status) if is_absent(&status, request) => {}
                applied => return Ok(written(context, applied?, false)),
            }
            self.authorize("create", target, &FieldSelector::default()).await?;
            match registry.create_by_apply(request, &config).await {
                Err(status) if status.is_already_exists() => {}
                created => return Ok(written(context, created?, true)),
            }
        }
        Err(Status::modified(request.target.kind.resource(), &target.name))
    }

    fn check_updatable(&self, request: WriteRequest<'_>) -> Result<()> {
        let is_updatable = self.registry.is_updatable(request.target.kind, request.subresource);
        if is_updatable { Ok(()) } else { Err(Status::not_served()) }
    }
}

fn write_request<'a>(
    context: &'a RequestContext,
    kind: &'a KindRef,
    target: &'a Target,
    options: &'a WriteOptions,
) -> WriteRequest<'a> {
    let ownership = Ownership::Changes(field_managers::name(options, &context.user));
    let subresource = &target.subresource;
    WriteRequest { context, target: object_ref(kind, target), subresource, options, ownership }
}

fn written(context: &RequestContext, object: Arc<Object>, created: bool) -> Written {
    Written { object, warnings: context.take_warnings(), created }
}

fn is_scale(request: WriteRequest<'_>) -> bool {
    request.subresource == "scale" && request.target.kind.serves("scale")
}

/// True if an update failed because its object does not exist. Admission can also return
/// `NotFound`, for another object.
fn is_absent(status: &Status, request: WriteRequest<'_>) -> bool {
    request.subresource.is_empty() && *status == request.target.not_found()
}

/// Whether an update may make this object. Not if somebody has read it before: then it is gone, and
/// stays so. Upstream makes it anew, and so brings back what another client has just deleted.
fn is_new(json: &[u8], name: &str) -> bool {
    let object: Value = serde_json::from_slice(json).unwrap_or_default();
    meta::text(&object, "resourceVersion").is_empty() && meta::text(&object, "name") == name
}

/// `served`: the subresource is there, for other verbs.
pub(super) fn reject_subresource(target: &Target, served: bool) -> Result<()> {
    match target.subresource.as_str() {
        "" => Ok(()),
        _ if served => Err(not_allowed()),
        _ => Err(Status::not_served()),
    }
}

pub(super) fn object_ref<'a>(kind: &'a KindRef, target: &'a Target) -> ObjectRef<'a> {
    ObjectRef { kind, namespace: scope(kind, target), name: &target.name }
}

/// The namespace of a request, which cluster-scoped kinds do not have.
pub(super) fn scope<'a>(kind: &KindRef, target: &'a Target) -> &'a str {
    if kind.namespaced() { &target.namespace } else { "" }
}

/// A collection's selection; a name in the target narrows it.
pub(super) fn with_name(fields: &FieldSelector, name: &str) -> FieldSelector {
    let mut fields = fields.clone();
    if !name.is_empty() {
        fields.terms.push(FieldTerm {
            path: "metadata.name".into(),
            value: name.into(),
            negated: false,
        });
    }
    fields
}

#[async_trait]
impl Api for Caller {
    fn as_service_account(&self, namespace: &str, name: &str) -> Option<Arc<dyn Api>> {
        let groups = ["system:serviceaccounts", &format!("system:serviceaccounts:{namespace}")];
        let user = User::new(&account_user(namespace, name), &groups);
        // Only components of this process are trusted to choose their identity.
        self.context.is_none().then(|| self.registry.in_process(user, self.terms.clone()))
    }

    async fn version(&self) -> Result<VersionInfo> {
        Ok(self.registry.config.version.clone())
    }

    async fn discover(&self) -> Result<Vec<ResourceInfo>> {
        Ok(discovery::resources(&self.registry.storage.catalog()))
    }

    async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        if let Some(kind) = measured::find(&target.resource) {
            return self.measured_one(kind, target).await;
        }
        if let Some(extension) = self.registry.egress.extension(&target.resource).await? {
            self.authorize_aggregated("get", target).await?;
            return self.registry.egress.get_aggregated(&extension, &self.user, target).await;
        }
        if target.subresource == "denials" && target.resource == SERVICE_ACCOUNTS {
            // Like a status, it is readable with the account.
            self.authorize_object("get", &target.clone().subresource("")).await?;
            let Target { namespace, name, .. } = target;
            let account = self.registry.storage.lookup(&SERVICE_ACCOUNTS, namespace, name).await?;
            let uid = account.as_ref().map_or("", |entry| entry.object.uid());
            let gate = &self.registry.gate;
            let denials = gate.denials.of(&gate.authorizers, namespace, name, uid);
            return super::tokens::answer(&denials);
        }
        // Boxed to keep the future of every other get small.
        match &*target.subresource {
            "history" => return Box::pin(self.history(target)).await,
            "lastlog" if target.resource == PODS => return Box::pin(self.last_log(target)).await,
            skiff_proto::copies::SUBRESOURCE if target.resource == NAMESPACES => {
                return Box::pin(self.copies(target)).await;
            }
            other if target.resource == NAMESPACES && records::SUBRESOURCES.contains(&other) => {
                return Box::pin(self.records(target)).await;
            }
            _ => {}
        }
        let kind = self.authorize_object("get", target).await?;
        let (object, served) = (object_ref(&kind, target), kind.serves(&target.subresource));
        match target.subresource.as_str() {
            "" => {}
            "status" | "ephemeralcontainers" | "resize" | "approval" if served => {}
            "scale" if served => return self.registry.get_scale(object).await,
            _ => reject_subresource(target, served)?,
        }
        let object = self.registry.storage.read(object).await?.object.clone();
        if let Some(filter) = self.filter("get", target, &FieldSelector::default()) {
            filter.filter_object(&object).await?;
        }
        Ok(object)
    }

    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List> {
        if let Some(kind) = measured::find(&target.resource) {
            return self.measured(kind, target, options).await;
        }
        if let Some(extension) = self.registry.egress.extension(&target.resource).await? {
            let verb = if target.name.is_empty() { "list" } else { "get" };
            self.authorize_aggregated(verb, target).await?;
            return self
                .registry
                .egress
                .list_aggregated(&extension, &self.user, target, options)
                .await;
        }
        let kind = self.authorize_collection("list", target, &options.fields).await?;
        check_list(options)?;
        let list = if target.name.is_empty() {
            self.registry.storage.list(&kind, scope(&kind, target), options).await?
        } else {
            let fields = with_name(&options.fields, &target.name);
            let options = ListOptions { fields, ..options.clone() };
            self.registry.storage.list(&kind, scope(&kind, target), &options).await?
        };
        self.check_complete(&kind, target, &options.fields)?;
        match self.filter("list", target, &options.fields) {
            Some(filter) => filter.filter_list(list).await,
            None => Ok(list),
        }
    }

    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream> {
        let kind = self.authorize_collection("watch", target, &options.fields).await?;
        check_watch(options)?;
        let fields = with_name(&options.fields, &target.name);
        let options = WatchOptions { fields, ..options.clone() };
        let mut events = self.registry.storage.watch(&kind, scope(&kind, target), &options).await?;
        if options.send_initial_events == Some(true) {
            self.check_complete(&kind, target, &options.fields)?;
        }
        if let Some(filter) = self.filter("watch", target, &options.fields) {
            events = filter.filter_watch(events);
        }
        Ok(match options.timeout {
            Some(timeout) => events.take_until(tokio::time::sleep(timeout)).boxed(),
            None => events,
        })
    }

    async fn create(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        check_write(options)?;
        let (registry, context) = (&self.registry, &*self.context());
        // The body names the new object, so a name in the target must not be what a role allows.
        let collection = || Target::all(&target.resource, &target.namespace);
        let everything = FieldSelector::default();
        if let Some(review) = reviews::find(&target.resource) {
            self.authorize("create", &collection(), &everything).await?;
            reject_subresource(target, false)?;
            let review = registry.review(context, review, &target.namespace, &json, options);
            return Ok(written(context, review.await?, true));
        }
        let kind = match (target.subresource.is_empty(), target.name.is_empty()) {
            (true, true) => self.authorize_collection("create", target, &everything).await?,
            (true, false) => {
                self.authorize_collection("create", &collection(), &everything).await?
            }
            (false, _) => self.authorize_object("create", target).await?,
        };
        // An object whose creator names no field manager gets no managedFields.
        let ownership = Ownership::Changes(&options.field_manager);
        let request = WriteRequest { ownership, ..write_request(context, &kind, target, options) };
        let object = match request.subresource {
            "" => registry.create(request, &json).await,
            "binding" if kind.is(&PODS) => registry.bind(request, &json).await,
            "eviction" if kind.is(&PODS) => registry.evict(request, &json).await,
            "token" if kind.is(&SERVICE_ACCOUNTS) => registry.create_token(request, &json).await,
            "trace" if kind.is(&NODES) => return registry.egress.trace(request.target, json).await,
            "csi" if kind.is(&NODES) && options.dry_run => {
                Err(Status::bad_request("dry run is not supported for CSI driver calls"))
            }
            "csi" if kind.is(&NODES) => {
                Box::pin(registry.storage.check_fence(context.fence())).await?;
                return registry.egress.csi(request.target, json).await;
            }
            other if kind.serves(other) => Err(not_allowed()),
            _ => Err(Status::not_served()),
        };
        Ok(written(context, object?, true))
    }

    async fn update(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let kind = self.authorize_object("update", target).await?;
        check_write(options)?;
        let (registry, context) = (&self.registry, &*self.context());
        let request = write_request(context, &kind, target, options);
        if is_scale(request) {
            return Ok(written(context, registry.update_scale(request, &json).await?, false));
        }
        self.check_updatable(request)?;
        match registry.update(request, &json).await {
            Err(status)
                if is_absent(&status, request)
                    && kind.is_created_by_update()
                    && is_new(&json, &target.name) =>
            {
                self.authorize("create", target, &FieldSelector::default()).await?;
                Ok(written(context, registry.create(request, &json).await?, true))
            }
            updated => Ok(written(context, updated?, false)),
        }
    }

    async fn patch(
        &self,
        target: &Target,
        patch: Patch,
        options: &WriteOptions,
    ) -> Result<Written> {
        let kind = self.authorize_object("patch", target).await?;
        let (registry, context) = (&self.registry, &*self.context());
        let request = write_request(context, &kind, target, options);
        if let Patch::Apply { json, force } = &patch {
            check_apply(options)?;
            let request = WriteRequest { ownership: Ownership::Applied, ..request };
            return self.apply(request, target, json, *force).await;
        }
        check_write(options)?;
        if is_scale(request) {
            return Ok(written(context, registry.patch_scale(request, &patch).await?, false));
        }
        self.check_updatable(request)?;
        Ok(written(context, registry.patch(request, &patch).await?, false))
    }

    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted> {
        let kind = self.authorize_object("delete", target).await?;
        reject_subresource(target, kind.serves(&target.subresource))?;
        self.registry.delete(&self.context(), object_ref(&kind, target), None, options).await
    }

    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>> {
        let kind = &self.authorize_collection("deletecollection", target, &list.fields).await?;
        let of_all_namespaces = kind.namespaced() && target.namespace.is_empty();
        if !kind.verbs().contains(&"deletecollection") || of_all_namespaces {
            return Err(not_allowed());
        }
        check_list(list)?;
        let context = self.context();
        let listed = self.registry.storage.list(kind, scope(kind, target), list).await?.items;
        let deletes = listed.into_iter().map(|found| {
            let (registry, context) = (self.registry.clone(), context.clone());
            let (kind, options) = (kind.clone(), options.clone());
            // A task for each, so that all processors take part.
            let deleting = skiff_kit::spawn(async move {
                let (namespace, name) = (found.namespace(), found.name());
                let object = ObjectRef { kind: &kind, namespace, name };
                match registry.delete(&context, object, Some(found.uid()), &options).await {
                    Ok(Deleted::Gone(object) | Deleted::Terminating(object)) => Ok(Some(object)),
                    // Somebody else was faster, which is what was asked for.
                    Err(status) if status.is_not_found() => Ok(None),
                    Err(status) => Err(status),
                }
            });
            async { deleting.await.map_err(Status::internal)? }
        });
        let deleted: Vec<Option<Arc<Object>>> =
            futures_util::stream::iter(deletes).buffered(PARALLEL_DELETES).try_collect().await?;
        if list.labels.is_empty() && list.fields.terms.is_empty() && list.limit == 0 {
            self.registry
                .delete_all_unreadable(kind, scope(kind, target), options, context.fence())
                .await?;
        }
        Ok(deleted.into_iter().flatten().collect())
    }

    async fn shared_image(&self, node: &str, image: &str) -> Result<SharedImage> {
        let target = Target::one(&NODES, "", node).subresource("images");
        self.authorize("get", &target, &FieldSelector::default()).await?;
        self.registry.egress.shared_image(node, image).await
    }

    async fn logs(&self, target: &Target, options: &LogOptions) -> Result<ByteStream> {
        self.authorize_object("get", &target.clone().subresource("log")).await?;
        self.registry.egress.logs(&target.namespace, &target.name, options).await
    }

    async fn exec(
        &self,
        target: &Target,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let options = self.admit_exec(target, options).await?;
        self.registry.egress.exec(&target.namespace, &target.name, &options, input).await
    }

    async fn attach(
        &self,
        target: &Target,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let options = self.admit_attach(target, options).await?;
        self.registry.egress.attach(&target.namespace, &target.name, &options, input).await
    }

    async fn port_forward(
        &self,
        target: &Target,
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream> {
        self.admit_port_forward(target, &[port]).await?;
        self.registry.egress.port_forward(&target.namespace, &target.name, &[], port, input).await
    }
}

/// It is served, but not for that.
fn not_allowed() -> Status {
    let why = "the server does not allow this method on the requested resource";
    Status::new(reason::METHOD_NOT_ALLOWED, why)
}
