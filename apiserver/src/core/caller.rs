//! The API as one user has it: every call is authorized first, then goes to the core. No
//! socket and no copy lies between a component in this process and the shared objects.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use serde_json::Value;
use skiff_client::{
    Api, AttachOptions, ByteStream, DeleteOptions, Deleted, ExecInputStream, ExecOptions,
    ExecOutputStream, List, ListOptions, LogOptions, Patch, PortInputStream, PrinterColumn,
    ResourceInfo, Result, Target, VersionInfo, WatchOptions, WatchStream, WriteOptions, Written,
};
use skiff_proto::resource::{NAMESPACES, NODES, PODS, SERVICE_ACCOUNTS};
use skiff_proto::selector::FieldTerm;
use skiff_proto::status::reason;
use skiff_proto::{FieldSelector, Object, Status};

use super::field_managers::{self, Ownership};
use super::options::{check_apply, check_list, check_watch, check_write};
use super::stored::ObjectRef;
use super::update::{Edit, Part};
use super::{Core, meta, no_resource};
use crate::authn::User;
use crate::authz::{Attributes, Request};
use skiff_kinds::custom::columns::Column;
use skiff_kinds::reviews::{self, Review};
use skiff_kinds::{KindRef, measured};

/// Deletes of one collection that are under way at once: they share the waits for the disk.
const PARALLEL_DELETES: usize = 128;

/// The core in one user's hands.
#[derive(Clone)]
pub struct Caller {
    pub(super) core: Arc<Core>,
    pub(super) user: Arc<User>,
}

impl Caller {
    pub fn new(core: Arc<Core>, user: Arc<User>) -> Self {
        Self { core, user }
    }

    pub fn user(&self) -> &User {
        &self.user
    }

    /// Finds the kind and asks the authorizers.
    async fn admit(&self, verb: &str, target: &Target) -> Result<KindRef> {
        self.admit_some(verb, target, &FieldSelector::default()).await
    }

    /// The same for a verb that only objects themselves have. With a subresource it would be
    /// authorized as that, and done to the whole object.
    async fn admit_whole(
        &self,
        verb: &str,
        target: &Target,
        fields: &FieldSelector,
    ) -> Result<KindRef> {
        let kind = self.admit_some(verb, target, fields).await?;
        refuse_subresource(target, kind.serves(&target.subresource)).map(|()| kind)
    }

    /// The same for those of a collection that `fields` select.
    async fn admit_some(
        &self,
        verb: &str,
        target: &Target,
        fields: &FieldSelector,
    ) -> Result<KindRef> {
        self.allow(verb, target, fields).await?;
        self.core.kind(&target.resource)
    }

    pub(super) async fn allow(
        &self,
        verb: &str,
        target: &Target,
        fields: &FieldSelector,
    ) -> Result<()> {
        let named = fields.terms.iter().find(|t| t.path == "metadata.name" && !t.negated);
        let attributes = Attributes {
            subresource: &target.subresource,
            namespace: self.namespace_of_permission(target),
            // A collection of one is that one.
            name: named.filter(|_| target.name.is_empty()).map_or(&*target.name, |t| &*t.value),
            fields: &fields.terms,
            ..Attributes::of(verb, &target.resource)
        };
        self.core.authorize(&self.user, &Request::Resource(attributes)).await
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
            None => self.core.read_kind(&target.resource).is_ok_and(|kind| kind.namespaced()),
        };
        if namespaced { &target.namespace } else { "" }
    }

    /// The same for one object, which must be named.
    async fn admit_one(&self, verb: &str, target: &Target) -> Result<KindRef> {
        let kind = self.admit(verb, target).await?;
        if target.name.is_empty() {
            return Err(Status::bad_request("a name is required"));
        }
        if kind.namespaced() && target.namespace.is_empty() {
            return Err(Status::bad_request("a namespace is required"));
        }
        Ok(kind)
    }

    /// Whether this user may forward ports of a pod that a node has.
    pub async fn check_port_forward(&self, pod: &Target) -> Result<()> {
        self.admit_one("create", &pod.clone().subresource("portforward")).await?;
        self.core.scheduled_pod(&pod.namespace, &pod.name).await.map(drop)
    }
}

/// Whether an update may make this object. Not if somebody has read it before: then it is gone, and
/// stays so. Upstream makes it anew, and so brings back what another client has just deleted.
fn is_new(json: &[u8], name: &str) -> bool {
    let object: Value = serde_json::from_slice(json).unwrap_or_default();
    meta::text(&object, "resourceVersion").is_empty() && meta::text(&object, "name") == name
}

/// `served`: the subresource is there, for other verbs.
pub(super) fn refuse_subresource(target: &Target, served: bool) -> Result<()> {
    match target.subresource.as_str() {
        "" => Ok(()),
        _ if served => Err(not_allowed()),
        _ => Err(no_resource()),
    }
}

pub(super) fn object_ref<'a>(kind: &'a KindRef, target: &'a Target) -> ObjectRef<'a> {
    ObjectRef { kind, namespace: scope(kind, target), name: &target.name }
}

pub(super) fn part(kind: &KindRef, subresource: &str) -> Result<Part> {
    match subresource {
        "finalize" if kind.is(&NAMESPACES) => Ok(Part::Finalize),
        "" => Ok(Part::Main),
        "status" if kind.serves("status") => Ok(Part::Status),
        "ephemeralcontainers" if kind.serves(subresource) => Ok(Part::EphemeralContainers),
        "resize" if kind.serves(subresource) => Ok(Part::Resize),
        "approval" if kind.serves(subresource) => Ok(Part::Approval),
        _ => Err(no_resource()),
    }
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
    async fn version(&self) -> Result<VersionInfo> {
        Ok(self.core.config().version.clone())
    }

    async fn discover(&self) -> Result<Vec<ResourceInfo>> {
        let catalog = self.core.catalog();
        let reviews = reviews::REVIEWS.into_iter().map(review_info);
        let measured = measured::KINDS.into_iter().map(|kind| ResourceInfo {
            verbs: owned(measured::VERBS),
            ..info(&KindRef::Builtin(kind))
        });
        Ok(catalog.kinds().map(|kind| info(&kind)).chain(reviews).chain(measured).collect())
    }

    async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        if let Some(kind) = measured::find(&target.resource) {
            return self.measured_one(kind, target).await;
        }
        if let Some(extension) = self.core.extension(&target.resource).await? {
            return self.get_elsewhere(&extension, target).await;
        }
        let kind = self.admit_one("get", target).await?;
        let (object, served) = (object_ref(&kind, target), kind.serves(&target.subresource));
        match target.subresource.as_str() {
            "" => {}
            "status" | "ephemeralcontainers" | "resize" | "approval" if served => {}
            "scale" if served => return self.core.get_scale(object).await,
            _ => return Err(no_resource()),
        }
        Ok(self.core.read(object).await?.object.clone())
    }

    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List> {
        if let Some(kind) = measured::find(&target.resource) {
            return self.measured(kind, target, options).await;
        }
        if let Some(extension) = self.core.extension(&target.resource).await? {
            return self.list_elsewhere(&extension, target, options).await;
        }
        let kind = self.admit_whole("list", target, &options.fields).await?;
        check_list(options)?;
        if target.name.is_empty() {
            return self.core.list(&kind, scope(&kind, target), options).await;
        }
        let fields = with_name(&options.fields, &target.name);
        let options = ListOptions { fields, ..options.clone() };
        self.core.list(&kind, scope(&kind, target), &options).await
    }

    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream> {
        let kind = self.admit_whole("watch", target, &options.fields).await?;
        check_watch(options)?;
        let fields = with_name(&options.fields, &target.name);
        let options = WatchOptions { fields, ..options.clone() };
        let events = self.core.watch(&kind, scope(&kind, target), &options).await?;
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
        // The body names what is made. A name beside it must not be what a role allows.
        let collection = || Target::all(&target.resource, &target.namespace);
        if let Some(review) = reviews::find(&target.resource) {
            self.allow("create", &collection(), &FieldSelector::default()).await?;
            refuse_subresource(target, false)?;
            return self.core.review(&self.user, review, &target.namespace, &json, options).await;
        }
        if target.subresource.is_empty() {
            let kind = match target.name.is_empty() {
                true => self.admit("create", target).await?,
                false => self.admit("create", &collection()).await?,
            };
            let namespace = scope(&kind, target);
            let ownership = Ownership::Changes(&options.field_manager);
            let made = self.core.create(&self.user, &kind, namespace, &json, options, ownership);
            return made.await;
        }
        let kind = self.admit_one("create", target).await?;
        let object = object_ref(&kind, target);
        match target.subresource.as_str() {
            "binding" if kind.is(&PODS) => self.core.bind(object, &json, options).await,
            "eviction" if kind.is(&PODS) => {
                self.core.evict(&self.user, object, &json, options).await
            }
            "token" if kind.is(&SERVICE_ACCOUNTS) => {
                self.core.create_token(&self.user, object, &json, options).await
            }
            "trace" if kind.is(&NODES) => self.core.trace(object, json).await,
            "csi" if kind.is(&NODES) && options.dry_run => {
                Err(Status::bad_request("dry run is not supported for CSI driver calls"))
            }
            "csi" if kind.is(&NODES) => self.core.csi(object, json).await,
            other if kind.serves(other) => Err(not_allowed()),
            _ => Err(no_resource()),
        }
    }

    async fn update(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let kind = self.admit_one("update", target).await?;
        check_write(options)?;
        let object = object_ref(&kind, target);
        let manager = field_managers::name(options, &self.user);
        if target.subresource == "scale" && kind.serves("scale") {
            return self.core.update_scale(object, &json, options, manager).await;
        }
        let part = part(&kind, &target.subresource)?;
        let ownership = Ownership::Changes(manager);
        let edit =
            Edit { by: &self.user, target: object, part, ownership, dry_run: options.dry_run };
        let updated = self.core.update(edit, &json, options).await;
        let absent = matches!(&updated, Err(status) if status.is_not_found());
        let makes = absent && part == Part::Main && kind.is_created_by_update();
        if !makes || !is_new(&json, &target.name) {
            return updated;
        }
        // Whoever puts what is not there yet must be allowed to create it.
        self.allow("create", target, &FieldSelector::default()).await?;
        let namespace = scope(&kind, target);
        self.core.create(&self.user, &kind, namespace, &json, options, ownership).await
    }

    async fn patch(
        &self,
        target: &Target,
        patch: Patch,
        options: &WriteOptions,
    ) -> Result<Written> {
        let kind = self.admit_one("patch", target).await?;
        if let Patch::Apply { json, force } = &patch {
            check_apply(options)?;
            return self.apply(&kind, target, json, *force, options).await;
        }
        check_write(options)?;
        let object = object_ref(&kind, target);
        let manager = field_managers::name(options, &self.user);
        if target.subresource == "scale" && kind.serves("scale") {
            return self.core.patch_scale(object, &patch, options, manager).await;
        }
        let part = part(&kind, &target.subresource)?;
        let ownership = Ownership::Changes(manager);
        let edit =
            Edit { by: &self.user, target: object, part, ownership, dry_run: options.dry_run };
        self.core.patch(edit, &patch, options).await
    }

    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted> {
        let kind = self.admit_one("delete", target).await?;
        refuse_subresource(target, kind.serves(&target.subresource))?;
        self.core.delete(&self.user, object_ref(&kind, target), options).await
    }

    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>> {
        let kind = &self.admit_whole("deletecollection", target, &list.fields).await?;
        let of_all_namespaces = kind.namespaced() && target.namespace.is_empty();
        if !kind.verbs().contains(&"deletecollection") || of_all_namespaces {
            return Err(not_allowed());
        }
        check_list(list)?;
        let listed = self.core.list(kind, scope(kind, target), list).await?.items;
        let deletes = listed.into_iter().map(|found| {
            let (core, user) = (self.core.clone(), self.user.clone());
            let (kind, options) = (kind.clone(), options.clone());
            // A task for each, so that all processors take part.
            let deleting = skiff_kit::spawn(async move {
                let (namespace, name) = (found.namespace(), found.name());
                let object = ObjectRef { kind: &kind, namespace, name };
                match core.delete(&user, object, &options).await {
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
            self.core.delete_all_unreadable(kind, scope(kind, target), options).await?;
        }
        Ok(deleted.into_iter().flatten().collect())
    }

    async fn logs(&self, target: &Target, options: &LogOptions) -> Result<ByteStream> {
        self.admit_one("get", &target.clone().subresource("log")).await?;
        self.core.logs(&target.namespace, &target.name, options).await
    }

    async fn exec(
        &self,
        target: &Target,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        self.admit_one("create", &target.clone().subresource("exec")).await?;
        self.core.exec(&target.namespace, &target.name, options, input).await
    }

    async fn attach(
        &self,
        target: &Target,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        self.admit_one("create", &target.clone().subresource("attach")).await?;
        self.core.attach(&target.namespace, &target.name, options, input).await
    }

    async fn port_forward(
        &self,
        target: &Target,
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream> {
        self.admit_one("create", &target.clone().subresource("portforward")).await?;
        self.core.port_forward(&target.namespace, &target.name, &[], port, input).await
    }
}

/// It is served, but not for that.
fn not_allowed() -> Status {
    let why = "the server does not allow this method on the requested resource";
    Status::new(reason::METHOD_NOT_ALLOWED, why)
}

fn owned(list: &[&str]) -> Vec<String> {
    list.iter().map(|s| (*s).to_owned()).collect()
}

fn info(kind: &KindRef) -> ResourceInfo {
    let columns = match kind {
        KindRef::Builtin(_) => Vec::new(),
        KindRef::Custom(kind) => kind.version().columns.iter().map(printer_column).collect(),
    };
    ResourceInfo {
        resource: kind.resource().clone(),
        kind: kind.name().into(),
        singular: kind.singular().into(),
        short_names: kind.short_names(),
        categories: kind.categories(),
        namespaced: kind.namespaced(),
        verbs: owned(kind.verbs()),
        subresources: owned(kind.subresources()),
        columns,
    }
}

fn review_info(review: &Review) -> ResourceInfo {
    ResourceInfo {
        resource: review.resource.clone(),
        kind: review.kind.into(),
        singular: review.kind.to_lowercase(),
        short_names: Vec::new(),
        categories: Vec::new(),
        namespaced: review.namespaced,
        verbs: vec!["create".into()],
        subresources: Vec::new(),
        columns: Vec::new(),
    }
}

fn printer_column(column: &Column) -> PrinterColumn {
    PrinterColumn {
        name: column.name.to_string(),
        type_: column.kind.name().into(),
        json_path: column.json_path.to_string(),
        priority: column.priority,
    }
}
