//! `describe`: one object in detail, and what happened to it.

use std::sync::Arc;
use std::time::SystemTime;

use clap::Args;
use skiff_client::{ListOptions, ResourceInfo, Target};
use skiff_proto::Object;

use super::files::Files;
use super::objects::{Chosen, outcome};
use super::{Selection, tree};
use crate::connect::{Session, explain, is_not_found};
use crate::describe;
use crate::out::{errln, out};
use crate::program;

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
            let related = describe::related(&session.api, object, custom, self.show_events).await?;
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
}
