//! `scale`: through the scale subresource, so that it works for every kind that has one.

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde_json::{Value, json};
use skiff_client::{Patch, Target, WriteOptions};
use skiff_proto::{Object, Status};

use super::objects::{Chosen, Found, outcome};
use super::wait::{self, Goal};
use super::writing::{Writer, Writing};
use crate::connect::{Session, explain, told};
use crate::duration::GoDuration;

/// Tries with a precondition while others change the same object; between them kubectl's pause.
const MAX_ATTEMPTS: usize = 300;
const RETRY: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct Scale {
    /// Workloads to scale, as TYPE NAME... or TYPE/NAME
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    /// New number of replicas
    #[arg(long, allow_negative_numbers = true, value_name = "NUMBER")]
    replicas: i32,
    #[command(flatten)]
    precondition: Precondition,
    /// How long to wait for the workload to reach that number. 0 does not wait
    #[arg(long, default_value = "0s", value_name = "DURATION")]
    timeout: GoDuration,
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    writing: Writing,
}

// What must hold for the number to be changed.
#[derive(Debug, Default, Args)]
struct Precondition {
    /// Scale only if the workload has this many replicas now
    #[arg(long, allow_negative_numbers = true, value_name = "NUMBER")]
    current_replicas: Option<i32>,
    /// Make the change only if the object has this resourceVersion
    #[arg(long, value_name = "VERSION")]
    resource_version: Option<String>,
}

impl Scale {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        if self.replicas < 0 {
            anyhow::bail!(
                "The --replicas=COUNT flag is required, and COUNT must be greater than or equal to 0"
            );
        }
        self.chosen.refuse_local()?;
        let writer = self.writing.writer("kubectl")?;
        let (all, mut errors) = self.chosen.found(session, &self.resources).await?;
        if self.precondition.resource_version.is_some() && all.len() > 1 {
            anyhow::bail!("cannot use --resource-version with multiple resources");
        }
        if all.is_empty() && errors.is_empty() {
            anyhow::bail!("no objects passed to scale");
        }
        for found in all {
            errors.extend(self.one(session, &writer, found).await.err());
        }
        Ok(outcome(&errors))
    }

    async fn one(
        &self,
        session: &Session,
        writer: &Writer,
        mut found: Found,
    ) -> anyhow::Result<()> {
        if !found.info.subresources.iter().any(|name| name == "scale") {
            return Err(explain(skiff_proto::Status::not_served()));
        }
        if !self.writing.is_client() {
            let target = found.target.clone().subresource("scale");
            self.scale(session, &target, &writer.options).await?;
            if let Some(limit) = self.timeout.positive().filter(|limit| !limit.is_zero())
                && !self.writing.is_dry()
            {
                let goal = Goal::Replicas(self.replicas);
                let scaled = wait::one(session, &found.target, &goal);
                tokio::time::timeout(limit, scaled).await.map_err(|_| {
                    anyhow::anyhow!("timed out waiting for {:?} to be synced", found.target.name)
                })??;
            }
        }
        // Kinds of others may have the number elsewhere.
        if matches!(&*found.info.resource.group, "" | "apps") {
            found.object["spec"]["replicas"] = json!(self.replicas);
        }
        writer.report(&found.info, &found.object, "scaled")
    }

    /// With a precondition the scale is read, checked and written as it was read, so that
    /// what was checked still holds; without one a patch says what is wanted.
    async fn scale(
        &self,
        session: &Session,
        target: &Target,
        options: &WriteOptions,
    ) -> anyhow::Result<()> {
        if self.precondition.is_empty() {
            let patch = json!({"spec": {"replicas": self.replicas}}).to_string();
            let patch = Patch::Merge(Bytes::from(patch));
            session.api.patch(target, patch, options).await.map(told).map_err(explain)?;
            return Ok(());
        }
        let mut last = None;
        for attempt in 0..MAX_ATTEMPTS {
            if attempt > 0 {
                tokio::time::sleep(RETRY).await;
            }
            let scale = session.api.get(target).await.map_err(explain)?;
            let json = self.precondition.apply(&scale, self.replicas)?;
            match session.api.update(target, json, options).await.map(told) {
                Ok(_) => return Ok(()),
                Err(status) if status.is_conflict() => last = Some(status),
                Err(status) => return Err(explain(status)),
            }
        }
        Err(explain(last.unwrap_or_else(|| Status::unavailable("nothing was tried"))))
    }
}

impl Precondition {
    /// -1 means any number.
    fn expected(&self) -> Option<i32> {
        self.current_replicas.filter(|number| *number != -1)
    }

    fn is_empty(&self) -> bool {
        self.expected().is_none() && self.resource_version.is_none()
    }

    /// The scale with the wanted number, if the scale read is as it must be.
    fn apply(&self, scale: &Object, replicas: i32) -> anyhow::Result<Bytes> {
        let mut tree: Value = scale.parse()?;
        let now = tree["spec"]["replicas"].as_i64().unwrap_or(0);
        if let Some(expected) = self.expected()
            && now != i64::from(expected)
        {
            anyhow::bail!("Expected replicas to be {expected}, was {now}");
        }
        let version = scale.resource_version();
        if let Some(expected) = &self.resource_version
            && version != expected
        {
            anyhow::bail!("Expected resource version to be {expected}, was {version}");
        }
        let Some(spec) = tree.get_mut("spec").and_then(Value::as_object_mut) else {
            anyhow::bail!("the server's scale has no spec: {tree}");
        };
        spec.insert("replicas".to_owned(), json!(replicas));
        Ok(Bytes::from(tree.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_read_must_be_as_expected_and_is_written_back_under_its_version() {
        let scale = json!({
            "apiVersion": "autoscaling/v1", "kind": "Scale",
            "metadata": {"name": "web", "namespace": "default", "resourceVersion": "7"},
            "spec": {"replicas": 3}, "status": {"replicas": 3},
        });
        let scale = Object::from_json(Bytes::from(scale.to_string())).expect("an object");
        let check = |precondition: Precondition| {
            precondition.apply(&scale, 5).map_err(|error| error.to_string())
        };
        let replicas =
            |current| Precondition { current_replicas: Some(current), ..Default::default() };
        let version = |version: &str| Precondition {
            resource_version: Some(version.into()),
            ..Default::default()
        };
        assert_eq!(check(replicas(2)), Err("Expected replicas to be 2, was 3".into()));
        assert_eq!(check(version("6")), Err("Expected resource version to be 6, was 7".into()));
        for precondition in [replicas(3), version("7")] {
            let json: Value =
                serde_json::from_slice(&check(precondition).expect("holds")).expect("json");
            assert_eq!(
                (&json["spec"]["replicas"], &json["metadata"]["resourceVersion"]),
                (&json!(5), &json!("7"))
            );
        }
    }
}
