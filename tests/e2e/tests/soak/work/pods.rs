//! Pods that do not work.

use serde_json::{Value, json};
use skiff_e2e::eventually;

use crate::soak::DEADLINE;
use crate::soak::lab::{Lab, PROBED};
use crate::soak::objects::{self, PODS};

const APP: &str = "broken";

/// A crash loop, a failing liveness probe, a missing image and a missing Secret.
pub fn run_broken(lab: &Lab, size: usize) {
    let spec = |script| objects::pod_spec(Some(&lab.agent.name), script);
    let has_restarted = |status: &Value| status["restartCount"].as_u64() >= Some(1);
    for _ in 0..size.div_ceil(75) {
        let crashing = create(lab, spec("echo failing; sleep 2; exit 1"));

        let mut unhealthy = spec("exec /serve");
        unhealthy["containers"][0]["livenessProbe"] =
            json!({"tcpSocket": {"port": 9}, "periodSeconds": 2, "failureThreshold": 2});
        let unhealthy = create(lab, unhealthy);

        let mut no_image = spec("true");
        let image = format!("127.0.0.1:5000/app:{}", lab.new_name("missing"));
        no_image["containers"][0]["image"] = image.into();
        let no_image = create(lab, no_image);

        let mut no_secret = spec("true");
        let reference = json!([{"secretRef": {"name": lab.new_name("missing")}}]);
        no_secret["containers"][0]["envFrom"] = reference;
        let no_secret = create(lab, no_secret);

        wait(lab, &crashing, has_restarted);
        wait(lab, &unhealthy, has_restarted);
        wait(lab, &no_image, |status| waits_for(status, &["ErrImagePull", "ImagePullBackOff"]));
        wait(lab, &no_secret, |status| waits_for(status, &["CreateContainerConfigError"]));
        lab.api.delete(&objects::of_app(PODS, APP));
    }
}

fn create(lab: &Lab, spec: Value) -> String {
    let name = lab.new_name(APP);
    lab.api.create(PODS, &json!({"metadata": objects::metadata(&name, APP), "spec": spec}));
    format!("{PODS}/{name}")
}

fn wait(lab: &Lab, path: &str, is_broken: impl Fn(&Value) -> bool) {
    lab.api.wait(path, "broken", |pod| is_broken(&pod["status"]["containerStatuses"][0]));
}

fn waits_for(status: &Value, reasons: &[&str]) -> bool {
    reasons.iter().any(|reason| status["state"]["waiting"]["reason"] == *reason)
}

/// The probe's shell waits for a child, in a pod that lives through the whole run.
pub fn time_out_probes(lab: &Lab, size: usize) {
    let count = 3.max(size / 30);
    eventually("probes to time out", DEADLINE, || {
        let hung = lab.exec(PROBED, "touch /tmp/hang; sleep 4; cat /tmp/hang")?.lines().count();
        if hung >= count { Ok(()) } else { Err(format!("{hung} of {count}")) }
    });
    eventually("the probe to be repaired", DEADLINE, || lab.exec(PROBED, "rm -f /tmp/hang"));
}
