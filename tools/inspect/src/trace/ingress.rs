//! Which rule of which Ingress takes a request, and why the others do not. Pure; the precedence is the one that the
//! Ingress API documents.

use std::collections::BTreeSet;

use skiff_proto::model::{INGRESS_CONTROLLER, Ingress, IngressBackend, IngressClass};

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

pub struct Found<'a> {
    pub ingress: &'a Ingress,
    pub backend: &'a IngressBackend,
    /// `shop.example/cart (Prefix)`
    pub rule: String,
}

/// How well a rule fits: the host first, then the path.
type Fit = (u8, bool, usize);

/// The rule that takes the request; and of each other one, why it does not.
pub fn find<'a>(
    ingresses: &'a [Ingress],
    classes: &[IngressClass],
    host: &str,
    path: &str,
) -> (Option<Found<'a>>, Vec<String>) {
    let ours: BTreeSet<&str> = classes
        .iter()
        .filter(|class| class.spec.controller == INGRESS_CONTROLLER)
        .map(|class| class.metadata.name.as_str())
        .collect();
    let mut sorted: Vec<&Ingress> = ingresses.iter().collect();
    sorted.sort_by_key(|ingress| {
        let meta = &ingress.metadata;
        (meta.creation_timestamp, &meta.namespace, &meta.name)
    });
    let mut best: Option<(Fit, Found<'a>)> = None;
    let mut others = Vec::new();
    for ingress in sorted {
        let name = format!("{}/{}", ingress.metadata.namespace, ingress.metadata.name);
        if let Some(class) = class(ingress).filter(|class| !ours.contains(class)) {
            others.push(format!("{name}: its class {class:?} belongs to another controller"));
            continue;
        }
        for (fit, found) in rules(ingress, host, path) {
            let rule = found.rule.clone();
            match (fit, &mut best) {
                (Err(why), _) => others.push(format!("{name}: {rule}: {why}")),
                (Ok(fit), Some((known, taker))) if fit <= *known => {
                    others.push(format!("{name}: {rule}: {} takes precedence", taker.rule));
                }
                (Ok(fit), best) => {
                    let before = best.replace((fit, found));
                    others.extend(before.map(|(_, before)| {
                        let meta = &before.ingress.metadata;
                        let name = format!("{}/{}", meta.namespace, meta.name);
                        format!("{name}: {}: {rule} takes precedence", before.rule)
                    }));
                }
            }
        }
    }
    (best.map(|(_, found)| found), others)
}

/// How the reason ends for skipping a rule of another host.
pub fn host_mismatch(host: &str) -> String {
    format!("does not match host {host}")
}

fn class(ingress: &Ingress) -> Option<&str> {
    let annotation = ingress.metadata.annotations.get(CLASS_ANNOTATION);
    ingress.spec.ingress_class_name.as_ref().or(annotation).map(String::as_str)
}

type Judged<'a> = (Result<Fit, String>, Found<'a>);

fn rules<'a>(ingress: &'a Ingress, host: &str, path: &str) -> Vec<Judged<'a>> {
    let mut judged = Vec::new();
    for rule in &ingress.spec.rules {
        let of_host = if rule.host.is_empty() { "*" } else { &rule.host };
        for known in rule.http.iter().flat_map(|http| &http.paths) {
            let fit =
                host_fit(&rule.host, host).ok_or_else(|| host_mismatch(host)).and_then(|tier| {
                    let (exact, length) = path_fit(&known.path_type, &known.path, path)
                        .ok_or_else(|| format!("does not match path {path}"))?;
                    Ok((tier, exact, length))
                });
            let rule = format!("{of_host}{} ({})", known.path, known.path_type);
            judged.push((fit, Found { ingress, backend: &known.backend, rule }));
        }
    }
    if let Some(backend) = &ingress.spec.default_backend {
        let rule = "its default backend".to_owned();
        judged.push((Ok((0, false, 0)), Found { ingress, backend, rule }));
    }
    judged
}

fn host_fit(rule: &str, host: &str) -> Option<u8> {
    let rule = rule.to_ascii_lowercase();
    match rule.strip_prefix("*.") {
        None if rule.is_empty() => Some(1),
        None => (rule == host).then_some(3),
        // The star is one label.
        Some(rest) => host.split_once('.').filter(|(_, of)| *of == rest).map(|_| 2),
    }
}

fn path_fit(kind: &str, rule: &str, path: &str) -> Option<(bool, usize)> {
    if kind == "Exact" {
        return (rule == path).then_some((true, rule.len()));
    }
    let rule = rule.strip_suffix('/').unwrap_or(rule);
    let rest = path.strip_prefix(rule)?;
    (rest.is_empty() || rest.starts_with('/')).then_some((false, rule.len()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_best_rule_and_why_not_the_others() {
        let path = |path: &str, kind: &str, service: &str| {
            json!({"path": path, "pathType": kind,
                   "backend": {"service": {"name": service, "port": {"number": 80}}}})
        };
        let ingress = |name: &str, class: &str, host: &str, paths: Vec<serde_json::Value>| {
            let rules = json!([{"host": host, "http": {"paths": paths}}]);
            let spec = json!({"ingressClassName": class, "rules": rules});
            let metadata = json!({"namespace": "shop", "name": name});
            serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("an Ingress")
        };
        let class =
            json!({"metadata": {"name": "skiff"}, "spec": {"controller": INGRESS_CONTROLLER}});
        let classes = [serde_json::from_value(class).expect("a class")];
        let ingresses = [
            ingress(
                "a",
                "skiff",
                "shop.example",
                vec![
                    path("/", "Prefix", "web"),
                    path("/cart", "Prefix", "cart"),
                    path("/car", "Prefix", "car"),
                ],
            ),
            ingress("b", "skiff", "*.example", vec![path("/cart/1", "Exact", "other")]),
            ingress("c", "nginx", "shop.example", vec![path("/", "Prefix", "theirs")]),
        ];
        let (found, others) = find(&ingresses, &classes, "shop.example", "/cart/1");
        assert_eq!(found.map(|found| found.rule).as_deref(), Some("shop.example/cart (Prefix)"));
        assert_eq!(
            others,
            [
                "shop/a: shop.example/ (Prefix): shop.example/cart (Prefix) takes precedence",
                "shop/a: shop.example/car (Prefix): does not match path /cart/1",
                "shop/b: *.example/cart/1 (Exact): shop.example/cart (Prefix) takes precedence",
                "shop/c: its class \"nginx\" belongs to another controller",
            ]
        );
        assert!(find(&ingresses, &classes, "a.b.example", "/cart/1").0.is_none());
    }
}
