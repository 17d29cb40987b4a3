//! The subresources `history` of any object and `lastlog` of a pod. Both outlive their object.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::json;
use skiff_client::Target;
use skiff_proto::model::{ALL_NAMESPACES, Change, LastContainerLog, LastLog};
use skiff_proto::resource::{NAMESPACES, PODS};
use skiff_proto::{FieldSelector, Object, Resource, Status, Timestamp};

use super::caller::{Caller, scope};
use super::tokens::answer;
use crate::authz::{Attributes, Request};
use crate::storage::ObjectRef;

/// The part of a change that selects it.
#[derive(Deserialize, Default)]
#[serde(default)]
struct Subject {
    time: Option<Timestamp>,
    #[serde(rename = "apiVersion")]
    api_version: String,
    resource: String,
    namespace: String,
    name: String,
    uid: String,
}

/// Each line with its subject, the oldest first.
fn lines(values: &[Bytes]) -> Vec<(Subject, &[u8])> {
    let lines = values.iter().flat_map(|value| value.split(|byte| *byte == b'\n'));
    let parsed = lines.filter_map(|line| Some((serde_json::from_slice(line).ok()?, line)));
    let mut parsed: Vec<(Subject, &[u8])> = parsed.collect();
    parsed.sort_by_key(|(subject, line)| (subject.time.map(|time| time.system_time()), *line));
    parsed.dedup_by_key(|(_, line)| *line);
    parsed
}

impl Caller {
    /// Whether the user may get an object. `resource` is such as `deployments.apps`. Unlike a
    /// request, it is not reported as denied.
    pub(super) fn may_get(&self, resource: &str, namespace: &str, name: &str) -> bool {
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        self.may(Attributes { verb: "get", group, resource, namespace, name, ..Default::default() })
    }

    fn may(&self, attributes: Attributes<'_>) -> bool {
        self.registry.gate.authorizers.decide(&self.user, &Request::Resource(attributes)).allows()
    }

    /// The UID of the object that has the subject's name, or that had it last. A permission for one
    /// name covers only that object, because an earlier one may have had another owner.
    async fn latest_uid(&self, of: &Subject, lines: &[(Subject, &[u8])]) -> Result<String, Status> {
        let same = lines.iter().rev().map(|(subject, _)| subject).find(|other| {
            other.name == of.name
                && other.resource == of.resource
                && other.namespace == of.namespace
        });
        let latest = same.unwrap_or(of);
        let (plural, group) = latest.resource.split_once('.').unwrap_or((&latest.resource, ""));
        let version = latest.api_version.rsplit('/').next().unwrap_or_default();
        let resource = Resource {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            plural: plural.to_owned().into(),
        };
        let storage = &self.registry.storage;
        // The object may exist in another version of its kind, so no record is known to be its own.
        let Ok(kind) = storage.kind(&resource) else { return Ok(String::new()) };
        let target = ObjectRef { kind: &kind, namespace: &of.namespace, name: &of.name };
        match storage.read_stored(target).await {
            Ok(entry) => Ok(entry.object.uid().to_owned()),
            Err(status) if status.is_not_found() => Ok(latest.uid.clone()),
            Err(status) => Err(status),
        }
    }

    fn is_retained(&self, subject: &Subject, now: SystemTime) -> bool {
        subject.time.is_some_and(|time| time.elapsed_at(now) < self.registry.history.retention())
    }

    /// The history of a Namespace includes the objects in it that the user may get.
    pub(super) async fn history(&self, target: &Target) -> Result<Arc<Object>, Status> {
        let (history, resource) = (&self.registry.history, target.resource.group_resource());
        let is_namespace = target.resource == NAMESPACES;
        let values = if !is_namespace {
            let kind = self.authorize_object("get", &target.clone().subresource("")).await?;
            history.read(Some(scope(&kind, target))).await?
        } else if self.user.is_anonymous() {
            return Err(crate::authn::unauthorized());
        } else if target.name == ALL_NAMESPACES {
            history.read(None).await?
        } else {
            [history.read(Some(&target.name)).await?, history.read(Some("")).await?].concat()
        };
        let namespaces = self.registry.storage.hub().filled(&NAMESPACES);
        // A role in a namespace does not cover an earlier namespace of that name.
        let is_current = |subject: &Subject| {
            let entry = namespaces.as_ref().and_then(|cache| cache.get(&subject.name));
            entry.is_some_and(|entry| entry.object.uid() == subject.uid)
        };
        let (lines, now, mut allowed) = (lines(&values), SystemTime::now(), HashMap::new());
        let mut latest = HashMap::new();
        let mut changes = Vec::new();
        for (subject, line) in &lines {
            let Subject { namespace, name, .. } = subject;
            let is_selected = (subject.resource == resource && *name == target.name)
                || (is_namespace && (target.name == ALL_NAMESPACES || !namespace.is_empty()));
            let is_own_scope = subject.resource == "namespaces" && is_current(subject);
            let place = if is_own_scope { name } else { namespace };
            if !is_selected || !self.is_retained(subject, now) {
                continue;
            }
            let may_get_all = *allowed
                .entry((&subject.resource, place))
                .or_insert_with(|| self.may_get(&subject.resource, place, ""));
            if may_get_all {
                changes.push(*line);
            } else if self.may_get(&subject.resource, place, name) {
                let uid = match latest.entry((&subject.resource, namespace, name)) {
                    Entry::Occupied(known) => known.into_mut(),
                    Entry::Vacant(new) => new.insert(self.latest_uid(subject, &lines).await?),
                };
                if *uid == subject.uid {
                    changes.push(*line);
                }
            }
        }
        let head = format!(
            r#"{{"apiVersion":"skiff.dev/v1","kind":"History","metadata":{},"retentionSeconds":{},"changes":["#,
            json!({"name": target.name}),
            history.retention().as_secs()
        );
        let json = [head.as_bytes(), &changes.join(&b','), b"]}"].concat();
        Object::from_json(json.into()).map(Arc::new).map_err(Status::internal)
    }

    /// The changes that removed a pod, the oldest first. The caller authorizes the user.
    pub(super) async fn ended_pods(&self, namespace: Option<&str>) -> Result<Vec<Change>, Status> {
        let (values, now) = (self.registry.history.read(namespace).await?, SystemTime::now());
        let pods = lines(&values).into_iter();
        let pods = pods.filter(|(of, _)| of.resource == "pods" && self.is_retained(of, now));
        let changes = pods.filter_map(|(_, line)| serde_json::from_slice::<Change>(line).ok());
        Ok(changes.filter(|change| change.ended.is_some()).collect())
    }

    /// Of the latest pod with this name that was removed.
    pub(super) async fn last_log(&self, target: &Target) -> Result<Arc<Object>, Status> {
        let log = target.clone().subresource("log");
        self.authorize("get", &log, &FieldSelector::default()).await?;
        let all = self.ended_pods(Some(&target.namespace)).await?;
        let mut latest = all.iter().rev().filter(|change| change.name == target.name);
        let Some((pod, ended)) = latest.find_map(|pod| Some((pod, pod.ended.as_ref()?))) else {
            return Err(Status::not_found(&PODS, &target.name));
        };
        // A permission for one name covers only the pod that has it now, or that had it last.
        let all_logs = Attributes {
            verb: "get",
            resource: "pods",
            subresource: "log",
            namespace: &target.namespace,
            ..Attributes::default()
        };
        if !self.may(all_logs)
            && self.registry.storage.lookup(&PODS, &pod.namespace, &pod.name).await?.is_some()
        {
            return Err(Status::not_found(&PODS, &target.name));
        }
        let read = |container, previous| {
            self.registry.egress.last_log(&ended.node, pod, container, previous)
        };
        let logs = ended.containers.iter().map(|container| async {
            let (current, previous) =
                tokio::try_join!(read(&container.name, false), read(&container.name, true))?;
            let (name, init) = (container.name.clone(), container.init);
            Ok(LastContainerLog { name, init, current, previous })
        });
        let containers = join_all(logs).await.into_iter().collect::<Result<_, Status>>()?;
        let log = json!(LastLog { node: ended.node.clone(), containers });
        answer(&document("LastLog", &target.name, log))
    }
}

pub(super) fn document(kind: &str, name: &str, mut fields: serde_json::Value) -> serde_json::Value {
    fields["apiVersion"] = "skiff.dev/v1".into();
    fields["kind"] = kind.into();
    fields["metadata"] = json!({"name": name});
    fields
}
