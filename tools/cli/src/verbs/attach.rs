//! `attach`: the streams of what a container runs already.

use std::io::IsTerminal;

use clap::Args;
use serde_json::Value;
use skiff_client::{AttachOptions, Target};
use skiff_proto::Object;
use skiff_proto::resource::PODS;

use crate::connect::{Session, explain};
use crate::duration::GoDuration;
use crate::manifest::text;
use crate::out::{errln, outln};
use crate::verbs::{pods, streams};

#[derive(Debug, Args)]
pub struct Attach {
    /// Pod name, or TYPE/NAME of a workload
    pod: String,
    /// Container to use [default: the pod's default container, or its first]
    #[arg(short = 'c', long, value_name = "NAME")]
    container: Option<String>,
    /// Send standard input to the container
    #[arg(short = 'i', long)]
    stdin: bool,
    /// Allocate a terminal for the container
    #[arg(short = 't', long)]
    tty: bool,
    /// Print only the container's output
    #[arg(short = 'q', long)]
    quiet: bool,
    #[command(flatten)]
    patience: pods::Patience,
}

impl Attach {
    /// To the only container of a pod that was just made.
    pub fn of(pod: &str, stdin: bool, tty: bool, quiet: bool) -> Self {
        let patience = pods::Patience::new(GoDuration::ZERO);
        Self { pod: pod.to_owned(), container: None, stdin, tty, quiet, patience }
    }

    pub fn container(self, name: &str) -> Self {
        Self { container: Some(name.to_owned()), ..self }
    }

    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let object = self.patience.pod(session, &self.pod).await?;
        self.connect(session, &object).await
    }

    /// To a pod that is known.
    pub async fn connect(self, session: &Session, object: &Object) -> anyhow::Result<i32> {
        let pod: Value = object.parse()?;
        let chosen = pods::container(&pod, self.container.as_deref());
        let tell = |told: String| {
            if !self.quiet {
                errln!("{told}");
            }
        };
        chosen.told.into_iter().for_each(tell);
        let name = chosen.container;
        let has_terminal = pods::find(&pod, &name).is_some_and(|found| found["tty"] == true);
        if self.tty && !has_terminal {
            tell(format!("error: Unable to use a TTY - container {name} did not allocate one"));
        }
        // What a container with a terminal says has one form only.
        let raw = has_terminal && self.stdin && std::io::stdin().is_terminal();
        let options =
            AttachOptions { container: name.clone(), stdin: self.stdin, tty: has_terminal };
        if raw {
            tell("If you don't see a command prompt, try pressing enter.".to_owned());
        }
        let (input, guard) = streams::input(self.stdin, raw)?;
        let target = Target::of(&PODS, object);
        let output = session.api.attach(&target, &options, input).await.map_err(explain)?;
        let code = streams::print(output, raw).await;
        drop(guard);
        if raw && !self.quiet && text(&pod, &["spec", "restartPolicy"]) == "Always" {
            let attach = skiff_command::client(&target.namespace, "attach");
            let attach = attach.arg(&target.name).flag("-c", name).words("-i -t");
            outln!("Session ended, resume using '{attach}' command when the pod is running");
        }
        code
    }
}
