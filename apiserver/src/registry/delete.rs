//! Deleting: at once, after a grace period, or once the finalizers are done.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::{DeleteOptions, Deleted, Propagation};
use skiff_kinds::KindRef;
use skiff_proto::status::reason;
use skiff_proto::{Object, Resource, Status, Timestamp};

use super::Registry;
use super::guaranteed_update::{Next, Reads, Seen};
use super::hooks::Hooks;
use crate::admission::{AdmissionRequest, ObjectKind, Operation, Options};
use crate::context::RequestContext;
use crate::history::Author;
use crate::meta;
use crate::storage::cache::Unread;
use crate::storage::commit::{Outcome, Write};
use crate::storage::fence::Fence;
use crate::storage::{KeyWrite, ObjectRef};

const FOREGROUND: &str = "foregroundDeletion";
const ORPHAN: &str = "orphan";

impl Registry {
    /// With `listed_uid`, an object that has replaced the listed one counts as not found.
    pub(super) async fn delete(
        &self,
        context: &RequestContext,
        target: ObjectRef<'_>,
        listed_uid: Option<&str>,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        let admission = AdmissionRequest {
            context,
            operation: Operation::Delete,
            resource: target.kind.resource(),
            subresource: "",
            namespace: target.namespace,
            name: target.name,
            kind: ObjectKind::Resource(target.kind),
            old: None,
            parent: None,
            options: Options::Delete(options),
        };
        let origin = Some((context, ""));
        self.delete_object(target, listed_uid, options, Some(admission), origin, &|_| {}).await
    }

    /// For the objects of a deleted CRD, which no webhook may hold back.
    pub async fn delete_without_admission(
        &self,
        target: ObjectRef<'_>,
        listed_uid: &str,
    ) -> Result<Deleted, Status> {
        self.delete_object(target, Some(listed_uid), &DeleteOptions::default(), None, None, &|_| {})
            .await
    }

    /// `mark` edits an object that is not removed at once, in the write that starts its deletion.
    /// `origin` is the request and its subresource, unless the server itself deletes.
    pub(super) async fn delete_object(
        &self,
        target: ObjectRef<'_>,
        listed_uid: Option<&str>,
        options: &DeleteOptions,
        admission: Option<AdmissionRequest<'_>>,
        origin: Option<(&RequestContext, &str)>,
        mark: &(dyn Fn(&mut Value) + Sync),
    ) -> Result<Deleted, Status> {
        let unread = match self.storage.unread(target).await? {
            Some(unread) => unread,
            None => {
                let deleted =
                    self.delete_readable(target, listed_uid, options, admission, origin, mark);
                match deleted.await {
                    // The cache may not have seen the write that damaged the object.
                    Err(status) if status.is(reason::INTERNAL_ERROR) => {
                        self.storage.hub().fresh().await?;
                        self.storage.unread(target).await?.ok_or(status)?
                    }
                    result => return result,
                }
            }
        };
        if let Some(admission) = &admission {
            self.admission.chain.admit(admission, &mut Value::Null).await?;
        }
        let fence = origin.and_then(|(context, _)| context.fence());
        self.delete_unreadable(target, &unread, options, fence).await
    }

    async fn delete_readable(
        &self,
        target: ObjectRef<'_>,
        listed_uid: Option<&str>,
        options: &DeleteOptions,
        admission: Option<AdmissionRequest<'_>>,
        origin: Option<(&RequestContext, &str)>,
        mark: &(dyn Fn(&mut Value) + Sync),
    ) -> Result<Deleted, Status> {
        let fence = origin.and_then(|(context, _)| context.fence());
        let author =
            origin.map(|(context, subresource)| Author { user: &context.user, subresource });
        let (chain, hooks) = (&self.admission.chain, self.hooks.of(target.kind));
        hooks.check_delete(target.name)?;
        let is_dynamic = admission.is_some_and(|admission| chain.has_dynamic(&admission));
        let reads = if is_dynamic { Reads::All } else { Reads::AllButManagers };
        let mut update = self.begin_update(target, options.dry_run, reads, fence).await?.by(author);
        loop {
            let seen = update.current();
            let planned = async {
                if listed_uid.is_some_and(|uid| uid != seen.entry.object.uid()) {
                    return Err(target.not_found());
                }
                if let Some(admission) = admission {
                    let versioned = is_dynamic.then(|| seen.versioned());
                    let old = Some(versioned.as_ref().unwrap_or(&seen.value));
                    chain.admit(&AdmissionRequest { old, ..admission }, &mut Value::Null).await?;
                }
                check_preconditions(target, options, seen)?;
                Ok(match plan(target.kind, hooks, &seen.value, options, SystemTime::now()) {
                    Plan::Remove => Next::Remove,
                    Plan::Keep => Next::Keep,
                    Plan::Mark(mut value) => {
                        mark(&mut value);
                        Next::Put(value)
                    }
                })
            };
            let planned: Result<Next, Status> = planned.await;
            match update.commit(planned).await? {
                Some(changed) if changed.gone => return Ok(Deleted::Gone(changed.object)),
                Some(changed) => return Ok(Deleted::Terminating(changed.object)),
                None => {}
            }
        }
    }

    /// What no list shows would stay behind when its namespace goes.
    pub async fn delete_all_unreadable(
        &self,
        kind: &KindRef,
        namespace: &str,
        options: &DeleteOptions,
        fence: Option<&Fence>,
    ) -> Result<(), Status> {
        for (path, unread) in self.storage.all_unread(kind, namespace).await? {
            let (namespace, name) = path.split_once('/').unwrap_or(("", &path));
            self.delete_unreadable(ObjectRef { kind, namespace, name }, &unread, options, fence)
                .await?;
        }
        Ok(())
    }

    /// What lies in the store and cannot be read has no finalizers and no grace to wait for; it
    /// goes as it is, and with it the addresses that it held.
    async fn delete_unreadable(
        &self,
        target: ObjectRef<'_>,
        unread: &Unread,
        options: &DeleteOptions,
        fence: Option<&Fence>,
    ) -> Result<Deleted, Status> {
        if !options.uid.is_empty() || !options.resource_version.is_empty() {
            let why = format!(
                "the preconditions cannot be checked, because the object cannot be read: {}",
                unread.why
            );
            return Err(Status::conflict(target.kind.resource(), target.name, &why));
        }
        let write = Write {
            key: target.key(),
            expected: unread.revision,
            object: None,
            lease: 0,
            guards: Vec::new(),
            more: self.held_by(target).await?.into_iter().map(KeyWrite::Delete).collect(),
        };
        let gone = Arc::new(nameplate(target)?);
        if options.dry_run {
            return Ok(Deleted::Gone(gone));
        }
        match self.commit(target.kind, write, fence).await? {
            Outcome::Done { .. } => Ok(Deleted::Gone(gone)),
            Outcome::Lost { .. } => Err(Status::modified(target.kind.resource(), target.name)),
        }
    }
}

/// All that is known of an object that cannot be read.
fn nameplate(target: ObjectRef<'_>) -> Result<Object, Status> {
    let (api_version, kind) = (target.kind.resource().api_version(), target.kind.name());
    let mut metadata = json!({"name": target.name});
    if !target.namespace.is_empty() {
        metadata["namespace"] = target.namespace.into();
    }
    let json = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
    Object::from_json(Bytes::from(json.to_string())).map_err(Status::internal)
}

fn check_preconditions(
    target: ObjectRef<'_>,
    options: &DeleteOptions,
    seen: &Seen,
) -> Result<(), Status> {
    let (uid, version) = (seen.entry.object.uid(), seen.entry.object.resource_version());
    // Upstream names the kind where it names the resource everywhere else.
    let of = target.kind.resource();
    let of = Resource { plural: target.kind.name().to_owned().into(), ..of.clone() };
    if !options.uid.is_empty() && options.uid != uid {
        let why = format!(
            "the UID in the precondition ({}) does not match the UID in record ({uid}). The object might have been deleted and then recreated",
            options.uid
        );
        return Err(Status::conflict(&of, target.name, &why));
    }
    if !options.resource_version.is_empty() && options.resource_version != version {
        let why = format!(
            "the ResourceVersion in the precondition ({}) does not match the ResourceVersion in record ({version}). The object might have been modified",
            options.resource_version
        );
        return Err(Status::conflict(&of, target.name, &why));
    }
    Ok(())
}

#[derive(Debug, PartialEq)]
enum Plan {
    Remove,
    /// It is on its way already, and this request changes nothing about that.
    Keep,
    Mark(Value),
}

/// A user may write any number; a later end than this no clock can tell.
const GRACE_MAX_SECS: i64 = i32::MAX as i64;

/// What a delete does to the object, by upstream's `BeforeDelete`.
fn plan(
    kind: &KindRef,
    hooks: &dyn Hooks,
    old: &Value,
    options: &DeleteOptions,
    now: SystemTime,
) -> Plan {
    let grace = kind.deletion_grace_seconds(old, options.grace_period_seconds);
    let grace = grace.unwrap_or(0).max(0);
    let propagation = match options.propagation {
        Propagation::Default if kind.orphans() => default_of_orphaning(old),
        propagation => propagation,
    };
    if grace == 0 && !hooks.may_delay_deletion() && is_free(old, propagation) {
        return Plan::Remove;
    }
    let mut new = old.clone();
    set_finalizers(&mut new, propagation);
    let marked = meta::has(old, "deletionTimestamp");
    if !marked {
        kind.begin_deletion(&mut new, Timestamp::seconds(now));
    }
    let held = !meta::finalizers(&new).is_empty() || hooks.blocks_removal(&new);
    if grace == 0 && !held {
        return Plan::Remove;
    }
    if marked {
        let before = meta::number(old, "deletionGracePeriodSeconds").unwrap_or(0);
        // A later request can only shorten the wait, and only if it says how long.
        if options.grace_period_seconds.is_some() && grace < before {
            mark(&mut new, grace, shorten(old, before, grace, now));
        }
    } else {
        mark(&mut new, grace, now + Duration::from_secs(grace.min(GRACE_MAX_SECS).unsigned_abs()));
        if let Some(generation) = meta::number(old, "generation").filter(|g| *g > 0) {
            meta::set(&mut new, "generation", generation + 1);
        }
        hooks.mark_terminating(&mut new);
    }
    if new == *old { Plan::Keep } else { Plan::Mark(new) }
}

/// Whether nobody has to do anything before the object goes, which is seen without a copy of it. Most
/// of a collection is so.
fn is_free(object: &Value, propagation: Propagation) -> bool {
    matches!(propagation, Propagation::Default | Propagation::Background)
        && meta::finalizers(object).is_empty()
}

/// What the object says already comes before what its kind does.
fn default_of_orphaning(object: &Value) -> Propagation {
    if meta::finalizers(object).contains(&FOREGROUND) {
        Propagation::Default
    } else {
        Propagation::Orphan
    }
}

fn mark(object: &mut Value, grace: i64, at: SystemTime) {
    meta::set(object, "deletionTimestamp", Timestamp::seconds(at).to_string());
    meta::set(object, "deletionGracePeriodSeconds", grace);
}

/// The new end: counted from when the first request came, but not in the past. If the clock was
/// set back since, it counts from now.
fn shorten(old: &Value, before: i64, grace: i64, now: SystemTime) -> SystemTime {
    let end = Timestamp::parse(meta::text(old, "deletionTimestamp"));
    let asked = end.map(|end| end.unix() - before + grace).and_then(Timestamp::from_unix);
    let latest = Timestamp::from_unix(Timestamp::seconds(now).unix().saturating_add(grace));
    asked.into_iter().chain(asked.and(latest)).min().map_or(now, |at| at.system_time()).max(now)
}

/// Puts down who deals with the dependents. Nobody asked: as the object says already.
fn set_finalizers(object: &mut Value, propagation: Propagation) {
    let add = match propagation {
        Propagation::Default => return,
        Propagation::Background => None,
        Propagation::Foreground => Some(FOREGROUND),
        Propagation::Orphan => Some(ORPHAN),
    };
    let before = meta::finalizers(object);
    let kept = before.iter().filter(|f| Some(**f) == add || ![FOREGROUND, ORPHAN].contains(f));
    let mut after: Vec<String> = kept.map(|f| (*f).to_owned()).collect();
    after.extend(add.filter(|add| !before.contains(add)).map(str::to_owned));
    if after.is_empty() {
        meta::remove(object, "finalizers");
    } else {
        meta::set(object, "finalizers", after);
    }
}

#[cfg(test)]
mod tests {
    use skiff_proto::resource::{CONFIG_MAPS, JOBS, NAMESPACES, PODS};

    use super::*;
    use crate::registry::hooks::NoHooks;
    use crate::registry::hooks::namespace::Namespaces;

    fn kind(resource: &skiff_proto::Resource) -> KindRef {
        KindRef::builtin(resource).expect("served")
    }

    fn noon() -> SystemTime {
        Timestamp::parse("2024-05-01T12:00:00Z").expect("a time").system_time()
    }

    fn pod(metadata: Value) -> Value {
        json!({"metadata": metadata, "spec": {"nodeName": "n1", "terminationGracePeriodSeconds": 30},
               "status": {"phase": "Running"}})
    }

    fn metadata(plan: Plan) -> Value {
        match plan {
            Plan::Mark(mut value) => value["metadata"].take(),
            other => panic!("not marked: {other:?}"),
        }
    }

    fn grace(seconds: i64) -> DeleteOptions {
        DeleteOptions { grace_period_seconds: Some(seconds), ..DeleteOptions::default() }
    }

    #[test]
    fn a_running_pod_gets_its_grace_period() {
        let options = DeleteOptions::default();
        let marked = plan(
            &kind(&PODS),
            &NoHooks,
            &pod(json!({"name": "web", "generation": 1})),
            &options,
            noon(),
        );
        assert_eq!(
            metadata(marked),
            json!({"name": "web", "generation": 2,
            "deletionGracePeriodSeconds": 30, "deletionTimestamp": "2024-05-01T12:00:30Z"})
        );
    }

    #[test]
    fn grace_zero_removes_at_once() {
        assert_eq!(
            plan(&kind(&PODS), &NoHooks, &pod(json!({"name": "web"})), &grace(0), noon()),
            Plan::Remove
        );
    }

    #[test]
    fn pods_of_a_job_stay_unless_somebody_says_otherwise() {
        let job = json!({"metadata": {"name": "migrate"}});
        let delete = |propagation| {
            let options = DeleteOptions { propagation, ..DeleteOptions::default() };
            plan(&kind(&JOBS), &NoHooks, &job, &options, noon())
        };
        assert_eq!(metadata(delete(Propagation::Default))["finalizers"], json!(["orphan"]));
        assert_eq!(delete(Propagation::Background), Plan::Remove);
    }

    #[test]
    fn a_pod_without_a_node_goes_at_once() {
        let pod = json!({"metadata": {"name": "web"}, "spec": {"terminationGracePeriodSeconds": 30},
                         "status": {"phase": "Pending"}});
        assert_eq!(
            plan(&kind(&PODS), &NoHooks, &pod, &DeleteOptions::default(), noon()),
            Plan::Remove
        );
    }

    #[test]
    fn a_second_request_only_shortens() {
        let marked = pod(json!({"name": "web", "deletionGracePeriodSeconds": 30,
                                "deletionTimestamp": "2024-05-01T12:00:20Z"}));
        let again = |options| plan(&kind(&PODS), &NoHooks, &marked, &options, noon());
        assert_eq!(again(DeleteOptions::default()), Plan::Keep);
        assert_eq!(again(grace(60)), Plan::Keep);
        assert_eq!(metadata(again(grace(20)))["deletionTimestamp"], "2024-05-01T12:00:10Z");
        // What would lie in the past is now.
        assert_eq!(metadata(again(grace(5)))["deletionTimestamp"], "2024-05-01T12:00:00Z");
    }

    #[test]
    fn finalizers_hold_it_back() {
        let held = json!({"metadata": {"name": "c", "finalizers": ["a.example/x"]}});
        let marked = plan(&kind(&CONFIG_MAPS), &NoHooks, &held, &DeleteOptions::default(), noon());
        assert_eq!(
            metadata(marked),
            json!({"name": "c", "finalizers": ["a.example/x"],
            "deletionGracePeriodSeconds": 0, "deletionTimestamp": "2024-05-01T12:00:00Z"})
        );
    }

    #[test]
    fn propagation_becomes_a_finalizer() {
        let plain = json!({"metadata": {"name": "c"}});
        let with = |propagation| {
            let options = DeleteOptions { propagation, ..DeleteOptions::default() };
            plan(&kind(&CONFIG_MAPS), &NoHooks, &plain, &options, noon())
        };
        assert_eq!(with(Propagation::Background), Plan::Remove);
        assert_eq!(
            metadata(with(Propagation::Foreground))["finalizers"],
            json!(["foregroundDeletion"])
        );
        assert_eq!(metadata(with(Propagation::Orphan))["finalizers"], json!(["orphan"]));
    }

    #[test]
    fn a_namespace_becomes_terminating() {
        let namespace = json!({"metadata": {"name": "x"}, "spec": {"finalizers": ["kubernetes"]},
                               "status": {"phase": "Active"}});
        let Plan::Mark(marked) =
            plan(&kind(&NAMESPACES), &Namespaces, &namespace, &DeleteOptions::default(), noon())
        else {
            panic!("must wait for its finalizers");
        };
        assert_eq!(marked["status"]["phase"], "Terminating");
        assert_eq!(
            plan(&kind(&NAMESPACES), &Namespaces, &marked, &DeleteOptions::default(), noon()),
            Plan::Keep
        );
    }
}
