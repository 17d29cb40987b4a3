//! `migrate`: copies the objects of another cluster. `read` lists both clusters, `plan` decides,
//! and `write` changes the target. Only `read` has a client for the source.

mod plan;
mod read;
mod render;
mod request;
mod write;

use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::Args;
use skiff_client::{Api, RestApi};

use crate::Global;
use crate::connect::{caller_in, who};
use crate::kubeconfig::Files;
use crate::out::{errln, out, outln};
use crate::tabs::escape;
use plan::{Options, Problem};
use request::LIMITS;

#[derive(Debug, Args)]
pub struct Migrate {
    /// Kubeconfig file of the source cluster, which is only read
    #[arg(long, value_name = "KUBECONFIG")]
    from: PathBuf,
    /// Context in that file [default: its current context]
    #[arg(long, value_name = "NAME")]
    from_context: Option<String>,
    /// Copy the objects. Without this flag, only print the report
    #[arg(long)]
    apply: bool,
    /// List every object in the report
    #[arg(long)]
    show_all: bool,
    #[command(flatten)]
    options: Options,
}

impl Migrate {
    pub async fn run(self, global: &Global) -> anyhow::Result<i32> {
        let from =
            Global { kubeconfig: Some(self.from), context: self.from_context, ..Global::default() };
        let files = Files::load(&from)?;
        files.must_exist().context("--from")?;
        let from = caller_in(&from, &files).context("--from")?;
        let to = who(global)?;
        let api = RestApi::on(to.rest()?);
        let version = LIMITS.send(|| api.version()).await;
        let version = version.map_err(read::explain).context("cannot read the target")?;
        ensure!(
            version.version.contains("skiff"),
            "the target {} is not a skiff cluster: select the target with --kubeconfig",
            to.server.url
        );
        outln!("Source: {}\nTarget: {}", from.server.url, to.server.url);
        let (source, target) = read::clusters(&from, &to, &self.options.exclude).await?;
        let mut plan = plan::plan(&source, &target, &self.options);
        plan.problems.extend(write::dry_run(&*api, &plan, &target).await);
        out!("{}", escape(&render::report(&plan, self.show_all)));
        fail_on(&plan.problems, "nothing was changed")?;
        if !self.apply {
            out!("{}", escape(&render::next_steps(&plan, "Steps that will remain after --apply")));
            outln!(
                "\nThis was a dry run. Add --apply to copy the objects and start the workloads."
            );
            return Ok(0);
        }
        fail_on(&write::apply(&*api, &plan).await, "the copy is incomplete")?;
        outln!("\nThe objects are copied. Images and the data in volumes are not.");
        outln!(
            "If the source's pods or controllers still run, stop them and repeat this command before\n\
             you continue. It then reports what has changed, and prints up-to-date steps."
        );
        out!("{}", escape(&render::next_steps(&plan, "Remaining steps")));
        Ok(0)
    }
}

fn fail_on(problems: &[Problem], state: &str) -> anyhow::Result<()> {
    if problems.is_empty() {
        return Ok(());
    }
    errln!("\nProblems:");
    problems.iter().for_each(|problem| errln!("  {problem}"));
    anyhow::bail!("{state}: fix each problem or --exclude its object, and run the command again")
}
