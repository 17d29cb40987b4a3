//! Objects as a client wants to see them: whole, their metadata alone, or as a table. Objects
//! are pieces of JSON already, to which only Go's zero values are added.

use std::iter::once;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::{List, scan};
use skiff_kinds::columns::{self, SCALE};
use skiff_kinds::protobuf::write::{self as protobuf, Document};
use skiff_kinds::{Column, KindRef, zero_values};
use skiff_proto::Object;
use skiff_proto::object::Json;

use super::accept::{Format, Shape};
use super::protobuf_cache::PROTOBUF_CACHE;
use super::reply::Pieces;

/// What a row of a table says of its object, beside the cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Include {
    Nothing,
    Metadata,
    Object,
}

/// How a request's objects are shown.
#[derive(Clone)]
pub struct View {
    pub kind: KindRef,
    pub format: Format,
    pub shape: Shape,
    /// The `apiVersion` of Tables and of `PartialObjectMetadata`.
    pub meta_version: &'static str,
    pub include: Include,
    pub now: SystemTime,
}

impl View {
    pub fn one(&self, object: &Arc<Object>) -> Pieces {
        if self.format == Format::Protobuf {
            // A document that has no message was not negotiated as one.
            let whole = protobuf::one(self.document(object, &object.json.bytes()));
            return Pieces::one(Bytes::from(whole.unwrap_or_default()));
        }
        match self.shape {
            Shape::Whole => Pieces::one(whole(object)),
            Shape::Metadata => Pieces::one(self.part(std::slice::from_ref(object))),
            Shape::Table => self.table(object, true),
        }
    }

    pub fn list(&self, list: &List) -> Pieces {
        let items = match self.converts() {
            true => Pieces::one(self.part(&list.items)),
            false => {
                let objects = list.items.clone();
                let bytes = objects.iter().map(|object| object.json.len()).sum();
                let kind = self.kind.clone();
                Pieces::new(objects.into_iter().map(move |object| item(&kind, &object)), bytes)
            }
        };
        self.enclosed(list, items)
    }

    /// Whether objects are shown otherwise than they lie in memory.
    pub fn converts(&self) -> bool {
        self.format == Format::Protobuf || self.shape != Shape::Whole
    }

    /// Objects of a list that follow each other, for `enclosed`: in one piece, since a list may have
    /// thousands of them.
    pub fn part(&self, objects: &[Arc<Object>]) -> Json {
        let mut out = Vec::with_capacity(objects.iter().map(|object| object.json.len()).sum());
        for (at, object) in objects.iter().enumerate() {
            if self.format == Format::Protobuf {
                // A document that has no message was not negotiated as one.
                if let Some(message) = self.message(object) {
                    protobuf::put_item(&mut out, &message);
                }
                continue;
            }
            if at > 0 {
                out.push(b',');
            }
            match self.shape {
                Shape::Whole => out.extend_from_slice(&item(&self.kind, object).bytes()),
                Shape::Metadata => self.put_metadata(&mut out, &object.json.bytes()),
                Shape::Table => self.put_row(&mut out, object),
            }
        }
        Bytes::from(out).into()
    }

    /// The whole answer: what `list` says, and its items in the pieces that they were written to.
    pub fn enclosed(&self, list: &List, items: Pieces) -> Pieces {
        let mut metadata = list_metadata(&list.resource_version);
        // Kubernetes always sends the key for custom objects, and untyped clients rely on it.
        let is_custom = matches!((&self.kind, self.shape), (KindRef::Custom(_), Shape::Whole));
        if is_custom || !list.continue_token.is_empty() {
            metadata["continue"] = list.continue_token.as_str().into();
        }
        if let Some(remaining) = list.remaining_item_count {
            metadata["remainingItemCount"] = remaining.into();
        }
        let (kind, version) = match self.shape {
            Shape::Table => {
                return enclose(&self.table_head(&metadata, &self.kind.columns()), "rows", items);
            }
            Shape::Metadata => {
                ("PartialObjectMetadataList".to_owned(), self.meta_version.to_owned())
            }
            Shape::Whole => (self.list_kind(), self.kind.resource().api_version()),
        };
        let head = json!({"apiVersion": version, "kind": kind, "metadata": metadata});
        if self.format == Format::Protobuf {
            let head = Bytes::from(protobuf::list_head(&head, items.bytes));
            let bytes = head.len() + items.bytes;
            return Pieces::new(once(head.into()).chain(items.items), bytes);
        }
        enclose(&head, "items", items)
    }

    /// The object of one event of a watch. Only the first table names its columns.
    pub fn event(&self, object: &Arc<Object>, first: bool) -> Pieces {
        match self.shape {
            Shape::Table => self.table(object, first),
            _ => self.one(object),
        }
    }

    /// The object's protobuf message, which lists and watchers share.
    pub fn message(&self, object: &Arc<Object>) -> Option<Bytes> {
        let encode = || self.document(object, &object.json.bytes()).encode();
        PROTOBUF_CACHE.get_or_encode(object, self.shape, encode)
    }

    /// The `apiVersion` and `kind` that the client sees.
    pub fn type_of<'a>(&self, object: &'a Object) -> (&'a str, &'a str) {
        match self.shape {
            Shape::Metadata => (self.meta_version, "PartialObjectMetadata"),
            _ => (&object.index.api_version, &object.index.kind),
        }
    }

    /// What a message is made of; `json` is the object's.
    fn document<'a>(&self, object: &'a Object, json: &'a [u8]) -> Document<'a> {
        let (api_version, kind) = self.type_of(object);
        Document { api_version, kind, json }
    }

    fn list_kind(&self) -> String {
        match &self.kind {
            KindRef::Custom(kind) => kind.names().list_kind.to_string(),
            KindRef::Builtin(kind) => format!("{}List", kind.kind),
        }
    }

    /// Of one object.
    fn table(&self, object: &Arc<Object>, with_columns: bool) -> Pieces {
        let metadata = list_metadata(object.resource_version());
        let row = self.part(std::slice::from_ref(object));
        let columns = match with_columns {
            true if is_scale(object) => SCALE.columns.to_vec(),
            true => self.kind.columns(),
            false => Vec::new(),
        };
        enclose(&self.table_head(&metadata, &columns), "rows", Pieces::one(row))
    }

    fn put_row(&self, out: &mut Vec<u8>, object: &Object) {
        // What is in the cache is JSON; a row without cells would still name its object.
        let cells = match is_scale(object) {
            true => (SCALE.cells)(&object.parse().unwrap_or_default(), self.now),
            false => self.kind.cells_of(&object.json.bytes(), self.now).unwrap_or_default(),
        };
        out.extend_from_slice(b"{\"cells\":");
        // Writing to memory does not fail.
        let _ = serde_json::to_writer(&mut *out, &cells);
        out.extend_from_slice(b",\"object\":");
        match self.include {
            Include::Nothing => out.extend_from_slice(b"null"),
            Include::Metadata => self.put_metadata(out, &object.json.bytes()),
            Include::Object => out.extend_from_slice(&whole(object).bytes()),
        }
        out.push(b'}');
    }

    fn table_head(&self, metadata: &Value, columns: &[Column<'_>]) -> Value {
        let column = |column: &Column<'_>| {
            json!({
                "name": column.name,
                "type": column.kind,
                "format": column.format,
                "description": column.description,
                "priority": column.priority,
            })
        };
        let columns: Vec<Value> = columns.iter().map(column).collect();
        json!({"apiVersion": self.meta_version, "kind": "Table", "metadata": metadata,
            "columnDefinitions": (!columns.is_empty()).then_some(columns)})
    }

    /// The `PartialObjectMetadata` of an object.
    fn put_metadata(&self, out: &mut Vec<u8>, json: &[u8]) {
        out.extend_from_slice(b"{\"apiVersion\":\"");
        out.extend_from_slice(self.meta_version.as_bytes());
        out.extend_from_slice(b"\",\"kind\":\"PartialObjectMetadata\",\"metadata\":");
        out.extend_from_slice(scan::member(json, "metadata").unwrap_or(b"{}"));
        out.push(b'}');
    }
}

/// The result of a dry run has no version.
fn list_metadata(version: &str) -> Value {
    if version.is_empty() { json!({}) } else { json!({"resourceVersion": version}) }
}

fn whole(object: &Object) -> Json {
    let json = object.json.bytes();
    let added = zero_values::add_to_object(object, &json);
    added.map_or_else(|| json.into_owned(), Bytes::from).into()
}

/// An item of a list. As in Kubernetes, only the list itself names a built-in kind.
fn item(kind: &KindRef, object: &Object) -> Json {
    let whole = whole(object);
    if matches!(kind, KindRef::Custom(_)) {
        return whole;
    }
    let json = whole.bytes();
    let (mut out, mut rest) = (Vec::with_capacity(json.len()), 0);
    let types = scan::members(&json, 0).filter(|m| matches!(m.key, b"apiVersion" | b"kind"));
    for member in types.take(2).filter(|member| json.get(member.value.end) == Some(&b',')) {
        out.extend_from_slice(&json[rest..member.start]);
        rest = member.value.end + 1;
    }
    out.extend_from_slice(&json[rest..]);
    Bytes::from(out).into()
}

fn is_scale(object: &Object) -> bool {
    columns::is_scale(&object.index.api_version, &object.index.kind)
}

/// `{HEAD..., "KEY": [ITEM, ...]}`
fn enclose(head: &Value, key: &str, items: Pieces) -> Pieces {
    let mut head = head.to_string();
    // It ends with a brace.
    head.pop();
    let head = Bytes::from(format!("{head},\"{key}\":["));
    let bytes = head.len() + items.bytes;
    let text = |text: &'static str| Json::from(Bytes::from_static(text.as_bytes()));
    let items = items.items.flat_map(move |item| [text(","), item]).skip(1);
    Pieces::new(once(head.into()).chain(items).chain([text("]}\n")]), bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rest::accept::META_V1;
    use skiff_proto::Timestamp;
    use skiff_proto::resource::CONFIG_MAPS;

    fn view(shape: Shape, include: Include) -> View {
        let kind = KindRef::builtin(&CONFIG_MAPS).expect("a kind");
        let now = Timestamp::parse("2024-01-01T01:00:00Z").expect("a time").system_time();
        View { kind, format: Format::Json, shape, meta_version: META_V1, include, now }
    }

    fn list() -> List {
        let object = |name: &str| {
            let json = json!({"apiVersion": "v1", "data": {"k": "v"}, "kind": "ConfigMap", "metadata":
                {"creationTimestamp": "2024-01-01T00:00:00Z", "name": name, "resourceVersion": "3"}});
            Arc::new(Object::from_json(json.to_string().into()).expect("an object"))
        };
        List {
            items: vec![object("a"), object("b")],
            resource_version: "7".into(),
            continue_token: "more".into(),
            remaining_item_count: Some(2),
        }
    }

    fn read(pieces: Pieces) -> Value {
        serde_json::from_slice(&pieces.concat()).expect("JSON")
    }

    #[test]
    fn lists() {
        let whole = read(view(Shape::Whole, Include::Metadata).list(&list()));
        let metadata = json!({"resourceVersion": "7", "continue": "more", "remainingItemCount": 2});
        assert_eq!((&whole["kind"], &whole["metadata"]), (&json!("ConfigMapList"), &metadata));
        assert_eq!(whole["items"][1]["data"], json!({"k": "v"}));
        let partial = read(view(Shape::Metadata, Include::Metadata).list(&list()));
        assert_eq!(partial["kind"], "PartialObjectMetadataList");
        assert_eq!(partial["items"][0]["kind"], "PartialObjectMetadata");
        assert_eq!(partial["items"][0]["metadata"]["name"], "a");
        assert!(partial["items"][0]["data"].is_null());
        let empty = List { resource_version: "7".into(), ..List::default() };
        let empty = read(view(Shape::Whole, Include::Metadata).list(&empty));
        assert_eq!(
            (&empty["items"], &empty["metadata"]),
            (&json!([]), &json!({"resourceVersion": "7"}))
        );
    }

    #[test]
    fn tables() {
        let table = read(view(Shape::Table, Include::Metadata).list(&list()));
        let names = table["columnDefinitions"].as_array().expect("columns").iter();
        assert_eq!(names.map(|c| c["name"].clone()).collect::<Vec<_>>(), ["Name", "Data", "Age"]);
        assert_eq!(table["rows"][1]["cells"], json!(["b", 1, "60m"]));
        assert_eq!(table["rows"][1]["object"]["metadata"]["name"], "b");
        let object = &list().items[0];
        let later = read(view(Shape::Table, Include::Object).event(object, false));
        assert_eq!(later["columnDefinitions"], Value::Null);
        assert_eq!(later["rows"][0]["object"]["data"], json!({"k": "v"}));
        let bare = read(view(Shape::Table, Include::Nothing).one(object));
        assert_eq!(bare["rows"], json!([{"cells": ["a", 1, "60m"], "object": null}]));
    }

    #[tokio::test]
    async fn lists_in_protobuf() {
        use skiff_kinds::protobuf::{self, wire::Envelope};
        let of = |shape| {
            let view = View { format: Format::Protobuf, ..view(shape, Include::Nothing) };
            (view.list(&list()).concat(), view.one(&list().items[0]).concat())
        };
        let (whole, one) = of(Shape::Whole);
        assert_eq!(Envelope::read(&whole).expect("a list").kind, "ConfigMapList");
        let read = protobuf::read(&one).expect("it is small").expect("an object");
        assert_eq!((&read["metadata"]["name"], &read["data"]["k"]), (&json!("a"), &json!("v")));
        let (whole, one) = of(Shape::Metadata);
        let kinds = [whole, one]
            .map(|document| Envelope::read(&document).expect("a document").kind.to_owned());
        assert_eq!(kinds, ["PartialObjectMetadataList", "PartialObjectMetadata"]);
    }
}
