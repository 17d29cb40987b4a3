//! `describe`: one object in detail, and what happened to it.

use std::sync::Arc;
use std::time::SystemTime;

use clap::Args;
use serde_json::Value;
use skiff_client::{ListOptions, ResourceInfo, Target};
use skiff_proto::{FieldSelector, Object, Status, resource};

use super::files::Files;
use super::objects::{Chosen, outcome};
use super::trace::traffic;
use super::{Selection, tree};
use crate::connect::{Session, explain, is_not_found};
use crate::describe::{self, Related};
use crate::out::{errln, out};
use crate::program;

const LEASES_OF_NODES: &str = "kube-node-lease";

#[derive(Debug, Args)]
pub struct Describe {
    /// Objects to describe: TYPE [NAME...] or TYPE/NAME. A NAME may be a prefix
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    files: Files,
    /// Include the events of each object
    #[arg(long, default_value_t = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    show_events: bool,
    #[arg(long, hide = true)]
    chunk_size: Option<i64>,
}

impl Describe {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        if self.resources.is_empty() && self.files.is_empty() {
            anyhow::bail!(
                "You must specify the type of resource to describe. Use \"{} api-resources\" for a complete list of supported resources.",
                program()
            );
        }
        let (mut shown, mut missing) = (Vec::new(), Vec::new());
        if !self.files.is_empty() {
            let selection = self.selection.clone();
            let chosen = Chosen { files: self.files.clone(), selection, ..Chosen::default() };
            let (found, lost) = chosen.found(session, &self.resources).await?;
            missing = lost;
            for one in found {
                shown.push((one.info, session.api.get(&one.target).await.map_err(explain)?));
            }
        } else {
            for asked in session.catalog.asked(&self.resources)? {
                let (mut objects, mut lost) = session.fetch_found(&asked, &self.selection).await?;
                if let ([prefix], [], [why]) = (&*asked.names, &*objects, &*lost)
                    && is_not_found(why)
                {
                    objects = self.beginning(session, &asked.info, prefix).await?;
                    lost.truncate(usize::from(objects.is_empty()));
                }
                missing.extend(lost);
                shown.extend(objects.into_iter().map(|object| (asked.info.clone(), object)));
            }
        }
        for (n, (info, object)) in shown.iter().enumerate() {
            if n > 0 {
                out!("\n\n");
            }
            let custom = !info.columns.is_empty();
            let related = self.related(session, object, custom).await?;
            out!("{}", describe::describe(&tree(object)?, &related, SystemTime::now()));
        }
        if shown.is_empty() && missing.is_empty() {
            match self.selection.all_namespaces {
                true => errln!("No resources found"),
                false => errln!("No resources found in {} namespace.", session.namespace),
            }
        }
        Ok(outcome(&missing))
    }

    /// Objects whose names begin so.
    async fn beginning(
        &self,
        session: &Session,
        info: &ResourceInfo,
        prefix: &str,
    ) -> anyhow::Result<Vec<Arc<Object>>> {
        let place = Target::all(&info.resource, session.namespace_of(info, false));
        let mut objects =
            session.list_allowed(&place, ListOptions::default()).await?.unwrap_or_default();
        objects.retain(|object| object.name().starts_with(prefix));
        Ok(objects)
    }

    async fn related(
        &self,
        session: &Session,
        object: &Object,
        custom: bool,
    ) -> anyhow::Result<Related> {
        let mut related = Related { custom, ..Related::default() };
        if self.show_events {
            related.events = Some(events(session, object).await?);
        }
        match object.index.kind.as_str() {
            _ if custom => {}
            "Service" => {
                let name = object.name();
                let labels =
                    skiff_proto::Selector::parse(&format!("kubernetes.io/service-name={name}"))?;
                let options = ListOptions { labels, ..Default::default() };
                let namespace = object.namespace();
                related.slices = allowed(session, &resource::ENDPOINT_SLICES, namespace, options)
                    .await?
                    .unwrap_or_default();
                related.traffic = traffic(session, namespace, name).await;
            }
            "Node" => {
                let fields = FieldSelector::equal("spec.nodeName", object.name());
                let options = ListOptions { fields, ..Default::default() };
                let pods = allowed(session, &resource::PODS, "", options).await?;
                related.pods = noted(pods, &mut related.refused);
                let lease = Target::one(&resource::LEASES, LEASES_OF_NODES, object.name());
                let lease = session.api.get(&lease).await;
                related.lease = lease.ok().map(|lease| tree(&lease)).transpose()?;
            }
            "Ingress" => {
                let (namespace, all) = (object.namespace(), ListOptions::default());
                let services =
                    allowed(session, &resource::SERVICES, namespace, all.clone()).await?;
                related.services = noted(services, &mut related.refused);
                let slices = allowed(session, &resource::ENDPOINT_SLICES, namespace, all).await?;
                related.slices = noted(slices, &mut related.refused);
            }
            "Namespace" => {
                let (name, all) = (object.name(), ListOptions::default());
                related.quotas =
                    trees(session, &resource::RESOURCE_QUOTAS, name, all.clone()).await?;
                related.limits = trees(session, &resource::LIMIT_RANGES, name, all).await?;
            }
            "ReplicaSet" => {
                let pods =
                    allowed(session, &resource::PODS, object.namespace(), ListOptions::default())
                        .await?;
                related.pods = noted(pods, &mut related.refused);
            }
            "PersistentVolumeClaim" | "ReplicationController" | "StatefulSet" | "DaemonSet" => {
                let (namespace, all) = (object.namespace(), ListOptions::default());
                related.pods = trees(session, &resource::PODS, namespace, all).await?;
            }
            "Deployment" => {
                let all = allowed(
                    session,
                    &resource::REPLICA_SETS,
                    object.namespace(),
                    ListOptions::default(),
                )
                .await?;
                let owned = |rs: &Value| {
                    let owners = rs["metadata"]["ownerReferences"].as_array();
                    owners.into_iter().flatten().any(|o| o["uid"] == object.uid())
                };
                related.replica_sets = all.into_iter().flatten().filter(owned).collect();
            }
            _ => {}
        }
        Ok(related)
    }
}

/// What a page cannot do without.
async fn trees(
    session: &Session,
    resource: &skiff_proto::Resource,
    namespace: &str,
    options: ListOptions,
) -> anyhow::Result<Vec<Value>> {
    allowed(session, resource, namespace, options).await?.map_err(explain)
}

/// The objects, or why the user may not list them: most pages do without.
async fn allowed(
    session: &Session,
    resource: &skiff_proto::Resource,
    namespace: &str,
    options: ListOptions,
) -> anyhow::Result<Result<Vec<Value>, Status>> {
    Ok(match session.list_allowed(&Target::all(resource, namespace), options).await? {
        Ok(objects) => {
            Ok(objects.iter().map(|object| tree(object)).collect::<anyhow::Result<_>>()?)
        }
        Err(refusal) => Err(refusal),
    })
}

fn noted(listed: Result<Vec<Value>, Status>, refused: &mut Option<String>) -> Vec<Value> {
    listed.unwrap_or_else(|refusal| {
        refused.get_or_insert(refusal.message);
        Vec::new()
    })
}

/// By uid, so that events about an earlier object of this name stay out. Kubelets, who write about
/// their node before they know its uid, give its name for one.
async fn events(session: &Session, object: &Object) -> anyhow::Result<Vec<Value>> {
    let namespace = if object.namespace().is_empty() { "default" } else { object.namespace() };
    // The kubelet records Events under the UID of the static pod, not of its mirror pod.
    let pod = (object.index.kind == "Pod").then(|| object.parse().ok()).flatten();
    let mirrored = pod.as_ref().and_then(skiff_proto::static_pod::mirrored_uid);
    let uids: &[&str] = match object.index.kind.as_str() {
        "Node" => &[object.uid(), object.name()],
        _ => &[object.uid()],
    };
    let mut found = Vec::new();
    for uid in uids.iter().chain(&mirrored) {
        let mut fields = FieldSelector::equal("involvedObject.name", object.name());
        fields.terms.extend(FieldSelector::equal("involvedObject.uid", uid).terms);
        let options = ListOptions { fields, ..Default::default() };
        found.extend(
            allowed(session, &resource::EVENTS, namespace, options).await?.unwrap_or_default(),
        );
    }
    Ok(found)
}
