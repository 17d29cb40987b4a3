//! `set resources`.

use anyhow::bail;
use clap::Args;
use serde_json::{Map, Value, json};

use super::{Change, containers};
use crate::connect::Session;
use crate::gojson::quantity;

#[derive(Debug, Args)]
pub struct Resources {
    /// Workloads to change, as TYPE/NAME
    #[arg(value_name = "RESOURCE")]
    words: Vec<String>,
    /// Resource limits, such as cpu=1,memory=512Mi
    #[arg(long, default_value = "")]
    limits: String,
    /// Resource requests, such as cpu=100m,memory=256Mi
    #[arg(long, default_value = "")]
    requests: String,
    /// Containers to change, by name. `*` is a wildcard
    #[arg(short = 'c', long, default_value = "*", value_name = "PATTERN")]
    containers: String,
    #[command(flatten)]
    change: Change,
}

impl Resources {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let amounts = [("limits", amounts(&self.limits)?), ("requests", amounts(&self.requests)?)];
        if amounts.iter().all(|(_, amounts)| amounts.is_empty()) {
            bail!(
                "you must specify an update to requests or limits (in the form of --requests/--limits)"
            );
        }
        let edit = |object: &mut Value| {
            let found = containers(object, &self.containers)?;
            if found.is_empty() {
                bail!("unable to find container named {}", self.containers);
            }
            for container in found {
                for (field, amounts) in amounts.iter().filter(|(_, amounts)| !amounts.is_empty()) {
                    let now = &mut container["resources"][field];
                    if !now.is_object() {
                        *now = json!({});
                    }
                    for (name, amount) in amounts {
                        now[name] = amount.clone();
                    }
                }
            }
            Ok(())
        };
        self.change.run(session, &self.words, "resource requirements updated", edit).await
    }
}

pub fn amounts(text: &str) -> anyhow::Result<Map<String, Value>> {
    let mut amounts = Map::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let Some((name, amount)) = pair.split_once('=') else {
            bail!("invalid argument syntax {pair:?}, expected <resource>=<value>");
        };
        let Some(amount) = quantity(amount) else {
            bail!("{name}: {amount:?} is not a quantity such as 5, 500m or 2Gi");
        };
        amounts.insert(name.to_owned(), amount.into());
    }
    Ok(amounts)
}
