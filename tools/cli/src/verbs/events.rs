//! `events`: what happened, the latest last.

use std::time::SystemTime;

use clap::Args;
use futures_util::StreamExt;
use serde_json::{Value, json};
use skiff_client::{ListOptions, Target, WatchEvent, WatchOptions};
use skiff_proto::{FieldSelector, resource};

use super::tree;
use crate::connect::{Session, explain};
use crate::describe::page::{by_time, interval};
use crate::manifest::text;
use crate::out::{self, errln, out};
use crate::output::Printing;
use crate::table::Remembered;

#[derive(Debug, Args)]
pub struct Events {
    /// List only the events of this object
    #[arg(long = "for", value_name = "TYPE/NAME")]
    about: Option<String>,
    /// List only events of these types: Normal, Warning
    #[arg(long, value_delimiter = ',')]
    types: Vec<String>,
    /// Use all namespaces instead of the current one
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Keep running and print new events
    #[arg(short = 'w', long)]
    watch: bool,
    /// Do not print the header line
    #[arg(long)]
    no_headers: bool,
    #[arg(long, hide = true)]
    chunk_size: Option<i64>,
    #[command(flatten)]
    printing: Printing,
}

impl Events {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let known = |kind: &String| ["normal", "warning"].contains(&&*kind.to_lowercase());
        if !self.types.iter().all(known) {
            anyhow::bail!("valid --types are Normal or Warning");
        }
        let fields = self.fields(session)?;
        let namespace = if self.all_namespaces { "" } else { &session.namespace };
        let target = Target::all(&resource::EVENTS, namespace);
        let options = ListOptions { fields: fields.clone(), ..ListOptions::default() };
        let (listed, version) = session.listed(&target, options).await?;
        let mut events: Vec<Value> =
            listed.iter().map(|event| tree(event)).collect::<anyhow::Result<_>>()?;
        events.retain(|event| self.wanted(event));
        by_time(&mut events);
        if events.is_empty() && !self.watch {
            match self.all_namespaces {
                true => errln!("No events found."),
                false => errln!("No events found in {} namespace.", session.namespace),
            }
            return Ok(0);
        }
        let mut columns = Remembered::default();
        self.print(&mut columns, events, !self.no_headers)?;
        if !self.watch {
            return Ok(0);
        }
        let options = WatchOptions { fields, resource_version: version, ..WatchOptions::default() };
        let mut changes = session.api.watch(&target, &options).await.map_err(explain)?;
        while let Some(change) = changes.next().await {
            // They go after an hour; that is no news.
            if let WatchEvent::Added(event) | WatchEvent::Modified(event) =
                change.map_err(explain)?
            {
                let event = tree(&event)?;
                if self.wanted(&event) {
                    self.print(&mut columns, vec![event], false)?;
                    out::flush();
                }
            }
        }
        Ok(0)
    }

    fn fields(&self, session: &Session) -> anyhow::Result<FieldSelector> {
        let Some(about) = &self.about else { return Ok(FieldSelector::default()) };
        let Some((kind, name)) = about.split_once('/') else {
            anyhow::bail!("--for must be in resource/name form");
        };
        if name.contains('/') {
            anyhow::bail!("arguments in resource/name form may not have more than one slash");
        }
        let info = session.catalog.find(kind)?;
        let mut fields = FieldSelector::equal("involvedObject.kind", &info.kind);
        let version = info.resource.api_version();
        fields.terms.extend(FieldSelector::equal("involvedObject.apiVersion", &version).terms);
        fields.terms.extend(FieldSelector::equal("involvedObject.name", name).terms);
        Ok(fields)
    }

    fn wanted(&self, event: &Value) -> bool {
        let kind = text(event, &["type"]);
        self.types.is_empty() || self.types.iter().any(|one| one.eq_ignore_ascii_case(kind))
    }

    fn print(
        &self,
        columns: &mut Remembered,
        events: Vec<Value>,
        headers: bool,
    ) -> anyhow::Result<()> {
        let printer = self.printing.printer()?;
        if let Some(format) = &printer.format {
            let list = json!({"apiVersion": "v1", "kind": "EventList", "metadata": {},
                              "items": events.into_iter().map(|one| printer.shown(one)).collect::<Vec<_>>()});
            return printer.document(format, list);
        }
        let mut rows = Vec::new();
        if headers {
            let header = ["NAMESPACE", "LAST SEEN", "TYPE", "REASON", "OBJECT", "MESSAGE"];
            rows.push(header.map(str::to_owned).to_vec());
        }
        let now = SystemTime::now();
        rows.extend(events.iter().map(|event| row(event, now)));
        if !self.all_namespaces {
            rows.iter_mut().for_each(|row| drop(row.remove(0)));
        }
        out!("{}", columns.layout(&rows));
        Ok(())
    }
}

fn row(event: &Value, now: SystemTime) -> Vec<String> {
    let field = |path: &[&str]| crate::tabs::escape(text(event, path).trim());
    vec![
        field(&["metadata", "namespace"]),
        interval(event, now),
        field(&["type"]),
        field(&["reason"]),
        format!("{}/{}", field(&["involvedObject", "kind"]), field(&["involvedObject", "name"])),
        field(&["message"]),
    ]
}

#[cfg(test)]
mod tests {
    use skiff_proto::Timestamp;

    use super::*;

    #[test]
    fn how_often_it_happened_is_told() {
        let now = Timestamp::parse("2024-01-01T01:00:00Z").expect("a time").system_time();
        let times = json!({"firstTimestamp": "2024-01-01T00:00:00Z", "lastTimestamp": "2024-01-01T00:59:00Z"});
        for (more, expected) in [
            (json!({"count": 1}), "60m"),
            (json!({"count": 3}), "60s (x3 over 60m)"),
            (json!({"firstTimestamp": null, "eventTime": "2024-01-01T00:50:00Z"}), "10m"),
            (
                json!({"series": {"count": 4, "lastObservedTime": "2024-01-01T00:59:30Z"}}),
                "30s (x4 over 60m)",
            ),
        ] {
            let mut event = times.clone();
            json_patch::merge(&mut event, &more);
            assert_eq!(interval(&event, now), expected, "{more}");
        }
        assert_eq!(interval(&json!({}), now), "<unknown>");
    }
}
