//! `get`: tables, documents, and changes as they happen.

mod follow;
mod sort;

use std::sync::Arc;
use std::time::SystemTime;

use clap::Args;
use serde_json::Value;
use skiff_proto::Object;

use super::apply::{prefixed, whole};
use super::files::Files;
use super::objects::Chosen;
use super::{Selection, tree};
use crate::columns::{self, Style};
use crate::connect::{Session, explain, is_not_found};
use crate::out::{errln, out, outln};
use crate::output::{self, Format, Printer, Printing};
use crate::resources::{Asked, singular_name};
use crate::{program, terminal};
use sort::Order;

#[derive(Debug, Args)]
pub struct Get {
    /// Objects to show: TYPE [NAME...], TYPE/NAME..., or TYPE,TYPE
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    printing: Printing,
    #[command(flatten)]
    layout: Layout,
    /// List the objects, then keep running and print changes
    #[arg(short = 'w', long)]
    watch: bool,
    /// Print changes without listing the objects first
    #[arg(long)]
    watch_only: bool,
    /// Print the type of each change: ADDED, MODIFIED or DELETED
    #[arg(long)]
    output_watch_events: bool,
    /// Print nothing and succeed if a named object does not exist
    #[arg(long)]
    ignore_not_found: bool,
    /// Sort by a JSONPath expression, such as .metadata.creationTimestamp
    #[arg(long, value_name = "PATH", default_value = "", hide_default_value = true)]
    sort_by: String,
    /// Show a subresource: status or scale
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    subresource: String,
    /// Print the response to a GET request for this API path, such as /api/v1/nodes
    #[arg(long, value_name = "PATH")]
    raw: Option<String>,
    /// Ignored: the page size of lists is not configurable
    #[arg(long, hide = true)]
    chunk_size: Option<i64>,
    #[arg(long, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    server_print: Option<bool>,
}

// What surrounds the table.
#[derive(Debug, Clone, Default, Args)]
struct Layout {
    /// Add a column with all labels
    #[arg(long)]
    show_labels: bool,
    /// Add a column for each of these labels
    #[arg(short = 'L', long, value_name = "KEYS", value_delimiter = ',')]
    label_columns: Vec<String>,
    /// Prefix each name with its type, as in pod/web
    #[arg(long)]
    show_kind: bool,
    /// Do not print the header line
    #[arg(long)]
    no_headers: bool,
}

impl Get {
    /// `--raw`: only the path is needed.
    pub fn raw(&self) -> Option<&str> {
        self.raw.as_deref()
    }

    pub fn is_watch(&self) -> bool {
        (self.watch || self.watch_only) && self.raw.is_none()
    }

    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let printer = self.printing.printer()?;
        self.check(&printer)?;
        if !self.files.is_empty() {
            return self.of_files(session, &printer).await;
        }
        if self.resources.is_empty() {
            anyhow::bail!(
                "You must specify the type of resource to get. Use \"{program} api-resources\" for a complete list of supported resources.",
                program = program()
            );
        }
        let mut asked = merged(session.catalog.asked(&self.resources)?);
        if matches!(printer.format, None | Some(Format::Wide)) {
            for one in &mut asked {
                session.learn_columns(&mut one.info).await;
            }
        }
        if self.is_watch() {
            let [one] = asked.as_slice() else {
                anyhow::bail!("you may only specify a single resource type");
            };
            return self.follow(session, one, &printer).await.map(|()| 0);
        }
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for one in asked {
            let (objects, lost) = match self.subresource.as_str() {
                "" => session.fetch_found(&one, &self.selection).await?,
                _ => (self.subresources(session, &one).await?, Vec::new()),
            };
            // A list that was refused has no table.
            if lost.is_empty() || !one.names.is_empty() {
                found.push((one, objects));
            }
            missing.extend(lost);
        }
        self.finish(session, found, missing, &printer)
    }

    fn check(&self, printer: &Printer) -> anyhow::Result<()> {
        let plain = matches!(printer.format, None | Some(Format::Wide));
        let told = self.printing.output.as_deref().unwrap_or_default();
        if self.layout.show_labels && !plain {
            anyhow::bail!("--show-labels option cannot be used with {told} printer");
        }
        if !self.layout.label_columns.is_empty() && told.starts_with("custom-columns") {
            anyhow::bail!("--label-columns option cannot be used with {told} printer");
        }
        if self.output_watch_events && !(self.watch || self.watch_only) {
            anyhow::bail!(
                "--output-watch-events option can only be used with --watch or --watch-only"
            );
        }
        Ok(())
    }

    /// The objects that manifests name, as they are now.
    async fn of_files(&self, session: &Session, printer: &Printer) -> anyhow::Result<i32> {
        let selection = self.selection.clone();
        let chosen = Chosen { files: self.files.clone(), selection, ..Chosen::default() };
        let (all, missing) = chosen.found(session, &self.resources).await?;
        let mut found: Vec<(Asked, Vec<Arc<Object>>)> = Vec::new();
        for one in all {
            let object = Arc::new(Object::from_json(one.object.to_string().into())?);
            match found.last_mut().filter(|(asked, _)| asked.info == one.info) {
                Some((asked, objects)) => {
                    asked.names.push(one.target.name);
                    objects.push(object);
                }
                None => {
                    found.push((
                        Asked { info: one.info, names: vec![one.target.name] },
                        vec![object],
                    ));
                }
            }
        }
        self.finish(session, found, missing, printer)
    }

    async fn subresources(
        &self,
        session: &Session,
        asked: &Asked,
    ) -> anyhow::Result<Vec<Arc<Object>>> {
        let names: Vec<String> = match asked.names.is_empty() {
            false => asked.names.clone(),
            true => {
                let objects = session.fetch(asked, &self.selection).await?;
                objects.iter().map(|object| object.name().to_owned()).collect()
            }
        };
        let mut found = Vec::new();
        for name in names {
            let target = session.target(&asked.info, &name).subresource(&self.subresource);
            found.push(session.api.get(&target).await.map_err(explain)?);
        }
        Ok(found)
    }

    /// Prints what was found, and tells what was not.
    fn finish(
        &self,
        session: &Session,
        found: Vec<(Asked, Vec<Arc<Object>>)>,
        mut missing: Vec<anyhow::Error>,
        printer: &Printer,
    ) -> anyhow::Result<i32> {
        let single = found.len() == 1 && found[0].0.names.len() == 1;
        if self.ignore_not_found {
            missing.retain(|why| !is_not_found(why));
        }
        let is_table = matches!(printer.format, None | Some(Format::Wide));
        // One file is taken for one object, which has to be there.
        if !is_table && self.files.filename.len() == 1 && !missing.is_empty() {
            return Err(missing.remove(0));
        }
        match &printer.format {
            None | Some(Format::Wide) => {
                let wide = printer.format.is_some();
                let printed = self.tables(&found, wide)?;
                if !printed && !self.ignore_not_found && missing.is_empty() {
                    let everywhere = self.selection.all_namespaces
                        || found.iter().any(|(asked, _)| !asked.info.namespaced);
                    match everywhere {
                        true => errln!("No resources found"),
                        false => errln!("No resources found in {} namespace.", session.namespace),
                    }
                }
            }
            Some(_) if single && found[0].1.is_empty() => {}
            Some(format) => {
                let failed = self.documents(&found, format, single, printer).err();
                missing.extend(failed.map(|why| anyhow::anyhow!(prefixed(&why))));
            }
        }
        // kubectl's other verbs put "error: " before what the server has not said.
        missing.iter().for_each(|why| errln!("{}", whole(why)));
        Ok(i32::from(!missing.is_empty()))
    }

    fn documents(
        &self,
        found: &[(Asked, Vec<Arc<Object>>)],
        format: &Format,
        single: bool,
        printer: &Printer,
    ) -> anyhow::Result<()> {
        let mut trees = Vec::new();
        for (asked, objects) in found {
            for object in objects {
                trees.push((asked, printer.shown(tree(object)?)));
            }
        }
        if let Some(order) = Order::of(&self.sort_by)? {
            order.sort(&mut trees, |(_, object)| object)?;
        }
        if matches!(format, Format::Name) {
            for (asked, object) in &trees {
                outln!("{}", singular_name(&asked.info, output::name(object)));
            }
            return Ok(());
        }
        let trees = trees.into_iter().map(|(_, object)| object).collect();
        out!("{}", format.render(&output::as_list(trees, single), !self.layout.no_headers)?);
        Ok(())
    }

    /// Whether anything was printed.
    fn tables(&self, found: &[(Asked, Vec<Arc<Object>>)], wide: bool) -> anyhow::Result<bool> {
        let filled: Vec<_> = found.iter().filter(|(_, objects)| !objects.is_empty()).collect();
        // A list has a table although it is empty, a name that is missing has none.
        let is_told = |(asked, objects): &&(Asked, Vec<Arc<Object>>)| {
            asked.names.is_empty() || !objects.is_empty()
        };
        let several = found.iter().filter(is_told).count() > 1;
        let order = Order::of(&self.sort_by)?;
        for (n, (asked, objects)) in filled.iter().enumerate() {
            if n > 0 && !self.layout.no_headers {
                outln!();
            }
            let mut trees: Vec<Value> =
                objects.iter().map(|object| tree(object)).collect::<anyhow::Result<_>>()?;
            if let Some(order) = &order {
                order.sort(&mut trees, |object| object)?;
            }
            let style = self.style(wide, several);
            out!("{}", columns::table(&asked.info, &trees, style, SystemTime::now()));
        }
        Ok(!filled.is_empty())
    }

    fn style(&self, wide: bool, several: bool) -> Style<'_> {
        Style {
            wide,
            all_namespaces: self.selection.all_namespaces,
            label_columns: &self.layout.label_columns,
            show_labels: self.layout.show_labels,
            no_headers: self.layout.no_headers,
            with_kind: several || self.layout.show_kind,
            coloured: terminal::has_own_colours(),
        }
    }
}

/// `pod/a pod/b` is one question about two pods.
fn merged(asked: Vec<Asked>) -> Vec<Asked> {
    let mut merged: Vec<Asked> = Vec::new();
    for one in asked {
        match merged
            .iter_mut()
            .find(|m| m.info == one.info && !m.names.is_empty() && !one.names.is_empty())
        {
            Some(same) => same.names.extend(one.names),
            None => merged.push(one),
        }
    }
    merged
}
