//! The audit.k8s.io/v1 Policy: which requests are logged, and in how much detail. Pure.

use serde::{Deserialize, Serialize};
use skiff_kinds::path::Path;
use skiff_kinds::validation::Errors;
use skiff_proto::names;

use super::event::ObjectRef;
use crate::authn::User;
use crate::config_file::{self, ConfigError};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    #[default]
    None,
    Metadata,
    Request,
    RequestResponse,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Policy {
    #[serde(rename = "metadata")]
    _metadata: serde::de::IgnoredAny,
    rules: Vec<Rule>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Rule {
    level: Option<Level>,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<GroupResources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// What rules are matched against.
pub struct Attributes<'a> {
    /// The authenticated user, before impersonation. `None` if authentication failed.
    pub user: Option<&'a User>,
    pub verb: &'a str,
    pub path: &'a str,
    /// `None` for a non-resource request.
    pub object: Option<&'a ObjectRef>,
}

/// How one request is logged.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub level: Level,
    pub omit_stages: Vec<Stage>,
    pub omit_managed_fields: bool,
}

impl Policy {
    pub fn load(path: &std::path::Path) -> Result<Self, ConfigError> {
        Self::parse(&config_file::read(path)?)
    }

    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let policy: Self = config_file::decode(text, &["audit.k8s.io/v1"], "Policy")?;
        let (list, mut errors) = (Path::ROOT.field("rules"), Errors::default());
        if policy.rules.is_empty() {
            errors.required(&list, "a policy needs at least one rule");
        }
        for (index, rule) in policy.rules.iter().enumerate() {
            rule.validate(&list.index(index), &mut errors);
        }
        config_file::check(errors).map(|()| policy)
    }

    /// The first matching rule decides. Without one, the request is not logged.
    pub(super) fn evaluate(&self, request: &Attributes<'_>) -> Decision {
        let rule = self.rules.iter().find(|rule| rule.matches(request));
        rule.map_or_else(Decision::default, |rule| Decision {
            level: rule.level.unwrap_or_default(),
            omit_stages: [&self.omit_stages[..], &rule.omit_stages[..]].concat(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        })
    }
}

/// An empty list matches everything.
fn allows(list: &[String], matches: impl Fn(&str) -> bool) -> bool {
    list.is_empty() || list.iter().any(|item| matches(item))
}

impl Rule {
    fn is_for_resources(&self) -> bool {
        !self.resources.is_empty() || !self.namespaces.is_empty()
    }

    fn matches(&self, request: &Attributes<'_>) -> bool {
        allows(&self.users, |name| request.user.is_some_and(|user| user.name == name))
            && allows(&self.user_groups, |group| request.user.is_some_and(|u| u.in_group(group)))
            && allows(&self.verbs, |verb| verb == request.verb)
            && match request.object {
                Some(object) => self.matches_object(object),
                None => self.matches_path(request.path),
            }
    }

    fn matches_object(&self, object: &ObjectRef) -> bool {
        self.non_resource_urls.is_empty()
            && allows(&self.namespaces, |namespace| namespace == object.namespace)
            && (self.resources.is_empty() || self.resources.iter().any(|r| r.matches(object)))
    }

    fn matches_path(&self, path: &str) -> bool {
        !self.is_for_resources()
            && allows(&self.non_resource_urls, |url| match url.strip_suffix('*') {
                Some(prefix) => path.starts_with(prefix),
                None => path == url,
            })
    }

    fn validate(&self, path: &Path<'_>, errors: &mut Errors) {
        if self.level.is_none() {
            errors.required(&path.field("level"), "");
        }
        let urls = path.field("nonResourceURLs");
        if self.is_for_resources() && !self.non_resource_urls.is_empty() {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            errors.invalid(&urls, self.non_resource_urls.clone(), why);
        }
        for (index, url) in self.non_resource_urls.iter().enumerate() {
            if url != "*" && !url.starts_with('/') {
                let why = "non-resource URL rules must begin with a '/' character";
                errors.invalid(&urls.index(index), url.as_str(), why);
            }
            if url.strip_suffix('*').unwrap_or(url).contains('*') {
                let why = "non-resource URL wildcards '*' must be the final character of the rule";
                errors.invalid(&urls.index(index), url.as_str(), why);
            }
        }
        let list = path.field("resources");
        for (index, item) in self.resources.iter().enumerate() {
            let path = list.index(index);
            if !matches!(item.group.as_str(), "" | "*") {
                errors.faults(&path.field("group"), &item.group, names::subdomain(&item.group));
            }
            if item.resources.is_empty() && !item.resource_names.is_empty() {
                let why = "using resourceNames requires at least one resource";
                errors.invalid(&path.field("resourceNames"), item.resource_names.clone(), why);
            }
        }
    }
}

impl GroupResources {
    fn matches(&self, object: &ObjectRef) -> bool {
        let (resource, subresource) = (object.resource.as_str(), object.subresource.as_str());
        (self.group == "*" || self.group == object.api_group)
            && allows(&self.resource_names, |name| name == object.name)
            && allows(&self.resources, |pattern| match pattern.split_once('/') {
                None => pattern == "*" || (pattern == resource && subresource.is_empty()),
                // As in kube-apiserver, `pods/*` includes pods themselves.
                Some((parent, "*")) => parent == resource,
                Some((parent, child)) => {
                    (parent == "*" || parent == resource)
                        && !child.is_empty()
                        && child == subresource
                }
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(body: &str) -> Result<Policy, ConfigError> {
        Policy::parse(&format!("apiVersion: audit.k8s.io/v1\nkind: Policy\n{body}"))
    }

    /// `target` is a path, or `GROUP RESOURCE SUBRESOURCE NAMESPACE NAME` with commas.
    fn evaluate(policy: &Policy, user: Option<&User>, target: &str) -> Decision {
        let parts: Vec<String> = target.split(',').map(str::to_owned).collect();
        let object = <[String; 5]>::try_from(parts).ok().map(
            |[api_group, resource, subresource, namespace, name]| ObjectRef {
                api_group,
                resource,
                subresource,
                namespace,
                name,
                ..ObjectRef::default()
            },
        );
        policy.evaluate(&Attributes { user, verb: "get", path: target, object: object.as_ref() })
    }

    #[test]
    fn each_field_of_a_rule_narrows_it() {
        let jane = User::new("jane", &["dev"]);
        let (pod, log, scale) = (",pods,,a,web", ",pods,log,a,web", "apps,deployments,scale,b,db");
        let (node, health, check) = (",nodes,,,n1", "/healthz", "/healthz/etcd");
        let all = [pod, log, scale, node, health, check];
        for (fields, expected) in [
            ("users: [jane], userGroups: [ops, dev], verbs: [get]", &all[..]),
            ("users: [joe]", &[]),
            ("userGroups: [ops]", &[]),
            ("verbs: [list]", &[]),
            ("namespaces: [a]", &[pod, log]),
            ("namespaces: ['']", &[node]),
            ("resources: [{group: ''}]", &[pod, log, node]),
            ("resources: [{group: '*', resources: ['*']}]", &[pod, log, scale, node]),
            ("resources: [{resources: [pods]}]", &[pod]),
            ("resources: [{resources: [pods/log]}]", &[log]),
            ("resources: [{resources: [pods/*]}]", &[pod, log]),
            ("resources: [{group: apps, resources: ['*/scale']}]", &[scale]),
            ("resources: [{resources: [pods, nodes], resourceNames: [n1]}]", &[node]),
            ("nonResourceURLs: [/healthz]", &[health]),
            ("nonResourceURLs: [/healthz/*]", &[check]),
            ("nonResourceURLs: ['*']", &[health, check]),
        ] {
            let policy = parse(&format!("rules: [{{level: Request, {fields}}}]")).expect(fields);
            let logged = |target: &&str| evaluate(&policy, Some(&jane), target).level > Level::None;
            assert_eq!(all.into_iter().filter(logged).collect::<Vec<_>>(), expected, "{fields}");
        }
    }

    #[test]
    fn the_first_matching_rule_decides() {
        let policy = parse(
            "metadata: {name: p}\nomitStages: [Panic]\nomitManagedFields: true\nrules:\n\
             - {level: Request, users: [jane], omitStages: [ResponseStarted], omitManagedFields: false}\n\
             - {level: Metadata, verbs: }",
        );
        let policy = policy.expect("valid");
        let decision = |level, omit_stages: &[Stage], omit_managed_fields| Decision {
            level,
            omit_stages: omit_stages.to_vec(),
            omit_managed_fields,
        };
        assert_eq!(
            evaluate(&policy, Some(&User::new("jane", &[])), "/"),
            decision(Level::Request, &[Stage::Panic, Stage::ResponseStarted], false)
        );
        assert_eq!(evaluate(&policy, None, "/"), decision(Level::Metadata, &[Stage::Panic], true));
    }

    #[test]
    fn an_invalid_policy_is_reported() {
        for (rules, expected) in [
            ("", "rules: Required value"),
            ("{users: [a]}", "rules[0].level: Required value"),
            ("{level: All}", "unknown variant `All`"),
            ("{level: None, omitStages: [Done]}", "unknown variant `Done`"),
            ("{level: None, user: [a]}", "unknown field `user`"),
            ("{level: None, nonResourceURLs: [healthz]}", "must begin with a '/'"),
            ("{level: None, nonResourceURLs: [/a*b]}", "must be the final character"),
            ("{level: None, nonResourceURLs: [/a], namespaces: [b]}", "cannot apply to both"),
            ("{level: None, resources: [{group: apps/v1}]}", "resources[0].group: Invalid value"),
            ("{level: None, resources: [{resourceNames: [a]}]}", "requires at least one resource"),
        ] {
            let message = parse(&format!("rules: [{rules}]")).expect_err(rules).to_string();
            assert!(message.contains(expected), "{rules}: {message}");
        }
        let old = Policy::parse("apiVersion: audit.k8s.io/v1beta1\nkind: Policy");
        assert!(matches!(old, Err(ConfigError::WrongKind { .. })));
    }
}
