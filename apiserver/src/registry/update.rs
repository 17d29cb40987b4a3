//! Updating an object or one of its subresources. A patch or an apply becomes an update too.

use std::sync::Arc;

use serde_json::Value;
use skiff_kinds::path::Path;
use skiff_kinds::validation::Errors;
use skiff_kinds::{FieldError, KindRef, keep_immutable_meta};
use skiff_proto::{Object, Status};

use super::Registry;
use super::create::check_namespace;
use super::field_managers::{self, Ownership};
use super::guaranteed_update::{GuaranteedUpdate, Next, Reads, Seen};
use super::patch::keep_equivalent_templates;
use super::request::WriteRequest;
use crate::admission::{AdmissionRequest, ObjectKind, Operation};
use crate::meta;
use crate::storage::ObjectRef;

/// Builds the new object from the client's input and the current object, once per attempt. If its
/// second argument is true, it may return `None` for an input that changes nothing.
pub type Transform<'a> = dyn FnMut(&Seen, bool) -> Result<Option<Value>, Status> + Send + 'a;

impl Registry {
    /// True if `update_with` serves this subresource.
    pub(super) fn is_updatable(&self, kind: &KindRef, subresource: &str) -> bool {
        match subresource {
            "" => true,
            "status" => kind.serves("status"),
            other => self.hooks.of(kind).subresources().contains(&other),
        }
    }

    pub(super) async fn update(
        &self,
        request: WriteRequest<'_>,
        json: &[u8],
    ) -> Result<Arc<Object>, Status> {
        let ObjectRef { kind, name, .. } = request.target;
        let decode = || kind.decode(json, request.options.field_validation);
        let (object, warnings) = decode()?;
        request.context.warn_all(warnings);
        // A wrong name is reported before NotFound or Conflict.
        check_name(&object, name)?;
        let mut first = Some(object);
        let mut transform = |_: &Seen, _: bool| -> Result<Option<Value>, Status> {
            let new = match first.take() {
                Some(object) => object,
                None => decode()?.0,
            };
            kind.check_version(name, meta::text(&new, "resourceVersion"))?;
            Ok(Some(new))
        };
        self.update_with(request, &mut transform).await
    }

    pub(super) async fn update_with(
        &self,
        mut request: WriteRequest<'_>,
        transform: &mut Transform<'_>,
    ) -> Result<Arc<Object>, Status> {
        loop {
            match self.try_update(request, transform).await {
                Err(status) if request.ownership.may_drop_after(&status) => {
                    request.ownership = Ownership::Dropped;
                }
                result => return result,
            }
        }
    }

    async fn try_update(
        &self,
        request: WriteRequest<'_>,
        transform: &mut Transform<'_>,
    ) -> Result<Arc<Object>, Status> {
        let admission =
            request.admission(Operation::Update, ObjectKind::Resource(request.target.kind));
        let mut update = self
            .begin_update(
                request.target,
                request.options.dry_run,
                Reads::All,
                request.context.fence(),
            )
            .await?
            .by(Some(request.author()));
        loop {
            let seen = update.current();
            let admission = AdmissionRequest { old: Some(&seen.value), ..admission };
            // A policy or a webhook also sees a patch that changes nothing.
            let is_dynamic = self.admission.chain.has_dynamic(&admission);
            let plan = match transform(seen, !is_dynamic) {
                Ok(Some(new)) => {
                    self.plan_update(request, admission, is_dynamic, new, &update).await
                }
                Ok(None) => Ok(Next::Keep),
                Err(status) => Err(status),
            };
            if let Some(changed) = update.commit(plan).await? {
                return Ok(changed.object);
            }
        }
    }

    async fn plan_update(
        &self,
        request: WriteRequest<'_>,
        admission: AdmissionRequest<'_>,
        is_dynamic: bool,
        mut new: Value,
        update: &GuaranteedUpdate<'_>,
    ) -> Result<Next, Status> {
        let seen = update.current();
        let WriteRequest { target, subresource, .. } = request;
        let (kind, old, hooks) = (target.kind, &seen.value, self.hooks.of(target.kind));
        check_identity(target, &mut new, seen)?;
        if subresource.is_empty() {
            request.context.warn_all(Vec::from_iter(meta::dedup_owners(&mut new)));
        }
        // The schema of a custom resource may have defaults in its status.
        if subresource.is_empty()
            || matches!(kind, KindRef::Custom(_))
            || hooks.defaults_subresource(subresource)
        {
            kind.apply_defaults(&mut new)?;
        }
        if subresource.is_empty() {
            keep_equivalent_templates(&mut new, old)?;
        }
        hooks.keep_in_update(&mut new, old);
        // Before mutation, so that no manager owns what admission changes.
        let entries = request.ownership.of_changed(kind, old, &mut new, subresource);
        field_managers::put(&mut new, entries);

        // Only policies and webhooks read the resourceVersion, which costs a copy of the old object.
        let versioned = is_dynamic.then(|| seen.versioned());
        let admission = AdmissionRequest { old: versioned.as_ref().or(admission.old), ..admission };
        let set_version = |new: &mut Value| {
            if let Some(versioned) = &versioned {
                meta::keep(new, versioned, "resourceVersion");
            }
        };
        set_version(&mut new);
        self.admission.chain.mutate(&admission, &mut new).await?;
        if is_dynamic {
            check_not_renamed(target, &new, old)?;
        }
        check_identity(target, &mut new, seen)?;

        let entries = field_managers::take(&mut new);
        let errors = self.prepare_and_validate(kind, subresource, &mut new, old);
        if !errors.is_empty() {
            return Err(kind.invalid(target.name, &errors));
        }
        kind.prune_nulls(&mut new);
        if subresource.is_empty() {
            meta::bump_generation(kind, &mut new, old);
        }
        request.context.warn_all(kind.warnings(&new, Some(old)));
        field_managers::put(&mut new, entries);

        let allocation = self.allocate(target, &mut new, Some(old), update.attempt()).await?;
        set_version(&mut new);
        self.admission.chain.validate(&admission, &new).await?;
        meta::remove(&mut new, "resourceVersion");
        if !request.options.dry_run {
            hooks.finish_update(subresource, &mut new)?;
        }
        Ok(match self.settle(kind, new, seen) {
            Next::Put(new) => Next::PutAllocated(new, allocation),
            other => other,
        })
    }

    /// Resets the fields that the subresource may not change, and validates the result.
    fn prepare_and_validate(
        &self,
        kind: &KindRef,
        subresource: &str,
        new: &mut Value,
        old: &Value,
    ) -> Vec<FieldError> {
        match subresource {
            "" => {
                kind.prepare_for_update(new, old);
                kind.validate_update(new, old)
            }
            "status" => {
                kind.prepare_for_status_update(new, old);
                self.hooks.of(kind).prepare_for_status_update(new, old);
                kind.validate_status_update(new, old)
            }
            other => self.hooks.of(kind).update_subresource(kind, other, new, old),
        }
    }
}

/// The request must be about the object it names, in the state it has seen.
fn check_identity(target: ObjectRef<'_>, new: &mut Value, seen: &Seen) -> Result<(), Status> {
    let (kind, old) = (target.kind, &seen.value);
    check_namespace(kind, new, target.namespace)?;
    check_name(new, target.name)?;
    if meta::text(new, "name").is_empty() {
        meta::set(new, "name", target.name);
    }
    let uid = meta::text(new, "uid");
    if !uid.is_empty() && uid != meta::text(old, "uid") {
        return Err(wrong_uid(kind, target.name, uid, meta::text(old, "uid")));
    }
    let version = meta::remove(new, "resourceVersion");
    let version = version.as_ref().and_then(Value::as_str).unwrap_or("");
    if !matches!(version, "" | "0") && version != seen.entry.object.resource_version() {
        return Err(Status::modified(kind.resource(), target.name));
    }
    keep_immutable_meta(new, old);
    Ok(())
}

/// A name or uid that admission changed is an invalid change, not a request for another object.
fn check_not_renamed(target: ObjectRef<'_>, new: &Value, old: &Value) -> Result<(), Status> {
    let mut errors = Errors::default();
    for key in ["name", "uid"].into_iter().filter(|key| !meta::text(new, key).is_empty()) {
        let (new, old) = (new["metadata"].get(key), old["metadata"].get(key));
        errors.immutable(&Path::ROOT.field("metadata").field(key), new, old);
    }
    if errors.count() == 0 {
        Ok(())
    } else {
        Err(target.kind.invalid(target.name, &errors.into_vec()))
    }
}

pub(super) fn check_name(new: &Value, name: &str) -> Result<(), Status> {
    match meta::text(new, "name") {
        given if given.is_empty() || given == name => Ok(()),
        given => Err(another_name(given, name)),
    }
}

/// Upstream's words for an object that is not the one of its request.
pub fn another_name(given: &str, name: &str) -> Status {
    Status::bad_request(format!(
        "the name of the object ({given}) does not match the name on the URL ({name})"
    ))
}

/// Upstream's words for a uid that is another object's.
pub fn wrong_uid(kind: &KindRef, name: &str, wanted: &str, found: &str) -> Status {
    let why =
        format!("Precondition failed: UID in precondition: {wanted}, UID in object meta: {found}");
    Status::conflict(kind.resource(), name, &why)
}
