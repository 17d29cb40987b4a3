//! What is remembered of one definition: little, since there may be hundreds.

use serde_json::{Value, json};
use skiff_proto::Object;
use tokio_util::sync::DropGuard;

pub struct Known {
    pub claims: Claims,
    /// Another has a name that it asks for.
    pub waits_for_names: bool,
    /// What the kinds in the catalog are made of; `None`: they are not served.
    pub loaded: Option<Rules>,
    /// Its objects are being removed. Of which definition of this name, by its uid.
    pub cleaning: Option<(String, DropGuard)>,
}

/// The names in a group that no other definition may have. As text: a tree would take ten times
/// as much, and it is read only when another one of the group changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claims {
    pub group: Box<str>,
    /// `status.acceptedNames`
    accepted: Box<str>,
}

/// What a definition's kinds follow from. While it stays, nothing has to be made anew.
#[derive(Debug, PartialEq, Eq)]
pub struct Rules {
    uid: String,
    /// Of the spec: the request to delete counts as a change, too.
    generation: i64,
    /// `status.acceptedNames`
    accepted: Box<str>,
}

impl Known {
    pub fn new(definition: &Value) -> Self {
        let status = &definition["status"];
        let conditions = status["conditions"].as_array();
        let waits_for_names = conditions.is_some_and(|conditions| {
            conditions.iter().any(|c| c["type"] == "NamesAccepted" && c["status"] == "False")
        });
        let claims = Claims {
            group: definition["spec"]["group"].as_str().unwrap_or_default().into(),
            accepted: status["acceptedNames"].to_string().into(),
        };
        Self { claims, waits_for_names, loaded: None, cleaning: None }
    }
}

impl Claims {
    /// The definition of this name, as `names::decide` reads it of others.
    pub fn brief(&self, name: &str) -> Value {
        let accepted: Value = serde_json::from_str(&self.accepted).unwrap_or_default();
        json!({"metadata": {"name": name}, "spec": {"group": self.group},
            "status": {"acceptedNames": accepted}})
    }
}

impl Rules {
    pub fn of(object: &Object, definition: &Value) -> Self {
        Self {
            uid: object.uid().to_owned(),
            generation: object.index.metadata.generation - i64::from(object.is_terminating()),
            accepted: definition["status"]["acceptedNames"].to_string().into(),
        }
    }
}
