//! `cluster-info dump`: what somebody needs who looks for a fault: objects, events and logs.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::{ListOptions, LogOptions, Target};
use skiff_proto::resource::{
    DAEMON_SETS, DEPLOYMENTS, EVENTS, NAMESPACES, NODES, PODS, REPLICA_SETS,
    REPLICATION_CONTROLLERS, SERVICES,
};
use skiff_proto::{Object, Resource};

use crate::connect::{Session, explain};
use crate::duration::GoDuration;
use crate::out::{self, outln};
use crate::output::Format;
use crate::verbs::{pods, tree};

/// Of each namespace, in kubectl's order, and what their files are called.
const KINDS: [(&Resource, &str); 7] = [
    (&EVENTS, "events"),
    (&REPLICATION_CONTROLLERS, "replication-controllers"),
    (&SERVICES, "services"),
    (&DAEMON_SETS, "daemonsets"),
    (&DEPLOYMENTS, "deployments"),
    (&REPLICA_SETS, "replicasets"),
    (&PODS, "pods"),
];

#[derive(Debug, Args)]
pub struct Dump {
    /// Write files to this directory instead of standard output
    #[arg(long, value_name = "DIR", default_value = "", hide_default_value = true)]
    output_directory: String,
    /// Comma-separated namespaces to dump [default: kube-system and the current namespace]
    #[arg(long, value_delimiter = ',')]
    namespaces: Vec<String>,
    /// Dump all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Output format
    #[arg(short = 'o', long, default_value = "json", value_parser = ["json", "yaml"], value_name = "FORMAT")]
    output: String,
    /// Ignored: the command does not wait for pods
    #[arg(long, hide = true)]
    pod_running_timeout: Option<GoDuration>,
}

impl Dump {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        self.objects(session, &NODES, "", "nodes").await?;
        let namespaces: Vec<String> = match (self.all_namespaces, self.namespaces.is_empty()) {
            (true, _) => {
                let all = Target::all(&NAMESPACES, "");
                let all = session.list_all(&all, ListOptions::default()).await?;
                all.iter().map(|one| one.name().to_owned()).collect()
            }
            (false, true) => vec![super::SYSTEM.to_owned(), session.namespace.clone()],
            (false, false) => self.namespaces.clone(),
        };
        for namespace in &namespaces {
            for (resource, file) in KINDS {
                let file = format!("{namespace}/{file}");
                let objects = self.objects(session, resource, namespace, &file).await?;
                if resource == &PODS {
                    for pod in objects {
                        self.logs(session, &pod).await?;
                    }
                }
            }
        }
        if self.has_folder() {
            outln!("Cluster info dumped to {}", self.output_directory);
        }
        Ok(0)
    }

    fn has_folder(&self) -> bool {
        !matches!(self.output_directory.as_str(), "" | "-")
    }

    async fn objects(
        &self,
        session: &Session,
        resource: &Resource,
        namespace: &str,
        file: &str,
    ) -> anyhow::Result<Vec<std::sync::Arc<Object>>> {
        let place = Target::all(resource, namespace);
        let objects = session.list_all(&place, ListOptions::default()).await?;
        let items: Vec<Value> = objects.iter().map(|one| tree(one)).collect::<Result<_, _>>()?;
        let list = json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": items});
        let format: Format = self.output.parse().map_err(anyhow::Error::msg)?;
        let file = format!("{file}.{}", self.output);
        self.begin(&file)?;
        self.write(&file, format.render(&list, true)?.as_bytes())?;
        Ok(objects)
    }

    /// What each container has said. A log that cannot be read is told in its place.
    async fn logs(&self, session: &Session, pod: &Object) -> anyhow::Result<()> {
        let (namespace, name) = (pod.namespace(), pod.name());
        let file = format!("{namespace}/{name}/logs.txt");
        self.begin(&file)?;
        for (_, container) in pods::containers(&tree(pod)?) {
            let of = format!("logs for container {container} of pod {namespace}/{name} ====\n");
            self.write(&file, format!("==== START {of}").as_bytes())?;
            let options = LogOptions { container: container.to_owned(), ..LogOptions::default() };
            match session.api.logs(&Target::of(&PODS, pod), &options).await {
                Err(status) => {
                    let told = format!("Request log error: {:#}\n", explain(status));
                    self.write(&file, told.as_bytes())?;
                }
                Ok(mut log) => {
                    while let Some(Ok(piece)) = log.next().await {
                        self.write(&file, &piece)?;
                    }
                }
            }
            self.write(&file, format!("==== END {of}").as_bytes())?;
        }
        Ok(())
    }

    /// An empty file. For its owner's eyes only: logs may hold secrets.
    fn begin(&self, file: &str) -> anyhow::Result<()> {
        if !self.has_folder() {
            return Ok(());
        }
        let path = self.path(file);
        let told = || format!("write {}", path.display());
        if let Some(folder) = path.parent() {
            crate::platform::private_directory()
                .recursive(true)
                .create(folder)
                .with_context(told)?;
        }
        let mut options = crate::platform::private_file();
        let file = options.write(true).create(true).truncate(true).open(&path);
        file.map(drop).with_context(told)
    }

    fn path(&self, file: &str) -> PathBuf {
        PathBuf::from(&self.output_directory).join(file)
    }

    fn write(&self, file: &str, content: &[u8]) -> anyhow::Result<()> {
        if !self.has_folder() {
            out::bytes(content);
            return Ok(());
        }
        let path = self.path(file);
        let told = || format!("write {}", path.display());
        let file = OpenOptions::new().append(true).open(&path);
        file.with_context(told)?.write_all(content).with_context(told)
    }
}
