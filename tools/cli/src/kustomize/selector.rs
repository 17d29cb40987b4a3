//! Which objects a patch or a replacement is about.

use std::collections::BTreeMap;

use anyhow::Context;
use regex::Regex;
use serde_json::Value;

use super::kustomization::Selector;
use super::resource::{Id, Resource};

pub struct Matcher {
    group: Pattern,
    version: Pattern,
    kind: Pattern,
    name: Pattern,
    namespace: Pattern,
    labels: skiff_proto::Selector,
    annotations: skiff_proto::Selector,
}

/// A regular expression for a whole string. An empty one matches anything.
struct Pattern(Option<Regex>);

impl Pattern {
    fn new(pattern: &str) -> anyhow::Result<Self> {
        let regex = (!pattern.is_empty()).then(|| Regex::new(&format!("^(?:{pattern})$")));
        Ok(Self(regex.transpose().with_context(|| format!("invalid pattern {pattern:?}"))?))
    }

    fn is_match(&self, text: &str) -> bool {
        self.0.as_ref().is_none_or(|regex| regex.is_match(text))
    }
}

impl Matcher {
    pub fn new(selector: &Selector) -> anyhow::Result<Self> {
        Ok(Self {
            group: Pattern::new(&selector.group)?,
            version: Pattern::new(&selector.version)?,
            kind: Pattern::new(&selector.kind)?,
            name: Pattern::new(&selector.name)?,
            namespace: Pattern::new(&selector.namespace)?,
            labels: skiff_proto::Selector::parse(&selector.label_selector)?,
            annotations: skiff_proto::Selector::parse(&selector.annotation_selector)?,
        })
    }

    /// Matches the current and the original name, as the target of a patch does.
    pub fn matches(&self, resource: &Resource) -> bool {
        self.matches_as(resource, &resource.first_id())
    }

    /// Also matches the names in between, as the selectors of a replacement do.
    pub fn matches_any_name(&self, resource: &Resource) -> bool {
        resource.is_known_as(|id| self.matches_as(resource, id))
    }

    fn matches_as(&self, resource: &Resource, earlier: &Id) -> bool {
        let now = resource.id();
        let in_namespace = |id: &Id| {
            self.namespace.is_match(if id.namespace.is_empty() { "default" } else { &id.namespace })
        };
        let pairs = |field: &str| -> BTreeMap<String, String> {
            let pairs = resource.object["metadata"][field].as_object().into_iter().flatten();
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            pairs.map(|(key, value)| (key.clone(), text(value))).collect()
        };
        self.kind.is_match(&now.kind)
            && self.group.is_match(now.gvk().group)
            && self.version.is_match(now.gvk().version)
            && (self.name.is_match(&now.name) || self.name.is_match(&earlier.name))
            && (in_namespace(&now) || in_namespace(earlier))
            && self.labels.matches(&pairs("labels"))
            && self.annotations.matches(&pairs("annotations"))
    }
}
