//! `create deployment`, `create job`, `create cronjob` and `create poddisruptionbudget`.

use clap::Args;
use serde_json::{Value, json};
use skiff_client::Target;
use skiff_inspect::workloads::run_now;
use skiff_proto::selector::Requirement;
use skiff_proto::{Selector, resource};

use super::Common;
use crate::connect::{Session, explain};

#[derive(Debug, Args)]
pub struct Deployment {
    /// Name of the new object
    name: String,
    /// Container image to run. Repeat the flag for more containers
    #[arg(long, required = true)]
    image: Vec<String>,
    /// Number of replicas
    #[arg(short = 'r', long, default_value_t = 1, value_name = "NUMBER")]
    replicas: i32,
    /// Port that the container listens on
    #[arg(long)]
    port: Option<u16>,
    #[command(flatten)]
    common: Common,
    /// Command and arguments for the container, after `--`
    #[arg(last = true)]
    command: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Job {
    /// Name of the new object
    name: String,
    /// Container image to run
    #[arg(long)]
    image: Option<String>,
    /// Copy the job template of this CronJob
    #[arg(long, value_name = "cronjob/NAME")]
    from: Option<String>,
    #[command(flatten)]
    common: Common,
    /// Command and arguments for the container, after `--`
    #[arg(last = true)]
    command: Vec<String>,
}

#[derive(Debug, Args)]
pub struct CronJob {
    /// Name of the new object
    name: String,
    /// Container image to run
    #[arg(long)]
    image: String,
    /// Schedule in cron format, such as `*/5 * * * *` or `@daily`
    #[arg(long, value_name = "CRON")]
    schedule: String,
    /// Restart policy of the pods: OnFailure or Never
    #[arg(long, default_value = "OnFailure", value_name = "POLICY")]
    restart: String,
    #[command(flatten)]
    common: Common,
    /// Command and arguments for the container, after `--`
    #[arg(last = true)]
    command: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Budget {
    /// Name of the new object
    name: String,
    /// Label selector for the pods that the budget covers, such as `app=web`
    #[arg(long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Number or percentage of pods that must stay available, such as 2 or 50%
    #[arg(long, value_name = "AMOUNT")]
    min_available: Option<String>,
    /// Number or percentage of pods that may be unavailable
    #[arg(long, value_name = "AMOUNT")]
    max_unavailable: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl Deployment {
    pub fn common(&self) -> &Common {
        &self.common
    }

    pub fn object(self) -> anyhow::Result<(Value, Common)> {
        if self.image.len() > 1 && !self.command.is_empty() {
            anyhow::bail!("cannot specify multiple --image options and command");
        }
        let labels = json!({"app": self.name});
        // The port is the first one's.
        let port = |n: usize| self.port.filter(|_| n == 0);
        let images = self.image.iter().enumerate();
        let containers: Vec<Value> =
            images.map(|(n, image)| container(image, port(n), &self.command)).collect();
        let object = json!({
            "apiVersion": "apps/v1", "kind": "Deployment",
            "metadata": {"name": self.name, "labels": labels},
            "spec": {"replicas": self.replicas, "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}}}
        });
        Ok((object, self.common))
    }
}

/// Named after its image.
fn container(image: &str, port: Option<u16>, command: &[String]) -> Value {
    let last = image.rsplit('/').next().unwrap_or(image);
    let name = last.split([':', '@']).next().unwrap_or(last);
    let mut container = json!({"name": name, "image": image});
    if let Some(port) = port {
        container["ports"] = json!([{"containerPort": port}]);
    }
    if !command.is_empty() {
        container["command"] = json!(command);
    }
    container
}

impl Job {
    /// Whether it is made of what a cron job has.
    pub fn is_copy(&self) -> bool {
        self.from.is_some()
    }

    pub fn common(&self) -> &Common {
        &self.common
    }

    pub async fn object(self, session: &Session) -> anyhow::Result<(Value, Common)> {
        let name = self.name.as_str();
        let object = match (&self.from, &self.image) {
            (None, None) => anyhow::bail!("either --image or --from must be specified"),
            (Some(_), Some(_)) => anyhow::bail!("either --image or --from must be specified"),
            (Some(_), _) if !self.command.is_empty() => {
                anyhow::bail!("cannot specify --from and command")
            }
            (None, Some(image)) => json!({
                "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
                "spec": {"template": template(name, image, &self.command, "Never")}}),
            (Some(from), None) => {
                let Some((
                    "cronjob" | "cronjobs" | "cj" | "cronjobs.batch" | "cronjob.batch",
                    from,
                )) = from.split_once('/')
                else {
                    anyhow::bail!("from must be an existing cronjob");
                };
                let target = Target::one(&resource::CRON_JOBS, &session.namespace, from);
                let cron_job = session.api.get(&target).await.map_err(explain)?;
                run_now(name, &cron_job.parse()?)
            }
        };
        Ok((object, self.common))
    }
}

impl CronJob {
    pub fn common(&self) -> &Common {
        &self.common
    }

    pub fn object(self) -> (Value, Common) {
        let Self { name, image, schedule, restart, common, command } = self;
        let template = template(&name, &image, &command, &restart);
        let object = json!({
            "apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": name},
            "spec": {"schedule": schedule,
                "jobTemplate": {"metadata": {"name": name}, "spec": {"template": template}}}});
        (object, common)
    }
}

impl Budget {
    pub fn common(&self) -> &Common {
        &self.common
    }

    pub fn object(self) -> anyhow::Result<(Value, Common)> {
        let Some(selector) = self.selector.filter(|selector| !selector.is_empty()) else {
            anyhow::bail!("a selector must be specified");
        };
        let (field, count) = match (self.min_available, self.max_unavailable) {
            (Some(_), Some(_)) => {
                anyhow::bail!("min-available and max-unavailable cannot be both specified")
            }
            (None, None) => {
                anyhow::bail!("one of min-available or max-unavailable must be specified")
            }
            (Some(count), None) => ("minAvailable", count),
            (None, Some(count)) => ("maxUnavailable", count),
        };
        let count = count.parse::<i32>().map_or_else(|_| json!(count), |number| json!(number));
        let selector = object_form(&Selector::parse(&selector)?)?;
        let object = json!({
            "apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
            "metadata": {"name": self.name}, "spec": {"selector": selector, field: count}});
        Ok((object, self.common))
    }
}

fn template(name: &str, image: &str, command: &[String], restart: &str) -> Value {
    let mut container = json!({"name": name, "image": image});
    if !command.is_empty() {
        container["command"] = json!(command);
    }
    json!({"spec": {"containers": [container], "restartPolicy": restart}})
}

/// A selector as objects hold it: one value is a label, several are an expression.
fn object_form(selector: &Selector) -> anyhow::Result<Value> {
    let (mut labels, mut expressions) = (json!({}), Vec::new());
    for requirement in &selector.requirements {
        let (key, operator, values) = match requirement {
            Requirement::In(key, values) if values.len() == 1 => {
                labels[key] = json!(values[0]);
                continue;
            }
            Requirement::In(key, values) => (key, "In", Some(values)),
            Requirement::NotIn(key, values) => (key, "NotIn", Some(values)),
            Requirement::Exists(key) => (key, "Exists", None),
            Requirement::NotExists(key) => (key, "DoesNotExist", None),
            Requirement::Compares(key, ..) => {
                anyhow::bail!("{key}: < and > are not supported in label selectors")
            }
        };
        let mut expression = json!({"key": key, "operator": operator});
        if let Some(values) = values {
            expression["values"] = json!(values);
        }
        expressions.push(expression);
    }
    let mut object = json!({});
    if labels.as_object().is_some_and(|labels| !labels.is_empty()) {
        object["matchLabels"] = labels;
    }
    if !expressions.is_empty() {
        object["matchExpressions"] = json!(expressions);
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_are_named_after_their_images() {
        let command = ["sleep".to_owned(), "9".to_owned()];
        assert_eq!(
            container("registry.test:5000/shop/web:2", Some(80), &command),
            json!({"name": "web", "image": "registry.test:5000/shop/web:2",
                   "ports": [{"containerPort": 80}], "command": ["sleep", "9"]})
        );
    }

    #[test]
    fn selectors_as_objects_hold_them() {
        let selector = Selector::parse("app=web,tier in (a,b),!old").expect("a selector");
        assert_eq!(
            object_form(&selector).expect("has a form"),
            json!({"matchLabels": {"app": "web"}, "matchExpressions": [
                {"key": "tier", "operator": "In", "values": ["a", "b"]},
                {"key": "old", "operator": "DoesNotExist"}]})
        );
    }
}
