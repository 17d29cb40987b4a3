//! `exec`: stdin, stdout, stderr, a terminal with its size, and the command's exit code.

use std::io::IsTerminal;

use anyhow::Context;
use clap::Args;
use skiff_client::{ExecOptions, Target};
use skiff_proto::resource::PODS;

use crate::connect::{Session, explain};
use crate::out::errln;
use crate::verbs::apply::locate;
use crate::verbs::files::Files;
use crate::verbs::{pods, streams};

#[derive(Debug, Args)]
pub struct Exec {
    /// Pod name, or TYPE/NAME of a workload
    #[arg(required_unless_present = "filename")]
    pod: Option<String>,
    /// Manifest of the pod or workload
    #[arg(short = 'f', long, value_name = "FILE")]
    filename: Option<String>,
    /// Container to use [default: the pod's default container, or its first]
    #[arg(short = 'c', long, value_name = "NAME")]
    container: Option<String>,
    /// Send standard input to the container
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Allocate a terminal for the container
    #[arg(short = 't', long)]
    tty: bool,
    /// Print only the command's output
    #[arg(short = 'q', long)]
    quiet: bool,
    #[command(flatten)]
    patience: pods::Patience,
    /// Command and arguments to run, after `--`
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

impl Exec {
    /// The namespace, and what is meant in it.
    async fn place(&self, session: &Session) -> anyhow::Result<(String, String)> {
        if let Some(pod) = &self.pod {
            return Ok((session.namespace.clone(), pod.clone()));
        }
        let files = Files { filename: self.filename.iter().cloned().collect(), ..Files::default() };
        let read = files.read("exec").await?.into_iter().next();
        let document = read.context("the file contains no object")??;
        let (info, target) = locate(session, &document, session.enforced())?;
        Ok((target.namespace, format!("{}/{}", info.resource.group_resource(), target.name)))
    }

    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let (namespace, word) = self.place(session).await?;
        let session = &session.within(&namespace);
        let pod = self.patience.pod(session, &word).await?;
        let chosen = pods::container(&pod.parse()?, self.container.as_deref());
        if let Some(told) = chosen.told.filter(|_| !self.quiet) {
            errln!("{told}");
        }
        let tty = self.tty && std::io::stdin().is_terminal();
        if self.tty && !tty {
            errln!("Unable to use a TTY - input is not a terminal or the right kind of file");
        }
        let options = ExecOptions {
            container: chosen.container,
            command: self.command,
            stdin: self.stdin,
            tty,
        };
        // Raw until the command has ended.
        let (input, _raw) = streams::input(self.stdin, tty)?;
        let target = Target::of(&PODS, &pod);
        let output = session.api.exec(&target, &options, input).await.map_err(explain)?;
        streams::print(output, tty).await
    }
}
