//! What the checks read. A method returns `None` for what is not known, and notes it as unchecked.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::Value;
use skiff_client::ResourceInfo;
use skiff_proto::copies::Copies;
use skiff_proto::model::{
    Change, DeniedRequest, IngressReport, PathReport, Records, TracedContainer, TracedLookup,
    TracedPod, TracedRoute,
};
use skiff_proto::resource::EVENTS;
use skiff_proto::{ObjectKey, Resource, Status};

use super::observe::{Answer, Filter, NO_RESPONSE, Query};
use crate::fields::{Reference, name, namespace, text, time, uid};
use crate::finding::{ContainerLog, Finding, shorten};
use crate::local::LocalCluster;
use crate::snapshot::objects::Objects;

const MAX_UNCHECKED: usize = 20;
const MAX_WARNINGS: usize = 20;
/// How long a new object may wait for its controller.
pub(crate) const GRACE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub objects: &'a Objects,
    pub now: SystemTime,
    notes: Option<&'a Mutex<Notes>>,
    /// How many references that may form a cycle have led here.
    pub(crate) depth: usize,
}

#[derive(Default)]
pub struct Notes {
    pub checked: Vec<&'static str>,
    pub unchecked: Vec<String>,
    pub warnings: Vec<Finding>,
    pub observed: Vec<(Reference, String)>,
}

impl<'a> Facts<'a> {
    pub fn new(objects: &'a Objects, now: SystemTime) -> Self {
        Self { objects, now, notes: None, depth: 0 }
    }

    /// Also returns what `checks` have checked, and what they could not.
    pub fn noting<T>(self, checks: impl FnOnce(Facts<'_>) -> T) -> (T, Notes) {
        let notes = Mutex::default();
        let result =
            checks(Facts { objects: self.objects, now: self.now, notes: Some(&notes), depth: 0 });
        (result, notes.into_inner())
    }

    /// For hints, on which no verdict depends.
    pub(crate) fn quiet(self) -> Self {
        Self { notes: None, ..self }
    }

    pub(crate) fn deeper(self) -> Self {
        Self { depth: self.depth + 1, ..self }
    }

    pub(crate) fn checked(self, what: &'static str) {
        if let Some(mut notes) = self.notes.map(Mutex::lock)
            && !notes.checked.contains(&what)
        {
            notes.checked.push(what);
        }
    }

    pub(crate) fn unchecked<T>(self, what: impl AsRef<str>) -> Option<T> {
        let (mut notes, what) = (self.notes?.lock(), shorten(what.as_ref()));
        if notes.unchecked.len() < MAX_UNCHECKED && !notes.unchecked.contains(&what) {
            notes.unchecked.push(what);
        }
        None
    }

    /// Notes something that may be intended. It does not hide what later checks find.
    pub(crate) fn warn(self, finding: Finding) {
        if let Some(mut notes) = self.notes.map(Mutex::lock)
            && notes.warnings.len() < MAX_WARNINGS
            && notes.warnings.iter().all(|known| known.key != finding.key)
        {
            notes.warnings.push(finding);
        }
    }

    /// Notes a figure, which is shown if the object is the one that the user has named.
    pub(crate) fn observe(self, object: &Value, text: &str) {
        if let Some(mut notes) = self.notes.map(Mutex::lock) {
            notes.observed.push((Reference::to(object), text.to_owned()));
        }
    }

    /// Zero if there is no timestamp.
    pub(crate) fn since(self, timestamp: &Value) -> Duration {
        time(timestamp).map_or(Duration::ZERO, |at| at.elapsed_at(self.now))
    }

    pub(crate) fn is_new(self, object: &Value) -> bool {
        self.since(&object["metadata"]["creationTimestamp"]) <= GRACE
    }

    fn ask(self, what: &str, query: Query) -> Option<&'a Answer> {
        let answer = self.objects.observed.answers.get(&query);
        self.objects.observed.used.lock().insert(query);
        let why = match answer {
            Some((Ok(answer), _)) => return Some(answer),
            Some((Err(status), _)) if status.code == 403 => "forbidden",
            Some((Err(status), _)) => &status.message,
            None => "no response yet",
        };
        self.unchecked(format!("{what}: {why}"))
    }

    /// A list that is already there: a watched one, or a fetched one of the namespace `fetched`.
    fn loaded(self, resource: &Resource, namespace: &str, fetched: &str) -> Option<&'a Objects> {
        if self.objects.covers(resource, namespace) {
            return Some(self.objects);
        }
        match self.objects.observed.answers.get(&Query::List(
            resource.clone(),
            fetched.into(),
            Filter::All,
        )) {
            Some((Ok(Answer::List(objects)), _)) => Some(objects),
            _ => None,
        }
    }

    /// The result may have more objects than `filter` selects.
    pub(crate) fn load(
        self,
        resource: &Resource,
        namespace: &str,
        filter: Filter,
    ) -> Option<&'a Objects> {
        // A fetched list stays current only while it is asked for.
        let is_whole =
            namespace.is_empty() && filter == Filter::All && !self.objects.covers(resource, "");
        self.loaded(resource, namespace, "").filter(|_| !is_whole).or_else(|| {
            match self
                .ask(&resource.plural, Query::List(resource.clone(), namespace.into(), filter))?
            {
                Answer::List(objects) => Some(objects),
                _ => None,
            }
        })
    }

    /// An empty namespace stands for all.
    pub fn list(self, resource: &Resource, namespace: &str) -> Option<Vec<&'a Value>> {
        Some(self.load(resource, namespace, Filter::All)?.list(resource, namespace).collect())
    }

    /// For checks in which an absent object proves nothing.
    pub(crate) fn each(
        self,
        resource: &Resource,
        namespace: &str,
    ) -> std::vec::IntoIter<&'a Value> {
        self.list(resource, namespace).unwrap_or_default().into_iter()
    }

    pub(crate) fn owned_by(self, resource: &Resource, owner: &Value) -> Option<Vec<&'a Value>> {
        Some(self.load(resource, namespace(owner), Filter::All)?.owned_by(resource, owner))
    }

    /// `Some(None)` if the object does not exist.
    pub(crate) fn get(
        self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Option<Option<&'a Value>> {
        match self
            .loaded(resource, namespace, "")
            .or_else(|| self.loaded(resource, namespace, namespace))
        {
            Some(objects) => Some(objects.get(resource, namespace, name)),
            None => self.get_whole(resource, namespace, name),
        }
    }

    /// With the large fields that lists drop.
    pub(crate) fn get_whole(
        self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Option<Option<&'a Value>> {
        if name.is_empty() || name.contains(['/', '%']) {
            return Some(None);
        }
        match self
            .ask(&resource.plural, Query::Get(resource.clone(), ObjectKey::new(namespace, name)))?
        {
            Answer::Object(object) => Some(Some(object)),
            _ => Some(None),
        }
    }

    pub(crate) fn find(
        self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Option<&'a Value> {
        self.get(resource, namespace, name)?
    }

    /// The latest first. Events expire, so their absence proves nothing.
    pub(crate) fn events(self, object: &Value, reason: &str) -> Vec<&'a Value> {
        let all =
            self.quiet().load(&EVENTS, namespace(object), Filter::Field("reason", reason.into()));
        all.iter()
            .flat_map(|all| all.events(object))
            .filter(|event| event["reason"] == reason)
            .collect()
    }

    /// The latest message of the first reason that has one.
    pub(crate) fn event(self, object: &Value, reasons: &[&str]) -> Option<&'a str> {
        let event =
            reasons.iter().find_map(|reason| self.events(object, reason).into_iter().next())?;
        event["message"].as_str()
    }

    pub(crate) fn kinds(self) -> Option<&'a [ResourceInfo]> {
        let Answer::Kinds(kinds) = self.ask("API discovery", Query::Kinds)? else {
            return None;
        };
        Some(kinds)
    }

    pub(crate) fn sockets(self, pod: &Value, port: u16, protocol: &str) -> Option<&'a TracedPod> {
        let (node, what) = (text(pod, &["spec", "nodeName"]).into(), "open ports (nodes/trace)");
        let query =
            Query::Sockets { node, pod_uid: uid(pod).into(), port, protocol: protocol.into() };
        let Answer::Node(status) = self.ask(what, query)? else {
            return None;
        };
        self.checked("open ports");
        status.pod.as_ref().or_else(|| self.unchecked(what))
    }

    pub(crate) fn ingress(self, node: &Value) -> Option<&'a IngressReport> {
        let what = format!("the ingress of node {} (nodes/trace)", name(node));
        let Answer::Node(status) = self.ask(&what, Query::Ingress { node: name(node).into() })?
        else {
            return None;
        };
        let report = status.ingress_report.as_ref();
        report
            .or_else(|| self.unchecked(format!("{what}: it is starting, or has an older version")))
    }

    /// Notes a node that does not respond, because its pods keep their last status for a while.
    pub(crate) fn contact(self, node: &str) {
        if let Some(why) = self.silence(node) {
            self.unchecked::<()>(format!("the pods on node {node}: {why}"));
        }
    }

    /// The error, if the API server cannot reach a node.
    pub(crate) fn silence(self, node: &str) -> Option<&'a str> {
        let status = self.failure(Query::Ingress { node: node.into() })?;
        (status.code >= 500).then_some(status.message.as_str())
    }

    /// Whether a node keeps a connection open to the API server's port.
    pub(crate) fn has_tunnel(self, node: &str) -> bool {
        let answer = self.quiet().ask("", Query::Ingress { node: node.into() });
        matches!(answer, Some(Answer::Node(status)) if status.has_tunnel)
    }

    /// Whether a node responds, unless the request needs its container runtime.
    pub(crate) fn is_runtime_stuck(self, node: &str) -> bool {
        // The kubelet calls the runtime before it looks for the container.
        let query = Query::Container { node: node.into(), pod_uid: "-".into(), name: "-".into() };
        self.failure(query).is_some_and(|status| status.is(NO_RESPONSE))
            && self.silence(node).is_none()
    }

    /// Makes a query, and returns its error without noting it.
    pub(crate) fn failure(self, query: Query) -> Option<&'a Status> {
        self.quiet().ask("", query.clone());
        self.objects.observed.answers.get(&query)?.0.as_ref().err()
    }

    /// Makes a node check its paths to the other nodes.
    pub(crate) fn paths(self, node: &str) -> Option<&'a PathReport> {
        let query = Query::Paths { node: node.into() };
        // Other Kubernetes distributions have no nodes/trace.
        if self.failure(query.clone()).is_some_and(|status| status.code == 404) {
            return None;
        }
        let what = format!("the paths from node {node} to other nodes (nodes/trace)");
        let Answer::Node(status) = self.ask(&what, query)? else {
            return None;
        };
        let Some(report) = &status.path_report else {
            return self.unchecked(format!("{what}: it runs an earlier version"));
        };
        if !report.disabled {
            self.checked("the paths between nodes");
        }
        Some(report)
    }

    /// Also `None` if the server keeps no such record.
    pub(crate) fn denials(self, namespace: &str, account: &str) -> Option<&'a [DeniedRequest]> {
        let query = Query::Denials(ObjectKey::new(namespace, account));
        let Answer::Denials(denials) = self.ask("serviceaccounts", query)? else {
            return None;
        };
        self.checked("denied requests at this API server");
        Some(&denials.requests)
    }

    /// The changes in a namespace that the user may read, the oldest first.
    pub fn history(self, namespace: &str) -> &'a [Change] {
        match self.ask("the history", Query::History(namespace.into())) {
            Some(Answer::History(history)) => &history.changes,
            _ => &[],
        }
    }

    /// Also `None` if the server keeps no such records.
    pub fn records(self, namespace: &str, subresource: &'static str) -> Option<&'a Records> {
        let what = format!("the recorded {subresource}");
        match self.ask(&what, Query::Records(namespace.into(), subresource))? {
            Answer::Records(records) => Some(records),
            _ => None,
        }
    }

    /// Also `None` if the server keeps no such list.
    pub(crate) fn copies(self, namespace: &str) -> Option<&'a Copies> {
        match self.ask("the copies of claims", Query::Copies(namespace.into()))? {
            Answer::Copies(copies) => Some(copies),
            _ => None,
        }
    }

    pub(crate) fn container(self, pod: &Value, name: &str) -> Option<&'a TracedContainer> {
        let (node, pod_uid) = (text(pod, &["spec", "nodeName"]).into(), uid(pod).into());
        match self.ask(
            "a container's user (nodes/trace)",
            Query::Container { node, pod_uid, name: name.into() },
        )? {
            Answer::Node(status) => status.container.as_ref(),
            _ => None,
        }
    }

    pub(crate) fn route(self, pod: &Value, destination: IpAddr) -> Option<&'a TracedRoute> {
        let (node, source) =
            (text(pod, &["spec", "nodeName"]).into(), pod["status"]["podIP"].as_str()?.into());
        match self.ask("a route (nodes/trace)", Query::Route { node, source, destination })? {
            Answer::Node(status) => status.outcomes.first()?.route.as_ref(),
            _ => None,
        }
    }

    /// The names that a pod's resolver tries for one, with their answers.
    pub(crate) fn lookups(self, pod: &Value, name: &str) -> Option<&'a [TracedLookup]> {
        let (node, pod_uid) = (text(pod, &["spec", "nodeName"]).into(), uid(pod).into());
        match self
            .ask("a name (nodes/trace)", Query::Lookup { node, pod_uid, name: name.into() })?
        {
            Answer::Node(status) => Some(&status.pod.as_ref()?.lookups),
            _ => None,
        }
    }

    pub(crate) fn local(self) -> Option<&'a LocalCluster> {
        self.objects.observed.local.as_deref()
    }

    /// See [`crate::local::Machine::shadowed`].
    pub(crate) fn shadowed(self, node: &str, path: &str) -> Option<&'a Path> {
        match self.ask("hostPath", Query::Shadowed { node: node.into(), path: path.into() })? {
            Answer::Path(seen_at) => Some(seen_at),
            _ => None,
        }
    }

    pub(crate) fn log(self, pod: &Value, log: &ContainerLog) -> &'a [String] {
        self.log_of(&Reference::to(pod), log)
    }

    pub(crate) fn log_of(self, pod: &Reference, log: &ContainerLog) -> &'a [String] {
        match self.ask("logs", Query::Log(ObjectKey::new(&*pod.namespace, &*pod.name), log.clone()))
        {
            Some(Answer::Log(lines)) => lines,
            _ => &[],
        }
    }
}
