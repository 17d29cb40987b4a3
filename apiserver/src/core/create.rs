//! Making objects.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use serde_json::Value;
use skiff_client::{WriteOptions, Written};
use skiff_proto::resource::PERSISTENT_VOLUMES;
use skiff_proto::{Object, Status, Timestamp};

use super::admission::{Asked, Charged, Operation};
use super::allocation::Allocation;
use super::commit::{Outcome, Write, commit};
use super::field_managers::{self, Ownership};
use super::stored::ObjectRef;
use super::{Core, meta, volume_phase};
use crate::authn::User;
use crate::cache::Prepared;
use crate::storage::{Guard, key};
use skiff_kinds::KindRef;
use skiff_kit::panics;

/// Tries with another generated name, another address, or the namespace as it is now.
const MAX_ATTEMPTS: usize = 64;

impl Core {
    pub(super) async fn create(
        &self,
        by: &User,
        kind: &KindRef,
        namespace: &str,
        json: &[u8],
        options: &WriteOptions,
        ownership: Ownership<'_>,
    ) -> Result<Written, Status> {
        let (mut object, mut warnings) = ownership.decode(kind, json, options)?;
        let given = field_managers::take(&mut object);
        check_namespace(kind, &mut object, namespace)?;
        let generated = name_object(&mut object);
        let path = key::path(namespace, meta::text(&object, "name"));
        panics::drill("apiserver", format_args!("{}/{path}", kind.resource().plural));
        complete_metadata(kind, &mut object)?;
        kind.apply_defaults(&mut object)?;
        let entries = ownership.of_new(kind, &mut object, given);
        field_managers::put(&mut object, entries);
        let name = meta::text(&object, "name").to_owned();
        let asked = Asked {
            operation: Operation::Create,
            target: ObjectRef { kind, namespace, name: &name },
            subresource: "",
            by,
            old: None,
        };
        // Before anything else is said of the object: most of it would follow from this.
        self.admit_namespace(kind, namespace, &name).await?;
        self.complete(&asked, &mut object).await?;
        kind.prepare_for_create(&mut object);
        if kind.is(&PERSISTENT_VOLUMES) {
            let now = Timestamp::seconds(SystemTime::now());
            volume_phase::note_transition(&mut object, &Value::Null, now);
        }
        validate(kind, &object)?;
        self.admit(&asked, &object).await?;
        warnings.extend(kind.warnings(&object, None));
        let written = |object| Written { object, warnings, created: true };

        // It may have to be tried with other addresses: from what it was without any.
        let pristine = self.allocates(kind).then(|| object.clone());
        for attempt in 0..MAX_ATTEMPTS {
            if attempt > 0 {
                if let Some(pristine) = &pristine {
                    object = pristine.clone();
                }
                if let Some(base) = &generated {
                    meta::set(&mut object, "name", meta::generate_name(base));
                }
            }
            let name = meta::text(&object, "name").to_owned();
            let namespace_guard = self.admit_namespace(kind, namespace, &name).await?;
            let guards = namespace_guard.into_iter().chain(self.admit_definition(kind).await?);
            let target = ObjectRef { kind, namespace, name: &name };
            let allocation = self.allocate(target, &mut object, None, attempt).await?;
            let charged = self.charge(target, &object, None).await?;
            let prepared = Arc::new(Prepared::new(kind, &object)?);
            if options.dry_run {
                let object = self.dry_create(target, &prepared).await?;
                return self.check_free(target, &allocation).await.map(|()| written(object));
            }
            let guards = guards.collect();
            match self.try_create(target, prepared, guards, &allocation, charged).await? {
                Some(created) => return Ok(written(created)),
                None if generated.is_some() => {}
                // The namespace or the definition moved, or an address was taken: see how things are now.
                None => drop(self.hub.fresh().await?),
            }
        }
        Err(Status::unavailable(format!(
            "{} could not be created: too many conflicts with concurrent requests, try again",
            kind.resource().group_resource()
        )))
    }

    /// `None`: something was in the way that another try may pass.
    async fn try_create(
        &self,
        target: ObjectRef<'_>,
        object: Arc<Prepared>,
        mut guards: Vec<Guard>,
        allocation: &Allocation,
        mut charged: Charged,
    ) -> Result<Option<Arc<Object>>, Status> {
        guards.append(&mut charged.guards);
        let guarded = guards.len();
        guards.extend(allocation.guards());
        let write = Write {
            key: Bytes::from(key::prefix(target.kind.resource()) + &target.path()),
            expected: 0,
            lease: self.lease(target.kind, &object).await?,
            object: Some(object),
            guards,
            more: [allocation.writes(), std::mem::take(&mut charged.writes)].concat(),
        };
        match commit(&*self.kv, &self.hub, write).await? {
            Outcome::Done { entry, .. } => Ok(entry.map(|e| e.object.clone())),
            Outcome::Lost { object: Some(_), .. } => {
                Err(Status::already_exists(target.kind.resource(), target.name))
            }
            Outcome::Lost { object: None, guards } => {
                allocation.lost(
                    target.kind,
                    target.name,
                    guards.get(guarded..).unwrap_or_default(),
                )?;
                Ok(None)
            }
        }
    }

    async fn dry_create(
        &self,
        target: ObjectRef<'_>,
        prepared: &Prepared,
    ) -> Result<Arc<Object>, Status> {
        match self.read(target).await {
            Ok(_) => Err(Status::already_exists(target.kind.resource(), target.name)),
            Err(status) if status.is_not_found() => Ok(prepared.object(None)),
            Err(status) => Err(status),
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

/// Gives a name to an object that asks for one; returns the base for further tries.
fn name_object(object: &mut Value) -> Option<String> {
    if !meta::text(object, "name").is_empty() {
        return None;
    }
    let base = meta::text(object, "generateName").to_owned();
    if base.is_empty() {
        return None;
    }
    meta::set(object, "name", meta::generate_name(&base));
    Some(base)
}

/// The metadata that only the server sets.
fn complete_metadata(kind: &KindRef, object: &mut Value) -> Result<(), Status> {
    let metadata = meta::of_mut(object);
    if metadata.get("resourceVersion").and_then(Value::as_str).is_some_and(|v| !v.is_empty()) {
        return Err(Status::bad_request(
            "resourceVersion should not be set on objects to be created",
        ));
    }
    for key in [
        "resourceVersion",
        "generation",
        "selfLink",
        "managedFields",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ] {
        metadata.remove(key);
    }
    // From this thread's generator: asking the kernel for each would cost a system call.
    let uid = uuid::Builder::from_random_bytes(rand::random()).into_uuid();
    metadata.insert("uid".into(), Value::String(uid.to_string()));
    let now = Timestamp::seconds(SystemTime::now());
    metadata.insert("creationTimestamp".into(), Value::String(now.to_string()));
    if kind.tracks_generation() {
        metadata.insert("generation".into(), Value::from(1));
    }
    Ok(())
}

fn validate(kind: &KindRef, object: &Value) -> Result<(), Status> {
    let errors = kind.validate_create(object);
    if errors.is_empty() { Ok(()) } else { Err(kind.invalid(meta::text(object, "name"), &errors)) }
}
