//! `create role|clusterrole|rolebinding|clusterrolebinding`, with kubectl's flags.

use std::collections::BTreeMap;

use anyhow::bail;
use clap::Args;
use serde_json::{Value, json};

use crate::resources::Catalog;

const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
const GROUP: &str = "rbac.authorization.k8s.io";

// What a role allows.
#[derive(Debug, Clone, Args)]
pub struct Allowed {
    /// Verbs to allow, such as get,list,watch
    #[arg(long, value_delimiter = ',')]
    verb: Vec<String>,
    /// Resources that the rule covers, such as pods,pods/log,deployments.apps
    #[arg(long, value_delimiter = ',')]
    resource: Vec<String>,
    /// Limit the rule to objects with this name. Repeatable
    #[arg(long, value_name = "NAME")]
    resource_name: Vec<String>,
}

// What a cluster role may say beside.
#[derive(Debug, Clone, Args)]
pub struct Wider {
    /// Non-resource paths that the rule covers, such as `/healthz,/logs/*`
    #[arg(long = "non-resource-url", value_delimiter = ',', value_name = "PATH")]
    urls: Vec<String>,
    /// Aggregate the rules of the ClusterRoles that have these labels
    #[arg(long, value_delimiter = ',', value_name = "KEY=VALUE")]
    aggregation_rule: Vec<String>,
}

// Whom a role is given to.
#[derive(Debug, Clone, Args)]
pub struct Whom {
    /// User to bind. Repeatable
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// Group to bind. Repeatable
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// Service account to bind. Repeatable
    #[arg(long, value_delimiter = ',', value_name = "NAMESPACE:NAME")]
    serviceaccount: Vec<String>,
}

pub fn role(catalog: &Catalog, name: &str, allowed: &Allowed) -> anyhow::Result<Value> {
    if allowed.resource.is_empty() {
        bail!("at least one resource must be specified");
    }
    Ok(json!({"apiVersion": API_VERSION, "kind": "Role", "metadata": {"name": name},
              "rules": rules(catalog, allowed)?}))
}

pub fn cluster_role(
    catalog: &Catalog,
    name: &str,
    allowed: &Allowed,
    wider: &Wider,
) -> anyhow::Result<Value> {
    let mut role = json!({"apiVersion": API_VERSION, "kind": "ClusterRole",
                          "metadata": {"name": name}, "rules": null});
    if !wider.aggregation_rule.is_empty() {
        let rule = [&wider.urls, &allowed.verb, &allowed.resource, &allowed.resource_name];
        if rule.iter().any(|values| !values.is_empty()) {
            bail!(
                "aggregation rule must be specified without nonResourceURLs, verbs, resources or resourceNames"
            );
        }
        let mut labels = BTreeMap::new();
        for pair in &wider.aggregation_rule {
            let Some((key, value)) = pair.split_once('=') else {
                bail!("{pair:?} is not a valid label: expected KEY=VALUE");
            };
            labels.insert(key, value);
        }
        role["aggregationRule"] = json!({"clusterRoleSelectors": [{"matchLabels": labels}]});
        return Ok(role);
    }
    if allowed.resource.is_empty() && wider.urls.is_empty() {
        bail!("one of resource or nonResourceURL must be specified");
    }
    let mut rules = rules(catalog, allowed)?;
    if !wider.urls.is_empty() {
        rules.push(json!({"verbs": allowed.verb, "nonResourceURLs": wider.urls}));
    }
    role["rules"] = json!(rules);
    Ok(role)
}

/// One rule for each API group.
fn rules(catalog: &Catalog, allowed: &Allowed) -> anyhow::Result<Vec<Value>> {
    if allowed.verb.is_empty() {
        bail!("at least one verb must be specified");
    }
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for word in &allowed.resource {
        let (resource, subresource) = word.split_once('/').unwrap_or((word, ""));
        let (group, plural) = match resource.split_once('.').unwrap_or((resource, "")) {
            // `*` is every resource of the core group, and only `*.*` is that of every group.
            ("*", group) => (group.to_owned(), "*".to_owned()),
            _ => {
                let found = &catalog.find(resource)?.resource;
                (found.group.to_string(), found.plural.to_string())
            }
        };
        let slash = if subresource.is_empty() { "" } else { "/" };
        groups.entry(group).or_default().push(format!("{plural}{slash}{subresource}"));
    }
    let rule = |(group, resources)| {
        let mut rule = json!({"verbs": allowed.verb, "apiGroups": [group], "resources": resources});
        if !allowed.resource_name.is_empty() {
            rule["resourceNames"] = json!(allowed.resource_name);
        }
        rule
    };
    Ok(groups.into_iter().map(rule).collect())
}

/// `kind` is RoleBinding or ClusterRoleBinding.
pub fn binding(kind: &str, name: &str, role: (&str, &str), whom: &Whom) -> anyhow::Result<Value> {
    let person = |kind: &str, name: &String| json!({"apiGroup": GROUP, "kind": kind, "name": name});
    let mut subjects: Vec<Value> = whom.user.iter().map(|name| person("User", name)).collect();
    subjects.extend(whom.group.iter().map(|name| person("Group", name)));
    for account in &whom.serviceaccount {
        let Some((namespace, name)) = account.split_once(':') else {
            bail!("serviceaccount must be <namespace>:<name>");
        };
        subjects.push(json!({"kind": "ServiceAccount", "namespace": namespace, "name": name}));
    }
    let (role_kind, role_name) = role;
    Ok(json!({
        "apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name},
        "roleRef": {"apiGroup": GROUP, "kind": role_kind, "name": role_name},
        "subjects": subjects,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::tests::catalog;

    fn allowed(verb: &str, resource: &str) -> Allowed {
        let list = |text: &str| text.split(',').map(str::to_owned).collect();
        Allowed { verb: list(verb), resource: list(resource), resource_name: Vec::new() }
    }

    #[test]
    fn a_rule_holds_the_resources_of_one_group() {
        let role = role(&catalog(), "r", &allowed("get,list", "po,deploy/scale,pods/log"));
        assert_eq!(
            role.expect("a role")["rules"],
            json!([
                {"verbs": ["get", "list"], "apiGroups": [""], "resources": ["pods", "pods/log"]},
                {"verbs": ["get", "list"], "apiGroups": ["apps"], "resources": ["deployments/scale"]},
            ])
        );
        assert!(rules(&catalog(), &allowed("get", "widgets")).is_err());
    }
}
