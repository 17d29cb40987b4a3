//! What must stay as it is until a new object is written: its namespace, and the definition of
//! its kind. The transaction that makes the object compares them.

use std::sync::Arc;

use skiff_kinds::KindRef;
use skiff_proto::Status;
use skiff_proto::resource::{CUSTOM_RESOURCE_DEFINITIONS, NAMESPACES};
use skiff_proto::status::{Cause, Details};

use crate::storage::{Guard, Storage, key};

pub struct Lifecycle {
    storage: Arc<Storage>,
}

impl Lifecycle {
    pub fn new(storage: Arc<Storage>) -> Self {
        Self { storage }
    }

    /// Refuses what cannot live in the namespace. The guard makes the write fail if the
    /// namespace changes before it: nothing is made in a namespace that is going away.
    pub async fn namespace_guard(
        &self,
        kind: &KindRef,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Guard>, Status> {
        if namespace.is_empty() {
            return Ok(None);
        }
        let entry = self.storage.lookup(&NAMESPACES, "", namespace).await?;
        let entry = entry.ok_or_else(|| Status::not_found(&NAMESPACES, namespace))?;
        if entry.object.is_terminating() {
            return Err(terminating(kind, namespace, name));
        }
        let key = key::of(&NAMESPACES, "", namespace);
        Ok(Some(Guard { key, revision: entry.revision }))
    }

    /// Refuses a custom object whose definition is on its way out. The guard is for those who
    /// remove all its objects: none is made behind them.
    pub async fn crd_guard(&self, kind: &KindRef) -> Result<Option<Guard>, Status> {
        let KindRef::Custom(custom) = kind else { return Ok(None) };
        if custom.definition().built_in.is_some() {
            return Ok(None);
        }
        let name = &custom.definition().name;
        let entry = self.storage.lookup(&CUSTOM_RESOURCE_DEFINITIONS, "", name).await?;
        let entry = entry.ok_or_else(Status::not_served)?;
        if entry.object.is_terminating() {
            return Err(Status::new(
                ("MethodNotAllowed", 405),
                "create not allowed while custom resource definition is terminating",
            ));
        }
        let key = key::of(&CUSTOM_RESOURCE_DEFINITIONS, "", name);
        Ok(Some(Guard { key, revision: entry.revision }))
    }
}

fn terminating(kind: &KindRef, namespace: &str, name: &str) -> Status {
    let why = format!(
        "unable to create new content in namespace {namespace} because it is being terminated"
    );
    let mut status = Status::forbidden(kind.resource(), name, &why);
    let details = status.details.get_or_insert_with(|| Box::new(Details::default()));
    details.causes.push(Cause {
        reason: "NamespaceTerminating".into(),
        message: format!("namespace {namespace} is being terminated"),
        field: "metadata.namespace".into(),
    });
    status
}
