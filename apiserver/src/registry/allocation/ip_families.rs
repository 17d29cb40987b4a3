//! Which IP families a Service has, on a cluster that has one or two. Upstream: `initIPFamilyFields`.

use serde_json::{Value, json};
use skiff_kinds::FieldError;

const ONE: &str = "SingleStack";
const REQUIRED: &str = "RequireDualStack";

/// Fills in the families and their policy, or says why there can be no such Service here. `cluster` has the families
/// of the cluster, the preferred one first. What stands in the store already is not asked again: a Service that prefers
/// two families stays as it is when the cluster gets or loses the second one.
pub fn settle(
    service: &mut Value,
    old: Option<&Value>,
    cluster: &[&'static str],
) -> Result<(), Vec<FieldError>> {
    let unchanged = |old: &Value| {
        ["ipFamilies", "ipFamilyPolicy", "clusterIP", "clusterIPs"]
            .iter()
            .all(|key| old["spec"].get(*key) == service["spec"].get(*key))
    };
    if !list(service, "ipFamilies").is_empty() && old.is_some_and(unchanged) {
        return Ok(());
    }
    let selects = service["spec"]["selector"].as_object().is_some_and(|s| !s.is_empty());
    let unselective = text(service, "clusterIP") == "None" && !selects;
    let mut policy = text(service, "ipFamilyPolicy");
    if policy.is_empty() {
        policy = old.map(|old| text(old, "ipFamilyPolicy")).unwrap_or_default();
    }
    if policy.is_empty() {
        policy = if unselective { REQUIRED } else { ONE }.to_owned();
    }
    let (mut families, mut ips) = (list(service, "ipFamilies"), list(service, "clusterIPs"));
    if let Some(old) = old.filter(|_| policy == ONE) {
        // The policy alone is clear enough: the second address goes.
        for (key, now) in [("ipFamilies", &mut families), ("clusterIPs", &mut ips)] {
            if *now == list(old, key) {
                now.truncate(1);
            }
        }
    }
    let mut errors = conflicts(&policy, &families, &ips);
    errors.extend(infer(&mut families, &ips, cluster));
    if errors.is_empty() && families.is_empty() {
        families.extend(cluster.first().map(|family| (*family).to_owned()));
    }
    if !unselective && errors.is_empty() {
        errors.extend(not_here(&policy, &families, cluster));
    }
    if !errors.is_empty() {
        return Err(errors);
    }
    // For one without addresses and selector nothing is allotted: it may have what the cluster has not.
    if policy != ONE && families.len() == 1 && (unselective || cluster.len() > 1) {
        let other = if families[0] == "IPv4" { "IPv6" } else { "IPv4" };
        families.push(other.to_owned());
    }
    service["spec"]["ipFamilies"] = json!(families);
    service["spec"]["ipFamilyPolicy"] = json!(policy);
    if !ips.is_empty() {
        service["spec"]["clusterIPs"] = json!(ips);
    }
    Ok(())
}

fn list(service: &Value, key: &str) -> Vec<String> {
    let list = service["spec"][key].as_array().into_iter().flatten();
    list.filter_map(Value::as_str).map(str::to_owned).collect()
}

fn text(service: &Value, key: &str) -> String {
    service["spec"][key].as_str().unwrap_or("").to_owned()
}

/// What does not go together, wherever it is.
fn conflicts(policy: &str, families: &[String], ips: &[String]) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let multiple = "must be 'RequireDualStack' or 'PreferDualStack' when multiple";
    if policy == ONE && ips.len() == 2 {
        let why = format!("{multiple} cluster IPs are specified");
        errors.push(invalid("spec.ipFamilyPolicy", &json!(policy), &why));
    }
    if policy == ONE && families.len() == 2 {
        let why = format!("{multiple} IP families are specified");
        errors.push(invalid("spec.ipFamilyPolicy", &json!(policy), &why));
    }
    errors
}

/// An address that was asked for says its family.
fn infer(families: &mut Vec<String>, ips: &[String], cluster: &[&str]) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (n, ip) in ips.iter().enumerate().take_while(|(_, ip)| *ip != "None") {
        let family = if ip.contains(':') { "IPv6" } else { "IPv4" };
        if n < families.len() {
            continue;
        }
        if cluster.contains(&family) {
            families.push(family.to_owned());
        } else {
            let why = format!("{family} is not configured on this cluster");
            errors.push(invalid(&format!("spec.clusterIPs[{n}]"), &json!(ips), &why));
        }
    }
    errors
}

/// What this cluster has not.
fn not_here(policy: &str, families: &[String], cluster: &[&str]) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if policy == REQUIRED && cluster.len() < 2 {
        let why = "this cluster is not configured for dual-stack services";
        errors.push(invalid("spec.ipFamilyPolicy", &json!(policy), why));
    }
    for (n, family) in families.iter().enumerate() {
        if !cluster.contains(&family.as_str()) {
            let why = "not configured on this cluster";
            errors.push(invalid(&format!("spec.ipFamilies[{n}]"), &json!(family), why));
        }
    }
    errors
}

fn invalid(field: &str, value: &Value, why: &str) -> FieldError {
    FieldError {
        field: field.to_owned(),
        reason: "FieldValueInvalid",
        message: format!("Invalid value: {value}: {why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: &[&str] = &["IPv4", "IPv6"];

    fn check(spec: Value, expected: Result<Value, &[&str]>) {
        check_on(&["IPv4"], spec, expected);
    }

    fn check_on(cluster: &[&'static str], spec: Value, expected: Result<Value, &[&str]>) {
        let mut service = json!({"spec": spec});
        let settled = settle(&mut service, None, cluster);
        match expected {
            Ok(expected) => {
                assert_eq!(settled, Ok(()), "{service}");
                let spec = &service["spec"];
                assert_eq!(json!([spec["ipFamilyPolicy"], spec["ipFamilies"]]), expected);
            }
            Err(expected) => {
                let errors = settled.expect_err("refused");
                let told: Vec<String> =
                    errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect();
                assert_eq!(told, expected, "{service}");
            }
        }
    }

    #[test]
    fn families_of_a_cluster_of_one() {
        let selector = json!({"app": "web"});
        check(json!({}), Ok(json!(["SingleStack", ["IPv4"]])));
        check(
            json!({"ipFamilyPolicy": "PreferDualStack"}),
            Ok(json!(["PreferDualStack", ["IPv4"]])),
        );
        check(
            json!({"clusterIP": "None", "selector": selector}),
            Ok(json!(["SingleStack", ["IPv4"]])),
        );
        check(json!({"clusterIP": "None"}), Ok(json!(["RequireDualStack", ["IPv4", "IPv6"]])));
        check(
            json!({"clusterIP": "None", "clusterIPs": ["None"], "ipFamilyPolicy": "SingleStack", "ipFamilies": ["IPv6"]}),
            Ok(json!(["SingleStack", ["IPv6"]])),
        );
        check(
            json!({"ipFamilies": ["IPv6"]}),
            Err(&[r#"spec.ipFamilies[0]: Invalid value: "IPv6": not configured on this cluster"#]),
        );
        check(
            json!({"ipFamilyPolicy": "RequireDualStack"}),
            Err(&[
                r#"spec.ipFamilyPolicy: Invalid value: "RequireDualStack": this cluster is not configured for dual-stack services"#,
            ]),
        );
        check(
            json!({"clusterIP": "fd00::1", "clusterIPs": ["fd00::1"]}),
            Err(&[
                r#"spec.clusterIPs[0]: Invalid value: ["fd00::1"]: IPv6 is not configured on this cluster"#,
            ]),
        );
        check(
            json!({"ipFamilies": ["IPv4", "IPv6"]}),
            Err(&[
                r#"spec.ipFamilyPolicy: Invalid value: "SingleStack": must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified"#,
            ]),
        );
    }

    #[test]
    fn families_of_a_cluster_of_two() {
        let selector = json!({"app": "web"});
        let single = |family: &str| Ok(json!(["SingleStack", [family]]));
        check_on(BOTH, json!({}), single("IPv4"));
        check_on(&["IPv6", "IPv4"], json!({}), single("IPv6"));
        check_on(BOTH, json!({"ipFamilies": ["IPv6"]}), single("IPv6"));
        check_on(BOTH, json!({"clusterIP": "fd43::9", "clusterIPs": ["fd43::9"]}), single("IPv6"));
        for policy in ["PreferDualStack", "RequireDualStack"] {
            let both = |first: &str, second: &str| Ok(json!([policy, [first, second]]));
            check_on(BOTH, json!({"ipFamilyPolicy": policy}), both("IPv4", "IPv6"));
            let asked = json!({"ipFamilyPolicy": policy, "ipFamilies": ["IPv6"]});
            check_on(BOTH, asked, both("IPv6", "IPv4"));
            let headless =
                json!({"ipFamilyPolicy": policy, "clusterIP": "None", "selector": selector});
            check_on(BOTH, headless, both("IPv4", "IPv6"));
        }
        check_on(
            BOTH,
            json!({"clusterIP": "10.43.0.9", "clusterIPs": ["10.43.0.9", "fd43::9"]}),
            Err(&[
                r#"spec.ipFamilyPolicy: Invalid value: "SingleStack": must be 'RequireDualStack' or 'PreferDualStack' when multiple cluster IPs are specified"#,
            ]),
        );
    }

    #[test]
    fn a_change_of_the_policy_brings_the_second_family_or_takes_it() {
        let one = json!({"spec": {"ipFamilies": ["IPv4"], "ipFamilyPolicy": "SingleStack",
                                  "clusterIP": "10.43.0.9", "clusterIPs": ["10.43.0.9"]}});
        let mut new = one.clone();
        new["spec"]["ipFamilyPolicy"] = json!("PreferDualStack");
        assert_eq!(settle(&mut new, Some(&one), BOTH), Ok(()));
        assert_eq!(new["spec"]["ipFamilies"], json!(["IPv4", "IPv6"]));
        let mut two = new;
        two["spec"]["clusterIPs"] = json!(["10.43.0.9", "fd43::9"]);
        let mut new = two.clone();
        new["spec"]["ipFamilyPolicy"] = json!("SingleStack");
        assert_eq!(settle(&mut new, Some(&two), BOTH), Ok(()));
        assert_eq!(new, one);
    }

    #[test]
    fn what_is_stored_is_not_asked_again() {
        let old = json!({"spec": {"ipFamilies": ["IPv6"], "ipFamilyPolicy": "SingleStack",
                                  "clusterIP": "10.43.0.9", "clusterIPs": ["10.43.0.9"]}});
        let mut new = old.clone();
        assert_eq!(settle(&mut new, Some(&old), &["IPv4"]), Ok(()));
        new["spec"]["ipFamilies"] = json!(["IPv6", "IPv4"]);
        assert!(settle(&mut new, Some(&old), &["IPv4"]).is_err());
        // One that prefers two stays with one when the cluster gets the second.
        let old = json!({"spec": {"ipFamilies": ["IPv4"], "ipFamilyPolicy": "PreferDualStack",
                                  "clusterIP": "10.43.0.9", "clusterIPs": ["10.43.0.9"]}});
        let mut new = old.clone();
        assert_eq!((settle(&mut new, Some(&old), BOTH), &new), (Ok(()), &old));
    }
}
