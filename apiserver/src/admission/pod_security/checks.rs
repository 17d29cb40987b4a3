//! Evaluates a pod against a level of the Pod Security Standards.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;
use skiff_kinds::validation::{list, text};

use super::policy::{Level, Standard, Version};
use super::{baseline, restricted};

/// One failed check: a short reason, and the fields that caused it.
pub struct Violation {
    reason: &'static str,
    detail: String,
}

impl Violation {
    pub fn new(reason: &'static str, detail: String) -> Self {
        Self { reason, detail }
    }
}

/// All failed checks of a pod. It is displayed as `reason (detail), reason (detail)`.
pub struct Violations(Vec<Violation>);

impl Violations {
    pub fn reasons(&self) -> String {
        self.0.iter().map(|violation| violation.reason).collect::<Vec<_>>().join(", ")
    }
}

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, Violation { reason, detail }) in self.0.iter().enumerate() {
            f.write_str(if at > 0 { ", " } else { "" })?;
            match detail.as_str() {
                "" => f.write_str(reason)?,
                detail => write!(f, "{reason} ({detail})")?,
            }
        }
        Ok(())
    }
}

pub type Check = fn(&Pod<'_>) -> Option<Violation>;

/// Checks a pod or a pod template. `None`: it meets the standard.
pub fn evaluate(standard: Standard, pod: &Value) -> Option<Violations> {
    let restricted = match standard.level {
        Level::Privileged => return None,
        Level::Baseline => &[],
        Level::Restricted => restricted::CHECKS,
    };
    let pod = Pod { annotations: &pod["metadata"]["annotations"], spec: &pod["spec"], standard };
    let checks = baseline::CHECKS.iter().chain(restricted);
    let violations: Vec<Violation> = checks.filter_map(|check| check(&pod)).collect();
    (!violations.is_empty()).then_some(Violations(violations))
}

/// A pod, and the standard that it is checked against.
pub struct Pod<'a> {
    pub annotations: &'a Value,
    pub spec: &'a Value,
    standard: Standard,
}

impl<'a> Pod<'a> {
    /// True if the standard is that of Kubernetes 1.`minor` or later.
    pub fn since(&self, minor: i64) -> bool {
        self.standard.version >= Version::Minor(minor)
    }

    /// True if a restricted check from 1.`minor` applies. It then replaces its baseline check.
    pub fn restricted_since(&self, minor: i64) -> bool {
        self.standard.level == Level::Restricted && self.since(minor)
    }

    /// Root in a user namespace is not root on the host, so some checks do not apply.
    pub fn exempt_by_user_namespace(&self) -> bool {
        self.since(35) && self.spec["hostUsers"] == false
    }

    /// Windows pods cannot set the Linux-only fields that the restricted level requires.
    pub fn exempt_by_os(&self) -> bool {
        self.since(25) && self.spec["os"]["name"] == "windows"
    }

    pub fn containers(&self) -> impl Iterator<Item = &'a Value> + use<'a> {
        let spec = self.spec;
        let lists = ["initContainers", "containers", "ephemeralContainers"];
        lists.into_iter().flat_map(move |key| list(spec, key))
    }

    /// The containers for which `find` returns forbidden values, and those values.
    pub fn find_in_containers<I: IntoIterator<Item: Into<String>>>(
        &self,
        find: impl Fn(&'a Value) -> I,
    ) -> Offenders<'a> {
        let mut offenders = Offenders::default();
        for container in self.containers() {
            let mut values = find(container).into_iter().map(Into::into).peekable();
            if values.peek().is_some() {
                offenders.containers.push(text(container, "name"));
                offenders.values.extend(values);
            }
        }
        offenders
    }

    /// The same for the `securityContext` of the containers and of the pod.
    pub fn find_in_contexts<I: IntoIterator<Item: Into<String>>>(
        &self,
        find: impl Fn(&'a Value) -> I,
    ) -> Offenders<'a> {
        let mut offenders = self.find_in_containers(|container| find(&container[CONTEXT]));
        for value in find(&self.spec[CONTEXT]) {
            offenders.pod = true;
            offenders.values.insert(value.into());
        }
        offenders
    }

    /// The containers whose `securityContext` matches, as `containers "a", "b"`.
    pub fn containers_where(&self, matches: impl Fn(&Value) -> bool) -> Option<String> {
        self.find_in_containers(|container| matches(&container[CONTEXT]).then_some("")).subject()
    }

    /// The same including the pod's own, as `pod and container "a"`.
    pub fn contexts_where(&self, matches: impl Fn(&Value) -> bool) -> Option<String> {
        self.find_in_contexts(|context| matches(context).then_some("")).subject()
    }
}

pub const CONTEXT: &str = "securityContext";

/// Where a pod sets forbidden values.
#[derive(Default)]
pub struct Offenders<'a> {
    pod: bool,
    pub containers: Vec<&'a str>,
    pub values: BTreeSet<String>,
}

impl Offenders<'_> {
    /// `pod and containers "a", "b"`, or `None` if there are no offenders.
    pub fn subject(&self) -> Option<String> {
        let pod = self.pod.then(|| "pod".to_owned());
        joined([pod, named("container", &self.containers)], " and ")
    }
}

/// The parts that are present, or `None` if there are none.
pub fn joined<const N: usize>(parts: [Option<String>; N], separator: &str) -> Option<String> {
    parts.into_iter().flatten().reduce(|all, part| all + separator + &part)
}

/// `"a", "b"`
pub fn quoted(items: impl IntoIterator<Item: fmt::Display>) -> String {
    items.into_iter().map(|item| format!("\"{item}\"")).collect::<Vec<_>>().join(", ")
}

/// `volumes "a", "b"`, or `None` if there are no names.
pub fn named(noun: &str, names: &[&str]) -> Option<String> {
    (!names.is_empty()).then(|| format!("{} {}", plural(noun, names.len()), quoted(names)))
}

pub fn plural(noun: &str, count: usize) -> String {
    if count == 1 { noun.to_owned() } else { format!("{noun}s") }
}

/// The verb for `count` subjects.
pub fn uses(count: usize) -> &'static str {
    if count == 1 { "uses" } else { "use" }
}
