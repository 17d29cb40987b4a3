use serde_json::{Value, json};

use super::*;

fn read(text: &str) -> Vec<Result<Value, String>> {
    parse("x.yaml", text)
        .into_iter()
        .map(|d| d.map(|d| d.object).map_err(|e| e.to_string()))
        .collect()
}

fn names(text: &str) -> Vec<String> {
    let name = |d: Result<Value, String>| match d {
        Ok(object) => super::text(&object, &["metadata", "name"]).to_owned(),
        Err(error) => error,
    };
    read(text).into_iter().map(name).collect()
}

fn object(name: &str) -> String {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}}).to_string()
}

#[test]
fn an_apostrophe_may_be_escaped_within_double_quotes() {
    let text =
        "kind: Pod\na: ['sh', \"ü DB=\\'x\\'\\n\\\"\\\\\"]\nb: \"it\\'s\"\nc: |\n  \"it\\'s\"\n";
    let expected =
        json!({"kind": "Pod", "a": ["sh", "ü DB='x'\n\"\\"], "b": "it's", "c": "\"it\\'s\"\n"});
    assert_eq!(from_yaml(text), Ok(expected));
    assert!(from_yaml("a: \"\\q\"").is_err(), "of others nobody knows the meaning");
}

#[test]
fn one_broken_document_leaves_the_others() {
    let text = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n---\nkind: [broken\n---\n# only a comment\n--- # the last\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: b}\n";
    let names = names(text);
    assert_eq!((names.len(), names[0].as_str(), names[2].as_str()), (3, "a", "b"));
    assert!(names[1].starts_with("error parsing x.yaml: document 2:"), "{}", names[1]);
}

#[test]
fn json_objects_one_after_the_other() {
    let (a, b) = (object("a"), object("b"));
    for text in [
        format!("{a}{b}"),
        format!("{a}\n{b}\n"),
        format!("{a}\n---\n{b}"),
        format!("# both\n---\n{a} {b}"),
        format!("---\n{a}\n---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: b}}\n"),
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}\n---\n{kind: ConfigMap, 'apiVersion': v1, metadata: {name: b}}".to_owned(),
    ] {
        assert_eq!(names(&text), ["a", "b"], "{text}");
    }
    let broken = names(&format!("{a}{{\"kind\": }}"));
    assert_eq!(broken[0], "a");
    assert!(
        broken[1].starts_with("error parsing x.yaml: document 1: expected value"),
        "{broken:?}"
    );
}

#[test]
fn the_last_of_two_equal_keys_counts_save_for_kustomize() {
    for data in ["{a: b, a: yes}", "{\"a\": \"b\", \"a\": true}"] {
        let text = format!("apiVersion: v1\nkind: ConfigMap\ndata: {data}\n");
        let json = format!("{{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", \"data\": {data}}}");
        for text in [text, json] {
            let read = read(&text).remove(0).expect("reads");
            assert_eq!(read["data"], json!({"a": true}), "{text}");
            assert!(parse_resources("x.yaml", &text).remove(0).is_err(), "{text}");
        }
    }
    let text = "apiVersion: v1\nkind: ConfigMap\ndata: {a: n, b: \"n\", c: true}\n";
    let read = parse_resources("x.yaml", text).remove(0).expect("reads");
    assert_eq!(read.object["data"], json!({"a": "n", "b": "n", "c": true}));
}

#[test]
fn lists_are_taken_apart() {
    let text = r#"{"apiVersion":"v1","kind":"List","items":[{"apiVersion":"v1","kind":"Pod"},{"apiVersion":"v1","kind":"List","items":[{"apiVersion":"v1","kind":"Service"}]}]}"#;
    let kinds: Vec<_> = read(text).into_iter().map(|d| d.expect("reads")["kind"].clone()).collect();
    assert_eq!(kinds, ["Pod", "Service"]);
    let of_one_kind = "apiVersion: v1\nkind: ConfigMapList\nitems: [{metadata: {name: q}}]\n";
    let expected = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "q"}});
    assert_eq!(read(of_one_kind), [Ok(expected)]);
    assert_eq!(read("apiVersion: v1\nkind: List\n"), []);
    for (items, expected) in [
        ("text", "cannot unmarshal string into Go struct field decodeList.items"),
        ("[1]", "cannot unmarshal number"),
    ] {
        let error = read(&format!("apiVersion: v1\nkind: List\nitems: {items}\n")).remove(0);
        assert!(error.as_ref().is_err_and(|e| e.contains(expected)), "{error:?}");
    }
}

#[test]
fn what_is_no_object_of_any_kind_is_told() {
    for (text, expected) in [
        ("apiVersion: v1\n", "Object 'Kind' is missing in '{\"apiVersion\":\"v1\"}'"),
        ("kind: ConfigMap\n", "apiVersion not set"),
        ("text", "json: cannot unmarshal string into Go value of type unstructured.detector"),
        (
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {annotations: text}\n",
            "json: cannot unmarshal string into Go struct field ObjectMeta.metadata.annotations of type map[string]string",
        ),
    ] {
        assert_eq!(read(text), [Err(format!("unable to decode \"x.yaml\": {expected}"))]);
    }
    assert_eq!(read(""), []);
    assert_eq!(read("---\n---\n# x\n"), []);
}

#[test]
fn manifests_read_the_same_however_they_are_saved() {
    let document = "apiVersion: v1\nkind: ConfigMap\ndata:\n  city: |\n    Tromsø\n";
    let two = format!("{document}---\n{document}");
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"city": "Tromsø\n"}});
    let utf16 = |text: &str| {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()
    };
    for bytes in [
        utf16(&two.replace('\n', "\r\n")),
        utf16(&format!("{object}\r\n{object}")),
        two.replace('\n', "\r").into_bytes(),
        format!("\u{feff}{document}\u{feff}---\n{document}").into_bytes(),
        [b"# \xa9 2020\n", two.as_bytes()].concat(),
        two.replace("data:\n", &format!("data:\n{}", "# note\n".repeat(40))).into_bytes(),
    ] {
        let text = files::text("x.yaml".to_owned(), bytes).expect("decodes").text;
        assert_eq!(read(&text), [Ok(object.clone()), Ok(object.clone())], "{text}");
    }
}
