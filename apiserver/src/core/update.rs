//! Replacing objects: the whole, or their status.

use std::time::SystemTime;

use serde_json::Value;
use skiff_client::{WriteOptions, Written};
use skiff_proto::resource::{CERTIFICATE_SIGNING_REQUESTS, NAMESPACES, PERSISTENT_VOLUMES};
use skiff_proto::{Status, Timestamp};

use super::admission::{Asked, Operation};
use super::field_managers::{self, Ownership};
use super::stored::{Next, ObjectRef, Seen};
use super::{Core, create, meta, volume_phase};
use crate::authn::User;
use skiff_kinds::{
    KindRef, apply, keep_certificate_status, keep_immutable_meta, resized_pod,
    validate_ephemeral_containers, validate_resize,
};

/// Which part of an object a request may change: each has a subresource of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Main,
    Status,
    /// `namespaces/NAME/finalize`: the namespace's `spec.finalizers` alone.
    Finalize,
    /// Those of a pod, which are added while it runs.
    EphemeralContainers,
    /// What a pod's containers take, while they run.
    Resize,
    /// Whether somebody gets the certificate that they have asked for.
    Approval,
}

impl Part {
    pub fn subresource(self) -> &'static str {
        match self {
            Self::Main => "",
            Self::Status => "status",
            Self::Finalize => "finalize",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Resize => "resize",
            Self::Approval => "approval",
        }
    }
}

/// Who changes what.
#[derive(Clone, Copy)]
pub struct Edit<'a> {
    pub by: &'a User,
    pub target: ObjectRef<'a>,
    pub part: Part,
    pub ownership: Ownership<'a>,
    pub dry_run: bool,
}

impl<'a> Edit<'a> {
    fn asked(&self, old: &'a Value) -> Asked<'a> {
        let Self { by, target, part, .. } = *self;
        let subresource = part.subresource();
        Asked { operation: Operation::Update, target, subresource, by, old: Some(old) }
    }
}

impl Core {
    /// Fills the caches that this change is judged by.
    pub(super) async fn ready_to_change(&self, edit: Edit<'_>) -> Result<(), Status> {
        self.ready_to_admit(edit.target.kind).await?;
        // Whoever makes a limit range and then a larger pod counts on both.
        if edit.part == Part::Resize {
            self.hub.fresh().await?;
        }
        Ok(())
    }

    pub(super) async fn update(
        &self,
        edit: Edit<'_>,
        json: &[u8],
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let target = edit.target;
        let (object, decoding) = target.kind.decode(json, options.field_validation)?;
        // Before it is said that there is no such object, or that it has another version.
        check_name(&object, target.name)?;
        let mut warnings = Vec::new();
        self.ready_to_change(edit).await?;
        let mut first = Some(object);
        let changed = self.change(target, options.dry_run, |seen| {
            let new = match first.take() {
                Some(object) => object,
                // Somebody was faster: from the request again.
                None => target.kind.decode(json, options.field_validation)?.0,
            };
            target.kind.check_version(target.name, meta::text(&new, "resourceVersion"))?;
            self.replace(edit, new, seen, &mut warnings)
        });
        let object = changed.await?.object;
        warnings.splice(..0, decoding);
        Ok(Written { object, warnings, created: false })
    }

    /// The pure part of an update: what to write for `new` over what was seen. `warnings` are
    /// those of the last try.
    pub(super) fn replace(
        &self,
        edit: Edit<'_>,
        mut new: Value,
        seen: &Seen,
        warnings: &mut Vec<String>,
    ) -> Result<Next, Status> {
        let (target, old) = (edit.target, &seen.value);
        let (kind, asked) = (target.kind, edit.asked(old));
        create::check_namespace(kind, &mut new, target.namespace)?;
        check_identity(target, &mut new, seen)?;
        // A namespace's label of its own name is a default, and NetworkPolicies select by that label.
        let is_whole = matches!(edit.part, Part::Main | Part::EphemeralContainers | Part::Resize);
        // The schema of a custom resource may have defaults in its status.
        if is_whole || kind.is(&NAMESPACES) || matches!(kind, KindRef::Custom(_)) {
            kind.apply_defaults(&mut new)?;
        }
        let entries = edit.ownership.of_changed(kind, old, &mut new, edit.part.subresource());
        let errors = match edit.part {
            Part::Main => {
                kind.prepare_for_update(&mut new, old);
                self.mutate(&asked, &mut new)?;
                count_change(kind, &mut new, old);
                let errors = kind.validate_update(&new, old);
                if errors.is_empty() {
                    self.validate(&asked, &new)?;
                    *warnings = kind.warnings(&new, Some(old));
                    field_managers::put(&mut new, entries);
                    return Ok(settle(kind, new, seen));
                }
                errors
            }
            Part::Status => {
                kind.prepare_for_status_update(&mut new, old);
                if kind.is(&CERTIFICATE_SIGNING_REQUESTS) {
                    keep_certificate_status(&mut new, old, false, now());
                }
                if kind.is(&PERSISTENT_VOLUMES) {
                    volume_phase::note_transition(&mut new, old, now());
                }
                kind.validate_status_update(&new, old)
            }
            Part::Approval => {
                kind.prepare_for_status_update(&mut new, old);
                keep_certificate_status(&mut new, old, true, now());
                let errors = kind.validate_status_update(&new, old);
                // A certificate is good whether it is stored or not.
                if errors.is_empty() && !edit.dry_run {
                    self.issue(&mut new)?;
                }
                errors
            }
            Part::Finalize => {
                let mut kept = old.clone();
                kept["spec"]["finalizers"] = new
                    .pointer("/spec/finalizers")
                    .cloned()
                    .unwrap_or_else(|| Value::Array(vec![]));
                new = kept;
                Vec::new()
            }
            Part::EphemeralContainers => {
                let mut kept = old.clone();
                let key = "ephemeralContainers";
                if let Some(spec) = kept["spec"].as_object_mut() {
                    match new["spec"][key].take() {
                        // An empty list was decoded to none at all.
                        Value::Null => drop(spec.remove(key)),
                        containers => drop(spec.insert(key.to_owned(), containers)),
                    }
                }
                new = kept;
                count_change(kind, &mut new, old);
                validate_ephemeral_containers(&new, old)
            }
            Part::Resize => {
                new = resized_pod(&new, old);
                count_change(kind, &mut new, old);
                validate_resize(&new, old)
            }
        };
        if !errors.is_empty() {
            return Err(kind.invalid(target.name, &errors));
        }
        self.validate(&asked, &new)?;
        *warnings = kind.warnings(&new, Some(old));
        field_managers::put(&mut new, entries);
        Ok(settle(kind, new, seen))
    }
}

fn now() -> Timestamp {
    Timestamp::seconds(SystemTime::now())
}

/// `metadata.generation` counts the changes of what is wanted.
fn count_change(kind: &KindRef, new: &mut Value, old: &Value) {
    if kind.bumps_generation(new, old) {
        let generation = meta::number(old, "generation").unwrap_or(0);
        meta::set(new, "generation", generation + 1);
    }
}

/// The request must be about the object it names, in the state it has seen.
fn check_identity(target: ObjectRef<'_>, new: &mut Value, seen: &Seen) -> Result<(), Status> {
    let (kind, old) = (target.kind, &seen.value);
    check_name(new, target.name)?;
    meta::set(new, "name", target.name);
    let uid = meta::text(new, "uid");
    if !uid.is_empty() && uid != meta::text(old, "uid") {
        return Err(wrong_uid(kind, target.name, uid, meta::text(old, "uid")));
    }
    let version = meta::remove(new, "resourceVersion");
    let version = version.as_ref().and_then(Value::as_str).unwrap_or("");
    if !version.is_empty() && version != seen.entry.object.resource_version() {
        return Err(Status::modified(kind.resource(), target.name));
    }
    keep_immutable_meta(new, old);
    Ok(())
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

/// Writes, leaves alone what is the same, or removes what only waited for this change.
pub fn settle(kind: &KindRef, new: Value, seen: &Seen) -> Next {
    if is_released(kind, &new) {
        return Next::Remove;
    }
    let same = apply::is_same(&new, &seen.value) && !seen.entry.outdated;
    if same { Next::Keep } else { Next::Put(new) }
}

/// Whether nothing holds an object back that was asked to go.
fn is_released(kind: &KindRef, object: &Value) -> bool {
    let waits = meta::number(object, "deletionGracePeriodSeconds").unwrap_or(0) > 0;
    let namespace = kind.is(&NAMESPACES);
    meta::has(object, "deletionTimestamp")
        && !waits
        && meta::finalizers(object).is_empty()
        && !(namespace && meta::spec_finalizers(object))
}
