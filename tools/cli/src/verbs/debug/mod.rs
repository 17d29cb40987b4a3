//! `debug`: a container to look around with, within a pod, in a copy of it, or on a node.

mod profile;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::bail;
use clap::{ArgAction, Args};
use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::{
    DeleteOptions, LogOptions, Patch, Target, WatchEvent, WatchOptions, WriteOptions,
};
use skiff_kit::tls::random_text;
use skiff_proto::resource::PODS;
use skiff_proto::{FieldSelector, Object, Resource};

use super::attach::Attach;
use super::objects::Found;
use super::{objects, pods, set, tree};
use crate::connect::{Session, explain, told};
use crate::manifest::{self, text};
use crate::out::{self, errln, outln};
use profile::{Keep, Profile, Style};

/// That names end with.
const SUFFIX_CHARS: usize = 5;
/// Of a file with a part of a container.
const MAX_CUSTOM_BYTES: u64 = 1 << 20;

#[derive(Debug, Args)]
pub struct Debug {
    /// Pod name, or node/NAME
    #[arg(value_name = "TARGET")]
    targets: Vec<String>,
    /// Image of the debug container
    #[arg(long, default_value = "", hide_default_value = true)]
    image: String,
    /// Name of the debug container
    #[arg(short = 'c', long, default_value = "", hide_default_value = true, value_name = "NAME")]
    container: String,
    /// Share the process namespace of this container
    #[arg(long, default_value = "", hide_default_value = true, value_name = "CONTAINER")]
    target: String,
    /// Security profile of the debug container
    #[arg(long, default_value = "general", value_enum)]
    profile: Profile,
    /// File with a partial container spec to apply on top of the profile
    #[arg(long, value_name = "FILE")]
    custom: Option<PathBuf>,
    /// Environment variable for the debug container. Repeatable
    #[arg(long, value_delimiter = ',', value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// When to pull the image: Always, IfNotPresent or Never
    #[arg(long, default_value = "", value_parser = ["", "Always", "IfNotPresent", "Never"], hide_possible_values = true, hide_default_value = true, value_name = "POLICY")]
    image_pull_policy: String,
    /// Send standard input to the container
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Allocate a terminal for the container
    #[arg(short = 't', long)]
    tty: bool,
    /// Wait for the container to start, then attach to it
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    attach: Option<bool>,
    /// Print only the container's output
    #[arg(short = 'q', long)]
    quiet: bool,
    /// Treat what follows `--` as arguments to the image's entrypoint
    #[arg(long)]
    arguments_only: bool,
    /// Manifest of the pod or node to debug
    #[arg(short = 'f', long = "filename", value_delimiter = ',', value_name = "FILE")]
    filename: Vec<String>,
    #[command(flatten)]
    copying: Copying,
    /// Command and arguments for the debug container, after `--`
    #[arg(last = true)]
    command: Vec<String>,
}

// How a copy of the pod is made.
#[derive(Debug, Args)]
struct Copying {
    /// Debug a copy of the pod with this name instead of the pod itself
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    copy_to: String,
    /// Change an image in the copy. `*=IMAGE` changes all of them
    #[arg(long, value_delimiter = ',', value_name = "CONTAINER=IMAGE")]
    set_image: Vec<String>,
    /// Share one process namespace among the containers of the copy
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    share_processes: Option<bool>,
    /// Run the copy on the same node as the original pod
    #[arg(long)]
    same_node: bool,
    /// Delete the original pod
    #[arg(long)]
    replace: bool,
    /// Keep the labels in the copy, so that Services send traffic to it
    #[arg(long)]
    keep_labels: bool,
    /// Keep the annotations in the copy
    #[arg(long)]
    keep_annotations: bool,
    /// Keep the liveness probes in the copy
    #[arg(long)]
    keep_liveness: bool,
    /// Keep the readiness probes in the copy
    #[arg(long)]
    keep_readiness: bool,
    /// Keep the startup probes in the copy
    #[arg(long)]
    keep_startup: bool,
    /// Keep the init containers in the copy
    #[arg(long, default_value_t = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = ArgAction::Set, value_name = "BOOL")]
    keep_init_containers: bool,
}

impl Debug {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let custom = self.custom()?;
        self.check()?;
        let mut code = 0;
        for found in self.found(session).await? {
            let (pod, container) = match found.info.kind.as_str() {
                "Node" => self.on_node(session, &found.object, custom.as_ref()).await?,
                "Pod" if self.copying.copy_to.is_empty() => {
                    self.within(session, &found, custom.as_ref()).await?
                }
                "Pod" => self.copied(session, &found, custom.as_ref()).await?,
                kind => {
                    let Resource { group, version, .. } = &found.info.resource;
                    bail!("\"{group}/{version}, Kind={kind}\" not supported by debug")
                }
            };
            if self.attach.unwrap_or(self.stdin) && !container.is_empty() {
                code = self.connect(session, &pod, &container).await?;
            }
        }
        Ok(code)
    }

    async fn found(&self, session: &Session) -> anyhow::Result<Vec<Found>> {
        let mut found = Vec::new();
        if !self.filename.is_empty() {
            let files =
                super::files::Files { filename: self.filename.clone(), ..Default::default() };
            let chosen = objects::Chosen { files, ..Default::default() };
            found = chosen.find(session, &[]).await?;
        }
        for word in &self.targets {
            let (kind, name) = word.split_once('/').unwrap_or(("pods", word));
            let info = session.catalog.find(kind)?.clone();
            let target = session.target(&info, name);
            let object = tree(&*session.api.get(&target).await.map_err(explain)?)?;
            found.push(Found { info, target, object });
        }
        Ok(found)
    }

    /// In kubectl's words.
    fn check(&self) -> anyhow::Result<()> {
        let Self { copying, image, container, command, .. } = self;
        if self.attach == Some(true) && image.is_empty() && container.is_empty() {
            bail!(
                "you must specify --container or create a new container using --image in order to attach."
            );
        }
        if !copying.copy_to.is_empty() {
            if image.is_empty() && copying.set_image.is_empty() && command.is_empty() {
                bail!("you must specify --image, --set-image or command arguments.");
            }
            if !command.is_empty() && container.is_empty() && image.is_empty() {
                bail!(
                    "you must specify an existing container or a new image when specifying args."
                );
            }
            if !self.target.is_empty() {
                bail!("--target is incompatible with --copy-to. Use --share-processes instead.");
            }
        } else if copying.replace {
            bail!("--replace may only be used with --copy-to.");
        } else if copying.same_node {
            bail!("--same-node may only be used with --copy-to.");
        } else if !copying.set_image.is_empty() {
            bail!("--set-image may only be used with --copy-to.");
        } else if image.is_empty() {
            bail!("you must specify --image when not using --copy-to.");
        }
        if self.targets.is_empty() && self.filename.is_empty() {
            bail!("NAME or filename is required for debug");
        }
        if self.tty && !self.stdin {
            bail!("-i/--stdin is required for containers with -t/--tty=true");
        }
        if !self.target.is_empty() {
            self.tell(format!(
                "Targeting container {:?}. Its processes are visible only if the container runtime can share its PID namespace.",
                self.target
            ));
        }
        if self.profile == Profile::Legacy {
            errln!(
                "--profile=legacy is deprecated. Choose another profile, such as --profile=general."
            );
        }
        Ok(())
    }

    fn tell(&self, text: String) {
        if !self.quiet {
            outln!("{text}");
        }
    }

    /// What `--custom` puts over the container.
    fn custom(&self) -> anyhow::Result<Option<Value>> {
        let Some(path) = &self.custom else { return Ok(None) };
        let text = std::fs::File::open(path)
            .and_then(|file| {
                skiff_kit::text::read_from(
                    file,
                    MAX_CUSTOM_BYTES,
                    skiff_kit::text::Format::Commented,
                )
            })
            .map_err(|error| {
                anyhow::anyhow!("must pass a container spec json file for custom profile: {error}")
            })?;
        let custom = manifest::value(&text).ok().filter(Value::is_object).ok_or_else(|| {
            anyhow::anyhow!("{} does not contain a valid container spec", path.display())
        })?;
        let fixed = ["name", "command", "image", "lifecycle", "volumeDevices"];
        if fixed.iter().any(|key| !custom[key].is_null()) {
            bail!(
                "name, command, image, lifecycle and volume devices are not modifiable via custom profile"
            );
        }
        Ok(Some(custom))
    }

    /// The container to look around with, in the pod's list or in that of its own.
    fn container(&self, name: &str) -> anyhow::Result<Value> {
        let mut container = json!({"name": name, "terminationMessagePolicy": "File"});
        self.put_into(&mut container)?;
        Ok(container)
    }

    fn put_into(&self, container: &mut Value) -> anyhow::Result<()> {
        if !self.command.is_empty() {
            let key = if self.arguments_only { "args" } else { "command" };
            if !self.arguments_only
                && let Some(container) = container.as_object_mut()
            {
                container.remove("args");
            }
            container[key] = json!(self.command);
        }
        if !self.env.is_empty() {
            let all: anyhow::Result<Vec<Value>> =
                self.env.iter().map(|pair| super::run::variable(pair)).collect();
            container["env"] = all?.into();
        }
        for (key, value) in [("image", &self.image), ("imagePullPolicy", &self.image_pull_policy)] {
            if !value.is_empty() {
                container[key] = json!(value);
            }
        }
        for (key, on) in [("stdin", self.stdin), ("tty", self.tty)] {
            match container.as_object_mut() {
                Some(container) if !on => drop(container.remove(key)),
                _ => container[key] = json!(true),
            }
        }
        Ok(())
    }

    /// A name that no container of the pod has.
    fn name(&self, pod: &Value) -> anyhow::Result<String> {
        if !self.container.is_empty() {
            return Ok(self.container.clone());
        }
        let name = loop {
            let name = format!("debugger-{}", random_text(SUFFIX_CHARS)?);
            if pods::find(pod, &name).is_none() {
                break name;
            }
        };
        self.tell(format!("Defaulting debug container name to {name}."));
        Ok(name)
    }

    /// An ephemeral container in the pod as it runs.
    async fn within(
        &self,
        session: &Session,
        found: &Found,
        custom: Option<&Value>,
    ) -> anyhow::Result<(Arc<Object>, String)> {
        let name = self.name(&found.object)?;
        let mut container = self.container(&name)?;
        if !self.target.is_empty() {
            container["targetContainerName"] = json!(self.target);
        }
        let mut around = json!({"spec": {"containers": [container]}});
        profile::apply(self.profile, Style::Pod, &mut around, &name, &Keep::ALL);
        let mut container = around["spec"]["containers"][0].take();
        customize(&mut container, custom)?;
        warn_of_user(&container, &found.object);
        // The list is merged by name, so that others may add theirs meanwhile.
        let patch = json!({"spec": {"ephemeralContainers": [container]}}).to_string();
        let target = found.target.clone().subresource("ephemeralcontainers");
        let patch = Patch::Strategic(patch.into());
        let patched = session.api.patch(&target, patch, &WriteOptions::default()).await;
        Ok((told(patched.map_err(explain)?), name))
    }

    /// A pod in the namespaces of a node.
    async fn on_node(
        &self,
        session: &Session,
        node: &Value,
        custom: Option<&Value>,
    ) -> anyhow::Result<(Arc<Object>, String)> {
        let name = if self.container.is_empty() { "debugger" } else { &self.container };
        let node = text(node, &["metadata", "name"]);
        let pod_name = format!("node-debugger-{node}-{}", random_text(SUFFIX_CHARS)?);
        self.tell(format!(
            "Creating debugging pod {pod_name} with container {name} on node {node}."
        ));
        let mut pod = json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": pod_name, "labels": {"app.kubernetes.io/managed-by": "kubectl-debug"}},
            "spec": {"containers": [self.container(name)?], "nodeName": node, "restartPolicy": "Never",
                "tolerations": [{"operator": "Exists"}]}});
        profile::apply(self.profile, Style::Node, &mut pod, name, &Keep::ALL);
        customize(&mut pod["spec"]["containers"][0], custom)?;
        Ok((create(session, &session.namespace, pod).await?, name.to_owned()))
    }

    async fn copied(
        &self,
        session: &Session,
        found: &Found,
        custom: Option<&Value>,
    ) -> anyhow::Result<(Arc<Object>, String)> {
        let (pod, name) = self.copy(&found.object, custom)?;
        if let Some(container) = pods::find(&pod, &name) {
            warn_of_user(container, &pod);
        }
        let made = create(session, &found.target.namespace, pod).await?;
        if self.copying.replace {
            let options = DeleteOptions { grace_period_seconds: Some(0), ..Default::default() };
            session.api.delete(&found.target, &options).await.map_err(explain)?;
        }
        Ok((made, name))
    }

    /// The copy, and its container to connect to; empty: none.
    fn copy(&self, pod: &Value, custom: Option<&Value>) -> anyhow::Result<(Value, String)> {
        let copying = &self.copying;
        let (metadata, mut spec) = (&pod["metadata"], pod["spec"].clone());
        if let Some(spec) = spec.as_object_mut() {
            spec.remove("ephemeralContainers");
            if !copying.same_node {
                spec.remove("nodeName");
            }
        }
        if let Some(shares) = copying.share_processes {
            spec["shareProcessNamespace"] = json!(shares);
        }
        let images = match copying.set_image.is_empty() {
            true => json!({}),
            false => set::pairs(&copying.set_image.join(","))?,
        };
        for container in spec["containers"].as_array_mut().into_iter().flatten() {
            let own = container["name"].as_str().and_then(|name| images.get(name));
            if let Some(image) = own.or_else(|| images.get("*")).cloned() {
                container["image"] = image;
            }
        }
        let mut copy = json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": copying.copy_to}, "spec": spec});
        for key in ["labels", "annotations"] {
            if metadata[key].is_object() {
                copy["metadata"][key] = metadata[key].clone();
            }
        }
        let is_there = !self.container.is_empty() && pods::find(&copy, &self.container).is_some();
        if !is_there && self.image.is_empty() {
            if images.as_object().is_some_and(|images| !images.is_empty()) {
                return Ok((copy, String::new()));
            }
            bail!("you must specify image when creating new container");
        }
        let name = self.name(&copy)?;
        if !is_there && let Some(containers) = copy["spec"]["containers"].as_array_mut() {
            containers.push(json!({"name": name, "terminationMessagePolicy": "File"}));
        }
        let change = |container: &mut Value| self.put_into(container);
        profile::container(&mut copy, &name).map(change).transpose()?;
        let keep = Keep {
            labels: copying.keep_labels,
            annotations: copying.keep_annotations,
            liveness: copying.keep_liveness,
            readiness: copying.keep_readiness,
            startup: copying.keep_startup,
            init_containers: copying.keep_init_containers,
        };
        profile::apply(self.profile, Style::Copy, &mut copy, &name, &keep);
        if let Some(container) = profile::container(&mut copy, &name) {
            customize(container, custom)?;
        }
        Ok((copy, name))
    }

    /// Once the container runs; what one that has ended had to say.
    async fn connect(
        &self,
        session: &Session,
        pod: &Arc<Object>,
        container: &str,
    ) -> anyhow::Result<i32> {
        let target = Target::of(&PODS, pod);
        if self.begun(session, &target, container).await? {
            let attach = Attach::of(&target.name, self.stdin, self.tty, self.quiet);
            match attach.container(container).connect(session, pod).await {
                Ok(code) => return Ok(code),
                Err(error) => errln!(
                    "warning: couldn't attach to pod/{}, falling back to streaming logs: {error:#}",
                    target.name
                ),
            }
        }
        let options = LogOptions { container: container.to_owned(), ..Default::default() };
        let mut log = session.api.logs(&target, &options).await.map_err(explain)?;
        while let Some(piece) = log.next().await {
            out::bytes(&piece.map_err(explain)?);
        }
        Ok(0)
    }

    /// Waits for the container; `false`: it has ended already.
    async fn begun(
        &self,
        session: &Session,
        target: &Target,
        container: &str,
    ) -> anyhow::Result<bool> {
        let place = Target::all(&PODS, &target.namespace);
        let fields = FieldSelector::equal("metadata.name", &target.name);
        let mut warned = String::new();
        loop {
            // What is there counts as added.
            let options = WatchOptions { fields: fields.clone(), ..WatchOptions::default() };
            let mut events = session.api.watch(&place, &options).await.map_err(explain)?;
            while let Some(Ok(event)) = events.next().await {
                let pod = match event {
                    WatchEvent::Added(pod) | WatchEvent::Modified(pod) => tree(&pod)?,
                    WatchEvent::Deleted(_) => bail!("pod {} was deleted", target.name),
                    WatchEvent::Bookmark { .. } => continue,
                };
                let state = state(&pod, container);
                if state["running"].is_object() || state["terminated"].is_object() {
                    return Ok(state["running"].is_object());
                }
                let why = text(&state, &["waiting", "message"]);
                if !self.quiet && !why.is_empty() && why != warned {
                    errln!("Warning: container {container}: {why}");
                    why.clone_into(&mut warned);
                }
            }
        }
    }
}

fn state(pod: &Value, container: &str) -> Value {
    let lists = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
    let mut all = lists.iter().filter_map(|list| pod["status"][list].as_array()).flatten();
    all.find(|status| status["name"] == container).map_or(Value::Null, |one| one["state"].clone())
}

async fn create(session: &Session, namespace: &str, pod: Value) -> anyhow::Result<Arc<Object>> {
    let place = Target::all(&PODS, namespace);
    let options = WriteOptions { field_manager: "kubectl-debug".into(), ..Default::default() };
    let made = session.api.create(&place, pod.to_string().into(), &options).await;
    Ok(told(made.map_err(explain)?))
}

fn customize(container: &mut Value, custom: Option<&Value>) -> anyhow::Result<()> {
    let Some(custom) = custom else { return Ok(()) };
    let kind = skiff_kinds::find(&PODS.group, &PODS.version, &PODS.plural);
    let Some(kind) = kind else { return Ok(()) };
    // Lists of a container are merged as they are within a pod.
    let name = container["name"].clone();
    let mut custom = custom.clone();
    custom["name"] = name;
    let mut pod = json!({"spec": {"containers": [container.take()]}});
    let patch = json!({"spec": {"containers": [custom]}});
    kind.strategic_merge(&mut pod, &patch).map_err(explain)?;
    *container = pod["spec"]["containers"][0].take();
    Ok(())
}

fn warn_of_user(container: &Value, pod: &Value) {
    let user = |context: &Value| context["runAsUser"].as_i64();
    let context = &container["securityContext"];
    let is_other = user(&pod["spec"]["securityContext"]).is_some_and(|user| user != 0);
    let has_rights = context["privileged"] == true
        || context["capabilities"]["add"].as_array().is_some_and(|add| !add.is_empty());
    if is_other && has_rights && user(context) != Some(0) {
        errln!(
            "Warning: Non-root user set in the pod's securityContext: the debug container may be unable to use the capabilities of its profile. To run it as root, set securityContext.runAsUser to 0 in a file and pass that file to --custom."
        );
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        debug: Debug,
    }

    fn debug(words: &str) -> Debug {
        Line::parse_from(std::iter::once("debug").chain(words.split(' '))).debug
    }

    fn web() -> Value {
        json!({"metadata": {"name": "web", "labels": {"app": "web"}, "annotations": {"a": "b"}},
            "spec": {"nodeName": "n1", "ephemeralContainers": [{"name": "e"}], "containers": [
                {"name": "web", "image": "web:1", "args": ["x"], "livenessProbe": {}},
                {"name": "side", "image": "side:1"}]}})
    }

    #[test]
    fn a_copy_has_other_images() {
        let made = debug("web --copy-to=two --set-image=*=x:2,side=y:2").copy(&web(), None);
        let (copy, name) = made.expect("a copy");
        assert_eq!(name, "");
        assert_eq!(
            copy["metadata"],
            json!({"name": "two", "labels": {"app": "web"}, "annotations": {"a": "b"}})
        );
        let spec = &copy["spec"];
        assert_eq!(
            (&spec["containers"][0]["image"], &spec["containers"][1]["image"]),
            (&json!("x:2"), &json!("y:2"))
        );
        assert_eq!((&spec["nodeName"], &spec["ephemeralContainers"]), (&Value::Null, &Value::Null));
    }

    #[test]
    fn a_copy_runs_another_command() {
        let made =
            debug("web -it --copy-to=two --container=web --same-node -- sh").copy(&web(), None);
        let (copy, name) = made.expect("a copy");
        assert_eq!(name, "web");
        assert_eq!(copy["metadata"], json!({"name": "two"}));
        assert_eq!(
            copy["spec"],
            json!({"nodeName": "n1", "shareProcessNamespace": true, "containers": [
                {"name": "web", "image": "web:1", "command": ["sh"], "stdin": true, "tty": true,
                 "securityContext": {"capabilities": {"add": ["SYS_PTRACE"]}}},
                {"name": "side", "image": "side:1"}]})
        );
    }

    #[test]
    fn flags_that_do_not_go_together() {
        for (line, why) in [
            ("web", "you must specify --image when not using --copy-to."),
            ("web --copy-to=x", "you must specify --image, --set-image or command arguments."),
            ("web --image=x --replace", "--replace may only be used with --copy-to."),
            ("web --image=x -t", "-i/--stdin is required for containers with -t/--tty=true"),
            ("--image=x", "NAME or filename is required for debug"),
        ] {
            assert_eq!(debug(line).check().expect_err(line).to_string(), why);
        }
    }
}
