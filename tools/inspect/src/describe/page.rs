//! A page of `describe` as kubectl lays it out: cells end with tabs, and stand in columns.

use std::time::SystemTime;

use serde_json::Value;
use skiff_kinds::columns::since;
use skiff_proto::Timestamp;
use skiff_proto::value::number;
use time::OffsetDateTime;
use time::macros::format_description;

use crate::fields::{LAST_APPLIED, text};
use crate::tabs;

/// Longer annotations are cut, or stand below their key.
const MAX_ANNOTATION_BYTES: usize = 140;

#[derive(Default)]
pub struct Page {
    text: String,
}

impl Page {
    /// A line of its own; its tabs end cells.
    pub fn line(&mut self, depth: usize, text: &str) {
        self.text.extend(std::iter::repeat_n("  ", depth));
        self.text.push_str(text);
        self.text.push('\n');
    }

    pub fn field(&mut self, depth: usize, key: &str, value: impl AsRef<str>) {
        self.line(depth, &format!("{key}:\t{}", value.as_ref()));
    }

    /// `<none>` stands for nothing.
    pub fn field_or_none(&mut self, depth: usize, key: &str, value: impl AsRef<str>) {
        let value = value.as_ref();
        self.field(depth, key, if value.is_empty() { "<none>" } else { value });
    }

    /// A key whose lines follow.
    pub fn section(&mut self, depth: usize, key: &str) {
        self.line(depth, &format!("{key}:"));
    }

    /// Values below each other, the first beside the key.
    pub fn list(&mut self, key: &str, values: impl IntoIterator<Item = String>) {
        let mut values = values.into_iter();
        self.field(0, key, values.next().as_deref().unwrap_or("<none>"));
        values.for_each(|value| self.line(0, &format!("\t{value}")));
    }

    /// Labels and selectors.
    pub fn pairs(&mut self, key: &str, map: &Value) {
        let pairs = map.as_object().into_iter().flatten();
        self.list(key, pairs.map(|(key, value)| format!("{key}={}", shown(value))));
    }

    pub fn annotations(&mut self, key: &str, map: &Value) {
        let mut lines = Vec::new();
        let all = map.as_object().into_iter().flatten().filter(|(key, _)| *key != LAST_APPLIED);
        for (key, value) in all {
            let value = shown(value);
            let value = value.strip_suffix('\n').unwrap_or(&value);
            if value.len() + key.len() + 2 <= MAX_ANNOTATION_BYTES && !value.contains('\n') {
                lines.push(format!("{key}: {value}"));
                continue;
            }
            lines.push(format!("{key}:"));
            lines.extend(value.split('\n').map(|line| format!("  {}", cut(line))));
        }
        self.list(key, lines);
    }

    /// With a line below its header.
    pub fn table(&mut self, depth: usize, header: &[&str], rows: &[Vec<String>]) {
        self.line(depth, &header.join("\t"));
        let dashes: Vec<String> = header.iter().map(|name| "-".repeat(name.len())).collect();
        self.line(depth, &dashes.join("\t"));
        rows.iter().for_each(|row| self.line(depth, &row.join("\t")));
    }

    pub fn finish(self) -> String {
        tabs::align(&self.text, 0, 2)
    }
}

fn cut(line: &str) -> String {
    let ends = line.char_indices().map(|(at, c)| at + c.len_utf8());
    let end = ends.take_while(|end| *end <= MAX_ANNOTATION_BYTES - 2).last().unwrap_or(0);
    if end < line.len() { format!("{}...", &line[..end]) } else { line.to_owned() }
}

/// A text, or a number or boolean as it is.
pub fn shown(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(_) | Value::Number(_) => skiff_kinds::gojson::shown(value),
        other => other.to_string(),
    }
}

pub fn or<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if text.is_empty() { otherwise } else { text }
}

/// `Mon, 01 Jan 2024 00:00:00 +0000`
pub fn date(time: &str) -> String {
    let format = format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] +0000"
    );
    let moment = match Timestamp::parse(time) {
        Some(at) => OffsetDateTime::from(at.system_time()),
        // Go's first moment.
        None => return "Mon, 01 Jan 0001 00:00:00 +0000".to_owned(),
    };
    moment.format(&format).unwrap_or_else(|_| time.to_owned())
}

pub fn list(value: &Value) -> impl Iterator<Item = &Value> {
    skiff_proto::value::items(value).iter()
}

/// Name, namespace, labels and annotations, which most pages begin with.
pub fn head(page: &mut Page, object: &Value) {
    name(page, object);
    dress(page, object);
}

pub fn name(page: &mut Page, object: &Value) {
    page.field(0, "Name", text(object, &["metadata", "name"]));
    page.field(0, "Namespace", text(object, &["metadata", "namespace"]));
}

pub fn dress(page: &mut Page, object: &Value) {
    page.pairs("Labels", &object["metadata"]["labels"]);
    page.annotations("Annotations", &object["metadata"]["annotations"]);
}

/// `ReplicaSet/web-1`
pub fn controller(page: &mut Page, object: &Value) {
    let owners = list(&object["metadata"]["ownerReferences"]);
    if let Some(owner) = owners.into_iter().find(|owner| owner["controller"] == true) {
        let (kind, name) = (text(owner, &["kind"]), text(owner, &["name"]));
        page.field(0, "Controlled By", format!("{kind}/{name}"));
    }
}

/// With a reason, as workloads have them.
pub fn conditions(page: &mut Page, list: &Value) {
    let rows: Vec<Vec<String>> = self::list(list)
        .map(|one| {
            let field = |key: &str| text(one, &[key]).to_owned();
            vec![field("type") + " ", field("status"), field("reason")]
        })
        .collect();
    if !rows.is_empty() {
        page.section(0, "Conditions");
        page.table(1, &["Type", "Status", "Reason"], &rows);
    }
}

/// When it was seen last, for their order.
fn latest(event: &Value) -> &str {
    let times = [["series", "lastObservedTime"].as_slice(), &["lastTimestamp"], &["eventTime"]];
    times.iter().map(|path| text(event, path)).find(|time| !time.is_empty()).unwrap_or_default()
}

/// How long ago it was, and how often since when: `5s (x3 over 2m)`.
pub fn interval(event: &Value, now: SystemTime) -> String {
    let ago = |path: &[&str]| match text(event, path) {
        "" => "<unknown>".to_owned(),
        time => since(time, now),
    };
    let first = match text(event, &["eventTime"]) {
        "" => ago(&["firstTimestamp"]),
        time => since(time, now),
    };
    let series = &event["series"];
    if series.is_object() {
        let last = ago(&["series", "lastObservedTime"]);
        return format!("{last} (x{} over {first})", number(&series["count"]));
    }
    match number(&event["count"]) {
        ..=1 => first,
        count => format!("{} (x{count} over {first})", ago(&["lastTimestamp"])),
    }
}

/// The latest last.
pub fn by_time(events: &mut [Value]) {
    events.sort_by(|a, b| latest(a).cmp(latest(b)));
}

pub fn events(page: &mut Page, list: &[Value], now: SystemTime) {
    if list.is_empty() {
        return page.field(0, "Events", "<none>");
    }
    let mut sorted = list.to_vec();
    by_time(&mut sorted);
    let row = |event: &Value| {
        let from = match text(event, &["source", "component"]) {
            "" => text(event, &["reportingComponent"]),
            component => component,
        };
        let message = text(event, &["message"]).trim();
        let message = match text(event, &["involvedObject", "fieldPath"]) {
            "" => message.to_owned(),
            path => format!("{path}: {message}"),
        };
        let field = |key: &str| text(event, &[key]).to_owned();
        vec![field("type"), field("reason"), interval(event, now), from.to_owned(), message]
    };
    let rows: Vec<_> = sorted.iter().map(row).collect();
    page.section(0, "Events");
    page.line(1, "Type\tReason\tAge\tFrom\tMessage");
    page.line(1, "----\t------\t----\t----\t-------");
    rows.iter().for_each(|row| page.line(1, &row.join("\t")));
}
