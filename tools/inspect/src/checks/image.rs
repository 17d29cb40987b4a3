//! Images that a node cannot get.

use serde_json::Value;
use skiff_proto::resource::{NODES, SECRETS, SERVICE_ACCOUNTS};

use super::references::{is_similar, join, missing};
use super::{Cause, Facts, Finding};
use crate::advice::Advice;
use crate::fields::{items, namespace, text};
use crate::phrases::PullFailure;

pub fn explain(
    facts: Facts<'_>,
    pod: &Value,
    container: &Value,
    reason: &str,
    message: &str,
) -> Finding {
    let (facts, image, here) = (facts.quiet(), text(container, &["image"]), namespace(pod));
    let secrets = items(&pod["spec"]["imagePullSecrets"]).iter().filter_map(|secret| {
            let wanted = text(secret, &["name"]);
            missing(facts, &SECRETS, "Secret", here, wanted).map(|absent| absent.aside()).or_else(|| {
                let kind = text(facts.find(&SECRETS, here, wanted)?, &["type"]);
                (!kind.starts_with("kubernetes.io/docker")).then(|| format!("The pull Secret {wanted} has the type {kind}, not kubernetes.io/dockerconfigjson."))
            })
        });
    let node = facts
        .get_whole(&NODES, "", text(pod, &["spec", "nodeName"]))
        .flatten()
        .unwrap_or(&Value::Null);
    let present = items(&node["status"]["images"])
        .iter()
        .flat_map(|image| items(&image["names"]))
        .filter_map(Value::as_str);
    let repository = |image: &str| {
        image.rsplit('/').next().and_then(|last| last.split(':').next()).map(str::to_owned)
    };
    let similar: Vec<_> = present
        .filter(|other| repository(other) == repository(image) || is_similar(other, image))
        .collect();
    let accounts =
        facts.each(&SERVICE_ACCOUNTS, here).filter(|_| pod["spec"]["imagePullSecrets"].is_null());
    let secrets = secrets.chain(accounts.filter_map(|account| {
        let secret = account["imagePullSecrets"][0]["name"].as_str()?;
        Some(format!(
            "The pod has no pull Secret, but the ServiceAccount {} has {secret}.",
            text(account, &["metadata", "name"])
        ))
    }));
    let failure = PullFailure::find(message);
    // The node's copy is no way around a registry's refusal.
    let is_present = container["imagePullPolicy"] == "Always"
        && failure != Some(PullFailure::Denied)
        && similar.iter().any(|other| {
            other.trim_end_matches(":latest").ends_with(image.trim_end_matches(":latest"))
        });
    let finding = Cause::Image
        .at(pod, format!("cannot get the image {image}"))
        .evidence([message])
        .evidence(secrets)
        .evidence((!similar.is_empty()).then(|| format!("Its node has: {}.", join(&similar))))
        .shared(format!("{image} {}", pod["spec"]["imagePullSecrets"]));
    match (reason, failure) {
        _ if is_present => finding
            .fix("To use the node's copy, change imagePullPolicy from Always to IfNotPresent."),
        ("ErrImageNeverPull", _) => {
            let import = skiff_command::admin("image import --all-nodes FILE");
            finding.fix(format!(
                "The pull policy is Never. Correct the image's name, or load it with `{import}`."
            ))
        }
        ("InvalidImageName", _) => finding.fix("Correct the image's name."),
        (_, Some(PullFailure::Denied)) => finding
            .fix("Check the image's name. For a private image, add a Secret to imagePullSecrets."),
        (_, Some(PullFailure::NotFound)) => {
            finding.fix("Correct the image's name or tag, or push the image.")
        }
        (_, Some(PullFailure::Untrusted)) => finding.advise(Advice::TrustRegistry),
        (_, None) => finding.fix(
            "Check the image's name, and that the node can reach the registry. \
             If it needs a proxy, set HTTPS_PROXY in its /etc/skiff/proxy.env and restart skiff.",
        ),
    }
}
