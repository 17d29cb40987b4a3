//! Keeps the default flow control objects in the store, and sets each FlowSchema's Dangling
//! condition. It writes only what differs.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_client::Api;
use skiff_kinds::builtin::flowcontrol::{FLOW_SCHEMAS, PRIORITY_LEVELS, default_objects};
use skiff_kinds::validation::text;
use skiff_proto::{Resource, Status};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::reconciler::{self, Collection, Reconciler, Trigger};

/// Unless it is `false`, a changed default object is restored.
const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";
/// Servers of releases with different defaults must not overwrite each other in a tight loop.
const MIN_RESTORE_INTERVAL: Duration = Duration::from_secs(60);

pub fn start(api: Arc<dyn Api>, shutdown: CancellationToken) {
    let controller = Controller { next_restore: Instant::now() };
    reconciler::spawn(Box::new(controller), api, shutdown);
}

struct Controller {
    next_restore: Instant,
}

#[async_trait]
impl Reconciler for Controller {
    fn resources(&self) -> &'static [Resource] {
        crate::flowcontrol::RESOURCES
    }

    async fn reconcile(&mut self, api: &dyn Api) -> Result<Option<Trigger>, Status> {
        let levels = Collection::list(api, PRIORITY_LEVELS).await?;
        let schemas = Collection::list(api, FLOW_SCHEMAS).await?;
        let may_restore = self.next_restore <= Instant::now();
        let (mut writes, mut has_drift) = (Vec::new(), false);
        for (stored, defaults) in [
            (&levels, default_objects::priority_levels()),
            (&schemas, default_objects::flow_schemas()),
        ] {
            for (name, spec) in defaults {
                let Some(object) = stored.get(name) else {
                    let metadata = json!({"name": name, "annotations": {AUTO_UPDATE: "true"}});
                    writes.push(stored.create(json!({"metadata": metadata, "spec": spec})));
                    continue;
                };
                if has_drifted(object, &spec) {
                    has_drift = true;
                    if may_restore {
                        let mut restored = object.clone();
                        restored["spec"] = spec;
                        writes.push(stored.update(restored, ""));
                    }
                }
            }
        }
        for schema in &schemas.objects {
            let level = text(&schema["spec"]["priorityLevelConfiguration"], "name");
            let condition = dangling(level, levels.get(level).is_some());
            if let Some(changed) = reconciler::with_condition(schema, condition) {
                writes.push(schemas.update(changed, "status"));
            }
        }
        let results = join_all(writes).await;
        if has_drift && may_restore {
            self.next_restore = Instant::now() + MIN_RESTORE_INTERVAL;
        }
        results.into_iter().collect::<Result<(), Status>>()?;
        Ok(has_drift.then(|| sleep_until(self.next_restore).boxed()))
    }
}

/// True if a default object has another spec, and the administrator has not taken it over.
fn has_drifted(object: &Value, default: &Value) -> bool {
    let (metadata, spec) = (&object["metadata"], &object["spec"]);
    let is_managed = match text(&metadata["annotations"], AUTO_UPDATE).parse::<bool>() {
        Ok(enabled) => enabled,
        Err(_) => metadata["generation"] == 1,
    };
    // Validation allows only those changes to the exempt level that are the administrator's to make.
    is_managed && spec != default && spec["type"] != "Exempt"
}

fn dangling(level: &str, exists: bool) -> Value {
    let (status, reason, finding) = match exists {
        true => ("False", "Found", "and it exists"),
        false => ("True", "NotFound", "but there is no such object"),
    };
    let message = format!(
        "This FlowSchema references the PriorityLevelConfiguration object named {level:?} {finding}"
    );
    json!({"type": "Dangling", "status": status, "reason": reason, "message": message})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_annotation_or_else_the_generation_decides_who_owns_a_spec() {
        for (annotation, generation, expected) in
            [("true", 2, true), ("false", 1, false), ("", 1, true), ("", 2, false)]
        {
            let metadata =
                json!({"generation": generation, "annotations": {AUTO_UPDATE: annotation}});
            let object = json!({"metadata": metadata, "spec": {"matchingPrecedence": 5}});
            assert_eq!(has_drifted(&object, &json!({})), expected, "{metadata}");
            assert!(!has_drifted(&object, &object["spec"]));
        }
    }
}
