//! What upstream tells the writer of an object that it takes: fields that do nothing any more, or
//! not what they seem to. A client prints each after `Warning:`.

mod paths;
mod pod;
mod ports;
pub(crate) mod tls;

use serde_json::Value;

use crate::builtin::shared::names::dns_label;
use crate::path::Path;
use crate::validation::text;

/// People change what makes pods, and seldom pods.
pub(crate) fn of_pod(object: &Value, is_new: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    if is_new {
        warnings.extend(name(object, "the Pod's hostname"));
        pod::warn(&mut warnings, &Path::ROOT, object);
    }
    warnings
}

/// Of the pod template at `spec.template`.
pub(crate) fn of_template(object: &Value, _is_new: bool) -> Vec<String> {
    let mut warnings = Vec::new();
    let spec = Path::ROOT.field("spec");
    pod::warn(&mut warnings, &spec.field("template"), &object["spec"]["template"]);
    warnings
}

/// The same, and of the name that the pods get.
pub(crate) fn of_workload(object: &Value, is_new: bool) -> Vec<String> {
    let name = name(object, POD_NAMES).filter(|_| is_new);
    name.into_iter().chain(of_template(object, is_new)).collect()
}

/// The same where the pod template is in the template of a Job.
pub(crate) fn of_job_template(object: &Value, is_new: bool) -> Vec<String> {
    let mut warnings = Vec::from_iter(name(object, POD_NAMES).filter(|_| is_new));
    let spec = Path::ROOT.field("spec");
    let (job, below) = (spec.field("jobTemplate"), &object["spec"]["jobTemplate"]["spec"]);
    let job = job.field("spec");
    pod::warn(&mut warnings, &job.field("template"), &below["template"]);
    warnings
}

const POD_NAMES: &str = "Pod names and hostnames";

/// A name with a dot is fine for the object, and not for the host that is called after it.
fn name(object: &Value, used_in: &str) -> Option<String> {
    let faults = dns_label(text(&object["metadata"], "name"));
    (!faults.is_empty()).then(|| {
        format!(
            "metadata.name: this is used in {used_in}, which can result in surprising behavior; a DNS label is recommended: [{}]",
            faults.join(" ")
        )
    })
}

#[cfg(test)]
mod tests;
