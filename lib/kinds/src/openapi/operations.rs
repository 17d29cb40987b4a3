//! What can be asked of a kind: its paths, and on each the requests with their parameters.

use serde_json::{Map, Value, json};

use super::Form;
use super::parameters::{DELETE, EXEC, FORCE, LIST, WRITE, path, query};
use super::schemas::{Named, Schemas, gvk};
use crate::KindRef;
use crate::scale::SCALE;

/// Objects are taken in every format that the server reads.
const BODIES: &[&str] = &["*/*"];
/// kubectl looks up here whether a kind has strategic merge patches; custom ones have none.
const PATCHES: &[&str] = &[
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
];

/// One request.
struct Operation<'a> {
    method: &'static str,
    /// `x-kubernetes-action`
    action: &'static str,
    parameters: Vec<Value>,
    body: Option<Value>,
    answer: Value,
    help: &'a str,
}

pub fn add(paths: &mut Map<String, Value>, schemas: &mut Schemas, kind: &KindRef, named: &Named) {
    let resource = kind.resource();
    let root = match &*resource.group {
        "" => format!("/api/{}", resource.version),
        group => format!("/apis/{group}/{}", resource.version),
    };
    let form = schemas.form;
    let (one, list) = (form.reference(&named.one), form.reference(&named.list));
    let lists = || Operation {
        method: "get",
        action: "list",
        parameters: query(form, &[LIST]),
        body: None,
        answer: list.clone(),
        help: "lists or watches objects",
    };
    let space = if kind.namespaced() { "/namespaces/{namespace}" } else { "" };
    let place = format!("{root}{space}/{}", resource.plural);
    if kind.namespaced() {
        let everywhere = format!("{root}/{}", resource.plural);
        let item = item(form, kind, "ForAllNamespaces", vec![lists()]);
        paths.insert(everywhere, item);
    }
    let options = schemas.meta("DeleteOptions");
    let create = write(form, ("post", "post"), &one, "creates an object");
    let clear = Operation {
        method: "delete",
        action: "deletecollection",
        parameters: query(form, &[DELETE, &LIST[1..8]]),
        body: Some(options.clone()),
        answer: list.clone(),
        help: "deletes all objects that match the selectors",
    };
    paths.insert(place.clone(), item(form, kind, "", vec![lists(), create, clear]));
    let delete = Operation {
        method: "delete",
        action: "delete",
        parameters: query(form, &[DELETE]),
        body: Some(options),
        answer: one.clone(),
        help: "deletes an object",
    };
    let mut object = read_and_write(schemas, &one);
    object.push(delete);
    paths.insert(format!("{place}/{{name}}"), item(form, kind, "One", object));
    for subresource in kind.subresources() {
        let operations = subresource_operations(schemas, subresource, &one);
        if !operations.is_empty() {
            let item = item(form, kind, subresource, operations);
            paths.insert(format!("{place}/{{name}}/{subresource}"), item);
        }
    }
}

fn subresource_operations(
    schemas: &mut Schemas,
    subresource: &str,
    one: &Value,
) -> Vec<Operation<'static>> {
    let form = schemas.form;
    let connect = |method, help| Operation {
        method,
        action: "connect",
        parameters: query(form, &[EXEC]),
        body: None,
        answer: json!({"type": "string"}),
        help,
    };
    match subresource {
        "status" | "ephemeralcontainers" | "resize" | "approval" => read_and_write(schemas, one),
        "scale" => {
            let scale = schemas.table(&SCALE);
            read_and_write(schemas, &scale)
        }
        "exec" => {
            let help = "runs a command in a container";
            vec![connect("get", help), connect("post", help)]
        }
        "attach" => {
            let help = "attaches to a container's main process";
            vec![connect("get", help), connect("post", help)]
        }
        // Bodies and answers of their own, which no client looks up.
        _ => Vec::new(),
    }
}

fn read_and_write(schemas: &mut Schemas, one: &Value) -> Vec<Operation<'static>> {
    let form = schemas.form;
    let read = Operation {
        method: "get",
        action: "get",
        parameters: Vec::new(),
        body: None,
        answer: one.clone(),
        help: "reads an object",
    };
    let patch = Operation {
        method: "patch",
        action: "patch",
        parameters: query(form, &[WRITE, FORCE]),
        body: Some(schemas.meta("Patch")),
        answer: one.clone(),
        help: "patches an object",
    };
    vec![read, write(form, ("put", "put"), one, "replaces an object"), patch]
}

fn write(
    form: Form,
    (method, action): (&'static str, &'static str),
    one: &Value,
    help: &'static str,
) -> Operation<'static> {
    let parameters = query(form, &[WRITE]);
    Operation { method, action, parameters, body: Some(one.clone()), answer: one.clone(), help }
}

/// All requests of one path; `part` tells their ids from those of the kind's other paths.
fn item(form: Form, kind: &KindRef, part: &str, operations: Vec<Operation<'_>>) -> Value {
    let resource = kind.resource();
    let patches = if matches!(kind, KindRef::Custom(_)) { &PATCHES[..3] } else { PATCHES };
    // A Scale is a kind of its own, whose object it is.
    let described_kind = match part {
        "scale" => json!({"group": "autoscaling", "version": "v1", "kind": "Scale"}),
        _ => gvk(resource, kind.name()),
    };
    let mut item = json!({});
    let mut places = Vec::new();
    if kind.namespaced() && part != "ForAllNamespaces" {
        places.push(path(form, "namespace", "The namespace of the objects."));
    }
    if !matches!(part, "" | "ForAllNamespaces") {
        places.push(path(form, "name", "The name of the object."));
    }
    if !places.is_empty() {
        item["parameters"] = json!(places);
    }
    for operation in operations {
        let Operation { method, action, mut parameters, body, answer, help } = operation;
        // Streams are opened with either method: one action, two requests.
        let opened_with = if action == "connect" { method } else { "" };
        let names = [opened_with, &*resource.group, &*resource.version, kind.name(), part];
        let id: String =
            names.iter().flat_map(|name| name.split(['.', '-'])).map(capital).collect();
        let mut described = json!({
            "operationId": format!("{action}{id}"),
            "description": help,
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": described_kind,
        });
        described["responses"]["200"] = match form {
            Form::V2 => json!({"description": "OK", "schema": answer}),
            Form::V3 => {
                json!({"description": "OK", "content": {"application/json": {"schema": answer}}})
            }
        };
        let types = if action == "patch" { patches } else { BODIES };
        match (form, body) {
            (Form::V2, Some(body)) => {
                described["consumes"] = json!(types);
                parameters.push(json!({"name": "body", "in": "body", "schema": body}));
            }
            (Form::V3, Some(body)) => {
                let content = types.iter().map(|&name| (name.to_owned(), json!({"schema": body})));
                described["requestBody"]["content"] = Value::Object(content.collect());
            }
            (_, None) => {}
        }
        // Go omits an empty list, and its clients expect a document to survive a round trip.
        if !parameters.is_empty() {
            described["parameters"] = json!(parameters);
        }
        item[method] = described;
    }
    item
}

fn capital(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}
