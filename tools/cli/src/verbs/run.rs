//! `run`: one pod of one image, with the terminal if that is asked for.

use anyhow::bail;
use clap::Args;
use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::{DeleteOptions, LogOptions, ResourceInfo, Target};
use skiff_proto::resource::{PODS, SERVICES};

use super::apply::Recording;
use super::attach::Attach;
use super::create::complete;
use super::wait::{self, Goal};
use super::writing::{Writer, Writing};
use super::{delete, set};
use crate::connect::{Session, explain};
use crate::duration::GoDuration;
use crate::manifest::text;
use crate::out::{self, errln, outln};

const MANAGER: &str = "kubectl-run";

#[derive(Debug, Args)]
pub struct Run {
    /// Name of the pod
    name: String,
    /// Container image to run
    #[arg(long)]
    image: String,
    /// Environment variable for the container. Repeatable
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Labels for the pod, such as `app=web,tier=front`. If empty, the pod gets `run=NAME`
    #[arg(short = 'l', long, default_value = "")]
    labels: String,
    /// Annotation for the pod. Repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    annotations: Vec<String>,
    /// Port that the container listens on
    #[arg(long)]
    port: Option<u16>,
    /// Also create a Service for --port
    #[arg(long)]
    expose: bool,
    /// Restart policy of the pod: Always, OnFailure or Never
    #[arg(long, default_value = "", value_parser = ["", "Always", "OnFailure", "Never"], hide_possible_values = true, value_name = "POLICY")]
    restart: String,
    /// When to pull the image: Always, IfNotPresent or Never
    #[arg(long, default_value = "", value_parser = ["", "Always", "IfNotPresent", "Never"], hide_possible_values = true, value_name = "POLICY")]
    image_pull_policy: String,
    /// Run a privileged container
    #[arg(long)]
    privileged: bool,
    /// Send standard input to the container
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Allocate a terminal for the container
    #[arg(short = 't', long)]
    tty: bool,
    /// Wait for the pod to start, then attach to it
    #[arg(long)]
    attach: bool,
    /// Keep the container's standard input open after the first client detaches
    #[arg(long)]
    leave_stdin_open: bool,
    /// Delete the pod when the attached session ends
    #[arg(long)]
    rm: bool,
    /// Print only the container's output
    #[arg(short = 'q', long)]
    quiet: bool,
    /// Treat what follows `--` as the command instead of as arguments to the image's entrypoint
    #[arg(long)]
    command: bool,
    #[command(flatten)]
    overrides: Overrides,
    #[command(flatten)]
    recording: Recording,
    #[command(flatten)]
    ignored: Ignored,
    /// How long to wait for the pod to start
    #[arg(long, default_value = "1m", value_name = "DURATION")]
    pod_running_timeout: GoDuration,
    #[command(flatten)]
    writing: Writing,
    /// Arguments for the container. Put them after `--` if any starts with a dash
    #[arg(value_name = "ARG")]
    arguments: Vec<String>,
}

// What is put over an object that flags have made.
#[derive(Debug, Clone, Args)]
pub struct Overrides {
    /// Patch to apply to the generated object, such as `{"spec": {"nodeName": "n1"}}`
    #[arg(long, value_name = "JSON")]
    overrides: Option<String>,
    /// Patch format of --overrides: merge, strategic or json
    #[arg(long, default_value = "merge", value_parser = ["merge", "strategic", "json"], hide_possible_values = true, value_name = "TYPE")]
    override_type: String,
}

// As in kubectl these have no meaning here, and only scripts of old times name them.
#[derive(Debug, Clone, Args)]
struct Ignored {
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "")]
    cascade: Option<String>,
    #[arg(short = 'f', long, hide = true)]
    filename: Vec<String>,
    #[arg(long, hide = true)]
    force: bool,
    #[arg(long, hide = true, allow_negative_numbers = true)]
    grace_period: Option<i64>,
    #[arg(short = 'k', long, hide = true)]
    kustomize: Option<String>,
    #[arg(short = 'R', long, hide = true)]
    recursive: bool,
    #[arg(long, hide = true)]
    timeout: Option<GoDuration>,
    #[arg(long, hide = true)]
    wait: bool,
}

impl Overrides {
    pub fn put_over(&self, object: &mut Value) -> anyhow::Result<()> {
        let Some(overrides) = &self.overrides else { return Ok(()) };
        let patch = crate::manifest::value(overrides)
            .map_err(|why| anyhow::anyhow!("invalid overrides: {why}"))?;
        let resource = if object["kind"] == "Service" { &SERVICES } else { &PODS };
        let kind = skiff_kinds::find(&resource.group, &resource.version, &resource.plural);
        match (self.override_type.as_str(), kind) {
            ("strategic", Some(kind)) => kind.strategic_merge(object, &patch).map_err(explain)?,
            ("json", _) => {
                let operations: json_patch::Patch = serde_json::from_value(patch)
                    .map_err(|why| anyhow::anyhow!("invalid overrides: {why}"))?;
                json_patch::patch(object, &operations)?;
            }
            _ => json_patch::merge(object, &patch),
        }
        Ok(())
    }
}

impl Run {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let attach = self.attach || self.stdin;
        self.check(attach)?;
        let writer = self.writing.writer(MANAGER)?;
        let (info, services) = (session.catalog.find("pods")?, session.catalog.find("services")?);
        let pod = self.recording.of_sent(&writer, self.pod()?)?;
        let pod = create(session, &writer, info, pod).await?;
        let service = match self.expose {
            true => Some(create(session, &writer, services, self.service()?).await?),
            false => None,
        };
        if !attach {
            writer.report(info, &pod, "created")?;
            if let Some(service) = &service {
                writer.report(services, service, "created")?;
            }
            return Ok(0);
        }
        let target = session.target(info, &self.name);
        let code = self.connect(session, &target).await;
        if self.rm {
            remove(session, info, &self.name, self.quiet).await?;
            if service.is_some() {
                remove(session, services, &self.name, self.quiet).await?;
            }
        }
        code
    }

    fn check(&self, attach: bool) -> anyhow::Result<()> {
        if self.tty && !self.stdin {
            bail!("-i/--stdin is required for containers with -t/--tty=true");
        }
        if self.expose && self.port.is_none() {
            bail!("--port must be set when exposing a service");
        }
        if !attach && self.rm {
            bail!("--rm should only be used for attached containers");
        }
        if attach && self.writing.is_dry() {
            bail!(
                "--dry-run=[server|client] can't be used with attached containers options (--attach, --stdin, or --tty)"
            );
        }
        Ok(())
    }

    fn labels(&self) -> anyhow::Result<Value> {
        match self.labels.as_str() {
            "" => Ok(json!({"run": self.name})),
            labels => set::pairs(labels),
        }
    }

    fn pod(&self) -> anyhow::Result<Value> {
        let mut container = json!({"name": self.name, "image": self.image});
        let mut add = |key: &str, value: Value| container[key] = value;
        if !self.env.is_empty() {
            add(
                "env",
                Value::Array(
                    self.env.iter().map(|pair| variable(pair)).collect::<anyhow::Result<_>>()?,
                ),
            );
        }
        if let Some(port) = self.port {
            add("ports", json!([{"containerPort": port}]));
        }
        if !self.image_pull_policy.is_empty() {
            add("imagePullPolicy", json!(self.image_pull_policy));
        }
        if self.privileged {
            add("securityContext", json!({"privileged": true}));
        }
        if self.stdin {
            add("stdin", json!(true));
        }
        if self.stdin && !self.leave_stdin_open {
            add("stdinOnce", json!(true));
        }
        if self.tty {
            add("tty", json!(true));
        }
        if !self.arguments.is_empty() {
            add(if self.command { "command" } else { "args" }, json!(self.arguments));
        }
        let restart = match self.restart.as_str() {
            "" if self.stdin => "OnFailure",
            "" => "Always",
            policy => policy,
        };
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": self.name, "labels": self.labels()?},
            "spec": {"containers": [container], "dnsPolicy": "ClusterFirst", "restartPolicy": restart}});
        for pair in &self.annotations {
            let Some((key, value)) = pair.split_once('=') else {
                bail!("unexpected annotations format: {pair}");
            };
            pod["metadata"]["annotations"][key] = json!(value);
        }
        complete(&mut pod);
        self.overrides.put_over(&mut pod)?;
        Ok(pod)
    }

    fn service(&self) -> anyhow::Result<Value> {
        let port = json!({"port": self.port, "protocol": "TCP", "targetPort": self.port});
        let mut service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": self.name},
            "spec": {"ports": [port], "selector": self.labels()?}});
        if !self.labels.is_empty() {
            service["metadata"]["labels"] = self.labels()?;
        }
        complete(&mut service);
        Ok(service)
    }

    /// Until the container has ended; its exit code.
    async fn connect(&self, session: &Session, target: &Target) -> anyhow::Result<i32> {
        let begun = Goal::Phase(&["Running", "Succeeded", "Failed"]);
        let limit = self.pod_running_timeout.positive().unwrap_or(wait::WEEK);
        let waiting = tokio::time::timeout(limit, wait::one(session, target, &begun)).await;
        waiting.map_err(|_| anyhow::anyhow!("timed out waiting for the condition"))??;
        let pod: Value = session.api.get(target).await.map_err(explain)?.parse()?;
        if text(&pod, &["status", "phase"]) == "Running" {
            let attach = Attach::of(&self.name, self.stdin, self.tty, self.quiet);
            if let Err(error) = attach.run(session).await {
                errln!(
                    "warning: couldn't attach to pod/{}, falling back to streaming logs: {error:#}",
                    self.name
                );
                logs(session, target).await?;
            }
        } else {
            logs(session, target).await?;
        }
        let policy = text(&pod, &["spec", "restartPolicy"]).to_owned();
        if self.leave_stdin_open || policy == "Always" {
            return Ok(0);
        }
        let ends: &[&str] =
            if policy == "OnFailure" { &["Succeeded"] } else { &["Succeeded", "Failed"] };
        wait::one(session, target, &Goal::Phase(ends)).await?;
        let pod: Value = session.api.get(target).await.map_err(explain)?.parse()?;
        let ended = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
        let code = ended["exitCode"].as_i64().unwrap_or(0);
        if code != 0 {
            errln!(
                "pod {}/{} terminated ({})",
                target.namespace,
                target.name,
                text(ended, &["reason"])
            );
        }
        Ok(i32::try_from(code).unwrap_or(1))
    }
}

async fn create(
    session: &Session,
    writer: &Writer,
    info: &ResourceInfo,
    mut object: Value,
) -> anyhow::Result<Value> {
    if let Some(namespace) = session.enforced() {
        object["metadata"]["namespace"] = json!(namespace);
    }
    let target = session.target(info, text(&object, &["metadata", "name"]));
    writer.create(session, &target, object).await.map_err(explain)
}

async fn remove(
    session: &Session,
    info: &ResourceInfo,
    name: &str,
    quiet: bool,
) -> anyhow::Result<()> {
    let target = session.target(info, name);
    match session.api.delete(&target, &DeleteOptions::default()).await {
        Err(status) if !status.is_not_found() => return Err(explain(status)),
        _ if quiet => {}
        _ => outln!("{}", delete::sentence(info, &target, "deleted")),
    }
    Ok(())
}

async fn logs(session: &Session, target: &Target) -> anyhow::Result<()> {
    let mut log = session.api.logs(target, &LogOptions::default()).await.map_err(explain)?;
    while let Some(piece) = log.next().await {
        out::bytes(&piece.map_err(explain)?);
    }
    Ok(())
}

pub fn variable(pair: &str) -> anyhow::Result<Value> {
    match pair.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok(json!({"name": name, "value": value})),
        _ => bail!("invalid env: {pair}"),
    }
}
