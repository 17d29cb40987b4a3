//! The table of `get`. The cells are those that each kind states, as the server's Tables have
//! them; here they become text: objects and the time in, text out.

use std::time::SystemTime;

use serde_json::Value;
use skiff_client::{PrinterColumn, ResourceInfo};
use skiff_inspect::columns::KindColumns;
use skiff_kinds::columns::{SCALE, is_scale, pairs};

use crate::connect::Session;
use crate::manifest::text;
use crate::{colour, table};

/// What surrounds the table.
#[derive(Debug, Clone, Copy, Default)]
pub struct Style<'a> {
    pub wide: bool,
    pub all_namespaces: bool,
    /// Keys of labels that are columns.
    pub label_columns: &'a [String],
    pub show_labels: bool,
    pub no_headers: bool,
    /// Names as `pod/web`, when several kinds are shown.
    pub with_kind: bool,
    /// The words in the column STATUS have colours.
    pub coloured: bool,
}

impl Session {
    /// Has a custom kind's own definition tell its columns, if the server did not. Who may not read
    /// it sees names and ages.
    pub async fn learn_columns(&self, info: &mut ResourceInfo) {
        let resource = &info.resource;
        let kind = skiff_kinds::find(&resource.group, &resource.version, &resource.plural);
        let is_known = kind.or_else(|| skiff_kinds::measured::find(resource)).is_some();
        let Ok(definitions) = self.catalog.find("customresourcedefinitions") else { return };
        if is_known || !info.columns.is_empty() {
            return;
        }
        let target = self.target(definitions, &resource.group_resource().to_string());
        if let Ok(found) = self.api.get(&target).await
            && let Ok(definition) = found.parse()
        {
            info.columns = told(&definition, &resource.version);
        }
    }
}

/// The columns of one version, as its definition has them.
fn told(definition: &Value, version: &str) -> Vec<PrinterColumn> {
    let versions = definition["spec"]["versions"].as_array().into_iter().flatten();
    let of_version = versions.filter(|one| one["name"] == version);
    let columns = of_version.flat_map(|one| one["additionalPrinterColumns"].as_array()).flatten();
    let text = |column: &Value, key: &str| text(column, &[key]).to_owned();
    let column = |column: &Value| PrinterColumn {
        name: text(column, "name"),
        type_: text(column, "type"),
        json_path: text(column, "jsonPath"),
        priority: column["priority"].as_i64().and_then(|n| n.try_into().ok()).unwrap_or(0),
    };
    columns.map(column).collect()
}

/// The table of one kind's objects.
pub fn table(info: &ResourceInfo, objects: &[Value], style: Style<'_>, now: SystemTime) -> String {
    let (header, rows) = rows(info, objects, style, now);
    let names: Vec<&str> = header.iter().map(String::as_str).collect();
    let text = table::layout(&names, &rows, !style.no_headers);
    if style.coloured { colour::statuses(&text, &header, &rows) } else { text }
}

/// Its header and its rows.
pub fn rows(
    info: &ResourceInfo,
    objects: &[Value],
    style: Style<'_>,
    now: SystemTime,
) -> (Vec<String>, Vec<Vec<String>>) {
    let scales = objects
        .first()
        .is_some_and(|first| is_scale(text(first, &["apiVersion"]), text(first, &["kind"])));
    let columns = if scales { KindColumns::BuiltIn(&SCALE) } else { KindColumns::of(info) };
    let mut header = Vec::new();
    if style.all_namespaces && info.namespaced {
        header.push("NAMESPACE".to_owned());
    }
    header.extend(columns.header(style.wide));
    let last_part = |key: &String| key.rsplit('/').next().unwrap_or(key).to_uppercase();
    header.extend(style.label_columns.iter().map(last_part));
    if style.show_labels {
        header.push("LABELS".to_owned());
    }
    let row = |object: &Value| row(info, &columns, object, style, now);
    (header, objects.iter().map(row).collect())
}

fn row(
    info: &ResourceInfo,
    columns: &KindColumns,
    object: &Value,
    style: Style<'_>,
    now: SystemTime,
) -> Vec<String> {
    let mut cells = columns.cells(object, style.wide, now);
    if style.with_kind
        && info.kind != "Event"
        && let Some(first) = cells.first_mut()
    {
        *first = crate::resources::singular_name(info, first);
    }
    let mut row = Vec::new();
    if style.all_namespaces && info.namespaced {
        row.push(text(object, &["metadata", "namespace"]).to_owned());
    }
    row.extend(cells);
    let label = |key: &String| text(object, &["metadata", "labels", key]).to_owned();
    row.extend(style.label_columns.iter().map(label));
    if style.show_labels {
        row.push(pairs(&object["metadata"]["labels"]));
    }
    row
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use serde_json::json;
    use skiff_proto::{Resource, Timestamp};

    fn now() -> SystemTime {
        Timestamp::parse("2024-01-01T01:00:00Z").expect("a time").system_time()
    }

    /// A kind as a server tells it; any name will do.
    pub(crate) fn info(kind: &str) -> ResourceInfo {
        let known = skiff_kinds::kinds().iter().find(|known| known.kind == kind);
        let other = || Resource::new("", "v1", "things");
        ResourceInfo {
            resource: known.map_or_else(other, |known| known.resource.clone()),
            kind: kind.into(),
            singular: kind.to_ascii_lowercase(),
            short_names: vec![],
            categories: vec![],
            namespaced: true,
            verbs: vec![],
            subresources: vec![],
            columns: vec![],
        }
    }

    #[test]
    fn a_custom_kind_brings_its_columns() {
        let column = |name: &str, type_: &str, path: &str, priority| skiff_client::PrinterColumn {
            name: name.into(),
            type_: type_.into(),
            json_path: path.into(),
            priority,
        };
        let columns = vec![
            column("Ready", "string", ".status.conditions[?(@.type==\"Ready\")].status", 0),
            column("Issuer", "string", ".spec.issuerRef.name", 1),
            column("Age", "date", ".metadata.creationTimestamp", 0),
        ];
        // A kind of this name is known, but this is not it.
        let info = ResourceInfo { columns, ..info("Service") };
        let object = json!({"metadata": {"name": "a", "creationTimestamp": "2024-01-01T00:00:00Z"},
            "spec": {"issuerRef": {"name": "ca"}}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
        let wide = Style { wide: true, ..Style::default() };
        let shown = |style| table(&info, std::slice::from_ref(&object), style, now());
        assert_eq!(shown(Style::default()), "NAME   READY   AGE\na      True    60m\n");
        assert_eq!(shown(wide), "NAME   READY   ISSUER   AGE\na      True    ca       60m\n");
    }

    #[test]
    fn a_definition_tells_the_columns_of_each_version() {
        let column = json!({"name": "Ready", "type": "string", "jsonPath": ".status.ready"});
        let versions =
            json!([{"name": "v1", "additionalPrinterColumns": [column]}, {"name": "v2"}]);
        let definition = json!({"spec": {"versions": versions}});
        let columns = told(&definition, "v1");
        assert_eq!((columns.len(), columns[0].json_path.as_str()), (1, ".status.ready"));
        assert!(told(&definition, "v2").is_empty());
    }

    #[test]
    fn namespace_kind_and_labels_surround_the_columns() {
        let object = json!({"metadata": {"name": "a", "namespace": "n", "creationTimestamp": "2024-01-01T00:00:00Z", "labels": {"x": "y"}}});
        let style = Style {
            all_namespaces: true,
            show_labels: true,
            with_kind: true,
            ..Default::default()
        };
        let columns = ["example.org/x".to_owned(), "x".to_owned()];
        let labels = Style { label_columns: &columns, ..Style::default() };
        assert_eq!(
            table(&info("Widget"), std::slice::from_ref(&object), labels, now()),
            "NAME   AGE   X     X\na      60m         y\n"
        );
        assert_eq!(
            table(&info("Widget"), &[object], style, now()),
            "NAMESPACE   NAME       AGE   LABELS\nn           widget/a   60m   x=y\n"
        );
    }

    #[test]
    fn wide_columns_stand_where_they_belong_and_texts_have_one_line() {
        let event = json!({"metadata": {"name": "e"}, "type": "Warning", "reason": "Failed",
            "message": "exit 1\nsee the log", "lastTimestamp": "2024-01-01T00:59:00Z",
            "involvedObject": {"kind": "Pod", "name": "web"}});
        let shown = |wide| {
            let style = Style { wide, ..Style::default() };
            table(&info("Event"), std::slice::from_ref(&event), style, now())
        };
        assert_eq!(
            shown(false),
            "LAST SEEN   TYPE      REASON   OBJECT    MESSAGE\n\
             60s         Warning   Failed   pod/web   exit 1...\n"
        );
        let header = shown(true).lines().next().map(str::to_owned);
        assert_eq!(
            header.as_deref(),
            Some(
                "LAST SEEN   TYPE      REASON   OBJECT    SUBOBJECT   SOURCE   MESSAGE     FIRST SEEN   COUNT   NAME"
            )
        );
    }
}
