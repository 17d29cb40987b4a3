//! Creating objects.

use std::sync::Arc;
use std::time::SystemTime;

use serde_json::Value;
use skiff_kinds::KindRef;
use skiff_kit::panics;
use skiff_proto::resource::PODS;
use skiff_proto::{Object, Resource, Status, Timestamp};

use super::Registry;
use super::allocation::Allocation;
use super::field_managers::{self, Ownership};
use super::request::WriteRequest;
use crate::admission::{AdmissionRequest, ObjectKind, Operation};
use crate::meta;
use crate::storage::commit::{Outcome, Write};
use crate::storage::{ObjectRef, key};

/// Attempts with another address, or after the namespace or a quota has changed.
const MAX_ATTEMPTS: usize = 64;
/// Attempts while the generated name is taken.
const MAX_GENERATED_NAMES: usize = 8;

impl Registry {
    pub(super) async fn create(
        &self,
        mut request: WriteRequest<'_>,
        json: &[u8],
    ) -> Result<Arc<Object>, Status> {
        self.storage.start_history(request.target.kind).await;
        let mut names = 0;
        loop {
            let mut object = self.decode_and_mutate(request, json).await?;
            let is_generated = generate_name(&mut object);
            names += 1;
            match self.prepare_and_insert(request, object).await {
                Err(status)
                    if is_generated
                        && status.is_already_exists()
                        && names < MAX_GENERATED_NAMES => {}
                Err(status) if request.ownership.may_drop_after(&status) => {
                    request.ownership = Ownership::Dropped;
                }
                result => return result,
            }
        }
    }

    async fn decode_and_mutate(
        &self,
        request: WriteRequest<'_>,
        json: &[u8],
    ) -> Result<Value, Status> {
        let ObjectRef { kind, namespace, .. } = request.target;
        if kind.is(&PODS) {
            // Admission needs this for every pod. Waiting here keeps the decoded tree in the CPU's
            // cache from its first use to its last.
            self.admission.cluster.refresh(request.context).await?;
        }
        let (mut object, warnings) = request.ownership.decode(kind, json, request.options)?;
        request.context.warn_all(warnings);
        let given = field_managers::take(&mut object);
        check_namespace(kind, &mut object, namespace)?;
        let name = meta::text(&object, "name").to_owned();
        panics::drill(
            "apiserver",
            format_args!("{}/{}", kind.resource().plural, key::path(namespace, &name)),
        );
        clear_system_fields(&mut object);
        request.context.warn_all(Vec::from_iter(meta::dedup_owners(&mut object)));
        kind.apply_defaults(&mut object)?;
        // Before mutation, so that no manager owns what admission adds.
        let entries = request.ownership.of_new(kind, &mut object, given);
        field_managers::put(&mut object, entries);

        let admission = request.admission(Operation::Create, ObjectKind::Resource(kind));
        let admission = AdmissionRequest { name: &name, ..admission };
        let admitted = async {
            // First, because most other errors would follow from a missing namespace.
            self.admission.lifecycle.namespace_guard(kind, namespace, &name).await?;
            self.admission.chain.mutate(&admission, &mut object).await
        };
        if let Err(status) = admitted.await {
            return Err(name_by_prefix(status, kind.resource(), &object));
        }
        check_namespace(kind, &mut object, namespace)?;
        clear_system_fields(&mut object);
        Ok(object)
    }

    async fn prepare_and_insert(
        &self,
        request: WriteRequest<'_>,
        mut object: Value,
    ) -> Result<Arc<Object>, Status> {
        let (kind, name) = (request.target.kind, meta::text(&object, "name").to_owned());
        let target = ObjectRef { name: &name, ..request.target };
        let request = WriteRequest { target, ..request };
        set_system_fields(kind, &mut object);
        kind.prepare_for_create(&mut object);
        self.hooks.of(kind).prepare_for_create(kind, &mut object);
        let errors = kind.validate_create(&object);
        if !errors.is_empty() {
            return Err(kind.invalid(&name, &errors));
        }
        kind.prune_nulls(&mut object);
        request.context.warn_all(kind.warnings(&object, None));
        self.hooks.of(kind).finish_create(&mut object);

        let admission = request.admission(Operation::Create, ObjectKind::Resource(kind));
        let unallocated = self.allocates(kind).then(|| object.clone());
        for attempt in 0..MAX_ATTEMPTS {
            if let Some(unallocated) = unallocated.as_ref().filter(|_| attempt > 0) {
                object = unallocated.clone();
            }
            let allocation = self.allocate(target, &mut object, None, attempt).await?;
            if attempt == 0 || unallocated.is_some() {
                self.admission.chain.validate(&admission, &object).await?;
            }
            if let Some(created) = self.insert(request, &mut object, &allocation).await? {
                return Ok(created);
            }
            self.storage.hub().fresh().await?;
        }
        Err(Status::unavailable(format!(
            "{} could not be created: too many conflicts with concurrent requests, try again",
            kind.resource().group_resource()
        )))
    }

    /// Returns `None` if the namespace, the CRD or a quota changed, or an address was taken.
    async fn insert(
        &self,
        request: WriteRequest<'_>,
        object: &mut Value,
        allocation: &Allocation,
    ) -> Result<Option<Arc<Object>>, Status> {
        let target = request.target;
        let ObjectRef { kind, namespace, name } = target;
        // As in Kubernetes, only the write itself objects to this: admission and dry runs do not.
        let version = meta::remove(object, "resourceVersion");
        let version = version.and_then(|version| version.as_str()?.parse::<u64>().ok());
        if version.is_some_and(|version| version != 0) && !request.options.dry_run {
            return Err(Status::bad_request(
                "resourceVersion should not be set on objects to be created",
            ));
        }
        let prepared = Arc::new(self.storage.codec().encode(kind, object).await?);
        let lifecycle = &self.admission.lifecycle;
        let mut guards = Vec::from_iter(lifecycle.namespace_guard(kind, namespace, name).await?);
        guards.extend(lifecycle.crd_guard(kind).await?);
        let mut charged = self.admission.quota.charge(target, object, None).await?;
        if request.options.dry_run {
            self.check_free(target, allocation).await?;
            return match self.storage.read_stored(target).await {
                Ok(_) => Err(Status::already_exists(kind.resource(), name)),
                Err(status) if status.is_not_found() => Ok(Some(prepared.object(None))),
                Err(status) => Err(status),
            };
        }
        guards.append(&mut charged.guards);
        let first_allocated = guards.len();
        guards.extend(allocation.guards());
        let mut more = allocation.writes();
        more.append(&mut charged.writes);
        let lease = self.storage.lease(kind).await?;
        let record = self.history.prepare(request.author(), target, None, Some(object));
        // The next request can reuse the tree's memory while this one waits for the disk. A custom
        // object is kept, because conversion may have changed what `prepared` holds.
        let is_freed = matches!(kind, KindRef::Builtin(_));
        if is_freed {
            *object = Value::Null;
        }
        let (key, encoded) = (target.key(), Some(prepared.clone()));
        let write = Write { key, expected: 0, object: encoded, lease, guards, more };
        match self.commit(kind, write, request.context.fence()).await? {
            Outcome::Done { entry, .. } => {
                self.history.record(record);
                Ok(entry.map(|entry| entry.object.clone()))
            }
            Outcome::Lost { object: existing, guards } => {
                // An apply that lost a race goes on as an update, which may keep the same ports.
                if existing.is_none() || !matches!(request.ownership, Ownership::Applied) {
                    let allocated = guards.get(first_allocated..).unwrap_or_default();
                    allocation.lost(kind, name, allocated)?;
                }
                if existing.is_some() {
                    return Err(Status::already_exists(kind.resource(), name));
                }
                if is_freed {
                    *object = prepared.parse()?;
                }
                Ok(None)
            }
        }
    }
}

/// The request's namespace counts; the object may repeat it.
pub fn check_namespace(kind: &KindRef, object: &mut Value, namespace: &str) -> Result<(), Status> {
    if !kind.namespaced() {
        meta::remove(object, "namespace");
        return Ok(());
    }
    if namespace.is_empty() {
        return Err(Status::bad_request("an empty namespace may not be set during creation"));
    }
    match meta::text(object, "namespace") {
        "" => meta::set(object, "namespace", namespace),
        given if given == namespace => {}
        _ => {
            return Err(Status::bad_request(
                "the namespace of the provided object does not match the namespace sent on the request",
            ));
        }
    }
    Ok(())
}

/// Returns true if the object asked for a generated name.
fn generate_name(object: &mut Value) -> bool {
    let prefix = meta::text(object, "generateName");
    if prefix.is_empty() || !meta::text(object, "name").is_empty() {
        return false;
    }
    let name = meta::generate_name(prefix);
    meta::set(object, "name", name);
    true
}

/// A `Forbidden` status names an object that has no name yet by its `generateName`.
fn name_by_prefix(mut status: Status, resource: &Resource, object: &Value) -> Status {
    let prefix = meta::text(object, "generateName");
    if let Some(why) = status.message.strip_prefix(&Status::forbidden(resource, "", "").message) {
        status.message = Status::forbidden(resource, prefix, why).message;
        if let Some(details) = &mut status.details {
            details.name = prefix.to_owned();
        }
    }
    status
}

/// Removes the metadata that neither a client nor admission may set.
fn clear_system_fields(object: &mut Value) {
    let metadata = meta::of_mut(object);
    for key in [
        "uid",
        "creationTimestamp",
        "generation",
        "selfLink",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ] {
        metadata.remove(key);
    }
}

fn set_system_fields(kind: &KindRef, object: &mut Value) {
    // This thread's generator saves a system call.
    let uid = uuid::Builder::from_random_bytes(rand::random()).into_uuid();
    meta::set(object, "uid", uid.to_string());
    meta::set(object, "creationTimestamp", Timestamp::seconds(SystemTime::now()).to_string());
    if kind.tracks_generation() {
        meta::set(object, "generation", 1);
    }
}
