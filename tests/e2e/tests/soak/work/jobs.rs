//! Jobs, each with a ConfigMap and a Secret of its own. A third of them stay after they finish.

use serde_json::json;

use crate::soak::lab::Lab;
use crate::soak::objects::{self, CONFIG_MAPS, JOBS, PODS, SECRETS};

const KEPT: &str = "kept";
const WAVE: usize = 5;
const LANES: usize = 3;

pub fn run(lab: &Lab, count: usize) {
    std::thread::scope(|scope| {
        for lane in 0..LANES {
            scope.spawn(move || (0..count / LANES / WAVE).for_each(|_| wave(lab, lane == 0)));
        }
    });
}

fn wave(lab: &Lab, is_kept: bool) {
    let app = if is_kept { KEPT.to_owned() } else { lab.new_name("wave") };
    let mut names = Vec::new();
    for at in 0..WAVE {
        let node = if at == 0 { &lab.server } else { &lab.agent };
        names.push(create(lab, &app, &node.name, is_kept));
    }
    if is_kept {
        for name in names {
            let path = format!("{JOBS}/{name}");
            lab.api.wait(&path, "complete", |job| objects::has_condition(job, "Complete"));
        }
    } else {
        lab.api.wait_gone(&objects::of_app(JOBS, &app));
        delete_rest(lab, &app);
    }
}

fn create(lab: &Lab, app: &str, node: &str, is_kept: bool) -> String {
    let name = lab.new_name("job");
    let metadata = objects::metadata(&name, app);
    lab.api.create(CONFIG_MAPS, &json!({"metadata": metadata, "data": {"name": name}}));
    lab.api.create(SECRETS, &json!({"metadata": metadata, "stringData": {"NAME": name}}));

    let script = r#"test "$(cat /config/name)" = "$NAME" && echo done >/scratch/x && echo done"#;
    let mut spec = objects::pod_spec(Some(node), script);
    spec["volumes"] = json!([
        {"name": "config", "configMap": {"name": name}},
        {"name": "scratch", "emptyDir": {}},
    ]);
    let container = &mut spec["containers"][0];
    container["envFrom"] = json!([{"secretRef": {"name": name}}]);
    container["volumeMounts"] = json!([
        {"name": "config", "mountPath": "/config"},
        {"name": "scratch", "mountPath": "/scratch"},
    ]);
    let mut job = objects::job(&name, app, spec);
    if !is_kept {
        job["spec"]["ttlSecondsAfterFinished"] = 0.into();
    }
    lab.api.create(JOBS, &job);
    name
}

/// Deletes the finished Jobs of a batch all at once.
pub fn delete_kept(lab: &Lab) {
    lab.api.delete(&format!("{}&propagationPolicy=Background", objects::of_app(JOBS, KEPT)));
    delete_rest(lab, KEPT);
}

fn delete_rest(lab: &Lab, app: &str) {
    lab.api.wait_gone(&objects::of_app(PODS, app));
    lab.api.delete(&objects::of_app(CONFIG_MAPS, app));
    lab.api.delete(&objects::of_app(SECRETS, app));
}
