//! `create quota` and `create priorityclass`.

use clap::Args;
use serde_json::{Map, Value, json};

use super::Common;
use crate::gojson::quantity;

#[derive(Debug, Args)]
pub struct Quota {
    /// Name of the new object
    name: String,
    /// Limit for each resource, such as pods=5,requests.cpu=2
    #[arg(long, value_delimiter = ',', value_name = "LIMITS")]
    hard: Vec<String>,
    /// Count only objects that match all of these scopes, such as BestEffort,NotTerminating
    #[arg(long, value_delimiter = ',')]
    scopes: Vec<String>,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Args)]
pub struct PriorityClass {
    /// Name of the new object
    name: String,
    /// Priority of the pods in this class. Higher values are scheduled first
    #[arg(long, default_value_t = 0, allow_negative_numbers = true, value_name = "NUMBER")]
    value: i32,
    /// Use this class for pods that do not name one
    #[arg(long, num_args = 0..=1, default_value_t = false, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    global_default: bool,
    /// Note on when to use this class
    #[arg(long, default_value = "", value_name = "TEXT")]
    description: String,
    /// Whether pods in this class may preempt others: PreemptLowerPriority or Never
    #[arg(long, default_value = "PreemptLowerPriority", value_name = "POLICY")]
    preemption_policy: String,
    #[command(flatten)]
    common: Common,
}

impl Quota {
    pub fn common(&self) -> &Common {
        &self.common
    }

    pub fn object(self) -> anyhow::Result<(Value, Common)> {
        let mut spec = json!({});
        if !self.hard.is_empty() {
            spec["hard"] = Value::Object(amounts(&self.hard)?);
        }
        if self.scopes.iter().any(String::is_empty) {
            anyhow::bail!("invalid resource quota scope \"\"");
        }
        if !self.scopes.is_empty() {
            spec["scopes"] = json!(self.scopes);
        }
        let object = json!({"apiVersion": "v1", "kind": "ResourceQuota",
            "metadata": {"name": self.name}, "spec": spec});
        Ok((object, self.common))
    }
}

fn amounts(pairs: &[String]) -> anyhow::Result<Map<String, Value>> {
    let mut amounts = Map::new();
    for pair in pairs {
        let Some((name, amount)) = pair.split_once('=').filter(|(_, a)| !a.contains('=')) else {
            anyhow::bail!("Invalid argument syntax {pair}, expected <resource>=<value>");
        };
        let Some(amount) = quantity(amount) else {
            anyhow::bail!("{name}: {amount:?} is not a quantity such as 5, 500m or 2Gi");
        };
        amounts.insert(name.to_owned(), amount.into());
    }
    Ok(amounts)
}

impl PriorityClass {
    pub fn common(&self) -> &Common {
        &self.common
    }

    pub fn object(self) -> (Value, Common) {
        let mut object = json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
            "metadata": {"name": self.name}, "value": self.value,
            "preemptionPolicy": self.preemption_policy});
        if self.global_default {
            object["globalDefault"] = true.into();
        }
        if !self.description.is_empty() {
            object["description"] = self.description.into();
        }
        (object, self.common)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_pairs() {
        let check = |pair: &str| {
            amounts(&[pair.to_owned()]).map(Value::from).map_err(|why| why.to_string())
        };
        assert_eq!(check("requests.memory=1Gi"), Ok(json!({"requests.memory": "1Gi"})));
        let syntax = "Invalid argument syntax pods, expected <resource>=<value>";
        assert_eq!(check("pods"), Err(syntax.to_owned()));
        let quantity = "pods: \"many\" is not a quantity such as 5, 500m or 2Gi";
        assert_eq!(check("pods=many"), Err(quantity.to_owned()));
    }
}
