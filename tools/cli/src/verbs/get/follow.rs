//! `get --watch`: what is there, then its changes.

use std::time::SystemTime;

use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::{ResourceInfo, Target, WatchEvent, WatchOptions};
use skiff_proto::FieldSelector;

use super::Get;
use crate::colour;
use crate::columns::{self, Style};
use crate::connect::{Session, explain, is_not_found};
use crate::out::{self, errln, out, outln};
use crate::output::{self, Format, Printer};
use crate::resources::{Asked, singular_name};
use crate::table::Remembered;
use crate::verbs::tree;

/// Prints objects one after the other, below each other.
struct Changes<'a> {
    info: &'a ResourceInfo,
    printer: &'a Printer,
    style: Style<'a>,
    events: bool,
    columns: Remembered,
}

impl Get {
    pub(super) async fn follow(
        &self,
        session: &Session,
        asked: &Asked,
        printer: &Printer,
    ) -> anyhow::Result<()> {
        if !self.sort_by.is_empty() {
            errln!(
                "warning: --watch requested, --sort-by will be ignored for watch events received"
            );
        }
        let mut selection = self.selection.options()?;
        match asked.names.as_slice() {
            [] => {}
            [name] => {
                // The same checks and words as without following.
                let (found, lost) = session.fetch_found(asked, &self.selection).await?;
                if found.is_empty() {
                    let lost = lost.into_iter().next();
                    let lost = lost.filter(|why| !(self.ignore_not_found && is_not_found(why)));
                    return lost.map_or(Ok(()), Err);
                }
                selection.fields = FieldSelector::equal("metadata.name", name);
            }
            many => anyhow::bail!(
                "watch is only supported on individual resources and resource collections - {} resources were found",
                many.len()
            ),
        }
        let namespace = session.namespace_of(&asked.info, self.selection.all_namespaces);
        let target = Target::all(&asked.info.resource, namespace);
        let (listed, resource_version) = session.listed(&target, selection.clone()).await?;
        let wide = matches!(printer.format, Some(Format::Wide));
        let mut changes = Changes {
            info: &asked.info,
            printer,
            style: self.style(wide, false),
            events: self.output_watch_events,
            columns: Remembered::default(),
        };
        if !self.watch_only {
            let objects = listed.iter().map(|object| tree(object));
            changes.print("ADDED", &objects.collect::<anyhow::Result<Vec<_>>>()?)?;
        }
        let options = WatchOptions {
            labels: selection.labels,
            fields: selection.fields,
            resource_version,
            ..WatchOptions::default()
        };
        let mut events = session.api.watch(&target, &options).await.map_err(explain)?;
        while let Some(event) = events.next().await {
            let (what, object) = match event.map_err(explain)? {
                WatchEvent::Added(object) => ("ADDED", object),
                WatchEvent::Modified(object) => ("MODIFIED", object),
                WatchEvent::Deleted(object) => ("DELETED", object),
                WatchEvent::Bookmark { .. } => continue,
            };
            changes.print(what, &[tree(&object)?])?;
        }
        Ok(())
    }
}

impl Changes<'_> {
    fn print(&mut self, what: &str, objects: &[Value]) -> anyhow::Result<()> {
        match &self.printer.format {
            None | Some(Format::Wide) => {
                let (mut header, mut rows) =
                    columns::rows(self.info, objects, self.style, SystemTime::now());
                if self.events {
                    header.insert(0, "EVENT".to_owned());
                    rows.iter_mut().for_each(|row| row.insert(0, format!("{what:<8}")));
                }
                // The header comes once, with the first row.
                if !rows.is_empty() && !self.style.no_headers {
                    rows.insert(0, header.clone());
                    self.style.no_headers = true;
                }
                let text = self.columns.layout(&rows);
                match self.style.coloured {
                    true => out!("{}", colour::statuses(&text, &header, &rows)),
                    false => out!("{text}"),
                }
            }
            Some(Format::Name) => {
                for object in objects {
                    outln!("{}", singular_name(self.info, output::name(object)));
                }
            }
            Some(format) => {
                for object in objects {
                    let object = self.printer.shown(object.clone());
                    let shown = match self.events {
                        true => json!({"type": what, "object": object}),
                        false => object,
                    };
                    self.printer.document(format, shown)?;
                }
            }
        }
        out::flush();
        Ok(())
    }
}
