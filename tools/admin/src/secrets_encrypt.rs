//! `skiff secrets-encrypt`: records a request in the store, and reports the servers' progress.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use skiff_apiserver::storage::encryption::key_id;
use skiff_cli::out::print;
use skiff_cluster::encryption::migration::Pages;
use skiff_cluster::encryption::plan::Step;
use skiff_cluster::encryption::state::{Changes, Stored};
use skiff_proto::go_duration::GoDuration;
use skiff_store::kv::Kv;
use skiff_store::remote::Remote;
use tokio::time::{Instant, timeout_at};

use crate::output::{OutputArgs, print_json};
use crate::store_client::StoreClientArgs;

#[derive(Debug, Args)]
pub struct SecretsEncryptArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the active key, and count the Secrets that are encrypted with it
    Status {
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        store: StoreClientArgs,
    },
    /// Encrypt all existing and future Secrets
    Enable(ChangeArgs),
    /// Generate a new key, send it to all servers, and re-encrypt all Secrets with it
    RotateKeys(ChangeArgs),
    /// Decrypt all Secrets, and store future ones unencrypted
    Disable(ChangeArgs),
}

#[derive(Debug, Args)]
struct ChangeArgs {
    /// How long to wait. The servers continue after the command has ended
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    timeout: GoDuration,
    #[command(flatten)]
    store: StoreClientArgs,
}

pub async fn run(SecretsEncryptArgs { command }: SecretsEncryptArgs) -> anyhow::Result<i32> {
    let change = match &command {
        Command::Status { output, store } => {
            return status(&*Remote::connect(store.options()?).await?, *output).await;
        }
        Command::Enable(change) | Command::RotateKeys(change) | Command::Disable(change) => change,
    };
    let timeout = change.timeout.positive().context("--timeout must not be negative")?;
    let kv = Remote::connect(change.store.options()?).await?;
    loop {
        let stored = Stored::read(&*kv).await?;
        let state = &stored.cluster.state;
        let next = match (&command, state.is_enabled()) {
            (Command::Enable(_), false) => state.with_new_key(),
            (Command::RotateKeys(_), enabled) => {
                ensure!(
                    enabled,
                    "Secrets are not encrypted: run `{}`",
                    change.store.command("secrets-encrypt enable")
                );
                state.with_new_key()
            }
            (Command::Disable(_), true) => state.with_desired(None),
            _ => break,
        };
        if stored.write(&*kv, &next).await? {
            break;
        }
    }
    wait(&*kv, timeout, &change.store).await?;
    status(&*kv, OutputArgs::default()).await
}

async fn wait(kv: &dyn Kv, timeout: Duration, store: &StoreClientArgs) -> anyhow::Result<()> {
    let deadline = Instant::now() + timeout;
    let (mut changes, mut last) = (Changes::watch(kv).await?, String::new());
    while let Some(progress) = describe(Stored::read(kv).await?.cluster.step()) {
        if progress != last {
            eprintln!("In progress: {progress}");
        }
        let Ok(changed) = timeout_at(deadline, changes.next()).await else {
            bail!(
                "timed out while {progress}. The servers continue: check their logs and `{}`",
                store.command("secrets-encrypt status")
            );
        };
        // A member that falls behind the rotation's compaction ends its watches.
        if changed.is_err() {
            tokio::time::sleep(Duration::from_millis(200)).await;
            changes = Changes::watch(kv).await?;
        }
        last = progress;
    }
    Ok(())
}

fn describe(step: Step) -> Option<String> {
    Some(match step {
        Step::Generate => "generating a key".to_owned(),
        Step::Distribute(servers) => format!("sending the key to {}", servers.join(", ")),
        Step::Activate => "switching keys".to_owned(),
        Step::Migrate => "rewriting the Secrets".to_owned(),
        Step::Defragment(servers) => format!("removing old data from {}", servers.join(", ")),
        Step::Done => return None,
    })
}

async fn status(kv: &dyn Kv, output: OutputArgs) -> anyhow::Result<i32> {
    let cluster = Stored::read(kv).await?.cluster;
    let active = cluster.state.active.as_deref();
    let (mut current, mut older, mut unencrypted, mut pages) = (0, 0, 0, Pages::new());
    while let Some(secrets) = pages.next(kv).await? {
        for secret in secrets {
            match key_id(&secret.value) {
                None => unencrypted += 1,
                id if id == active => current += 1,
                Some(_) => older += 1,
            }
        }
    }
    if output.is_json() {
        print_json(&serde_json::json!({
            "enabled": active.is_some(), "activeKey": active, "inProgress": describe(cluster.step()),
            "secrets": {"withActiveKey": current, "withOtherKeys": older, "unencrypted": unencrypted},
        }));
        return Ok(0);
    }
    print(format_args!(
        "encryption:  {}\nactive key:  {}\nin progress: {}\nSecrets:     {current} with the active key, {older} with \
         other keys, {unencrypted} unencrypted\n",
        if active.is_some() { "enabled" } else { "disabled" },
        active.unwrap_or("none"),
        describe(cluster.step()).as_deref().unwrap_or("nothing"),
    ));
    Ok(0)
}
