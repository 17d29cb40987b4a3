use super::*;
use serde_json::json;

/// Whoever reads this YAML, by the rules of 1.1 or 1.2, finds texts where texts were.
#[test]
fn texts_that_look_like_other_types_are_quoted() {
    for text in [
        "true",
        "123",
        "null",
        "yes",
        "no",
        "on",
        "y",
        "N",
        "~",
        "",
        "1.5",
        "1e3",
        "0644",
        "0x1f",
        "0b1",
        "1_000",
        "12:30",
        "2024-01-02",
        ".inf",
        "- a",
        "a: b",
        "# a",
        "*a",
        " a",
        "@a",
    ] {
        let printed = yaml(&json!({"a": text, "list": [text], text: 1}));
        let first = printed.lines().find_map(|l| l.strip_prefix("a: ")).unwrap_or_default();
        assert!(first.starts_with(['"', '\'']), "{printed}");
        let read = crate::manifest::value(&printed).expect(&printed);
        assert_eq!(read, json!({"a": text, "list": [text], text: 1}), "{printed}");
    }
}

#[test]
fn documents_look_as_kubectl_prints_them() {
    let object = json!({"conf": "one\ntwo: 2\n  three\n", "empty": {}, "none": [], "list": [{"name": "a", "num": 1}],
        "open": "a\nb", "image": "host:80/a:1", "time": "a b"});
    let printed = yaml(&object);
    let expected = "conf: |\n  one\n  two: 2\n    three\nempty: {}\nimage: host:80/a:1\nlist:\n- name: a\n  num: 1\nnone: []\nopen: |-\n  a\n  b\ntime: a b\n";
    assert_eq!(printed, expected);
}

fn rendered(format: &str, document: &Value) -> Result<String, String> {
    let format = format.parse::<Format>()?;
    format.render(document, true).map_err(|error| error.to_string())
}

#[test]
fn templates_and_columns() {
    let list = json!({"kind": "List", "items": [
        {"metadata": {"name": "a", "labels": {"x": "1"}}, "n": [1, 2]}, {"metadata": {"name": "<b>"}}]});
    for (format, expected) in [
        ("jsonpath={.items[*].metadata.name}", "a <b>"),
        ("jsonpath={.items[0].metadata}", r#"{"labels":{"x":"1"},"name":"a"}"#),
        (
            "jsonpath-as-json={.items[*].metadata.name}",
            "[\n    \"a\",\n    \"\\u003cb\\u003e\"\n]\n",
        ),
        ("go-template={{range .items}}{{.metadata.name}} {{end}}", "a <b> "),
        (
            "custom-columns=NAME:.metadata.name,L:metadata.labels,N:{.n[*]}",
            "NAME   L          N\na      map[x:1]   1,2\n<b>    <none>     <none>\n",
        ),
    ] {
        assert_eq!(rendered(format, &list).as_deref(), Ok(expected), "{format}");
    }
    for (format, why) in [
        ("jsonpath", "template format specified but no template given"),
        ("custom-columns=", "no custom columns given"),
        ("custom-columns=NAME", "expected <header>:<json-path-expr>"),
        ("xml", "unable to match a printer suitable for the output format \"xml\""),
        ("go-template={{toYaml .}}", "function \"toYaml\" not defined"),
        ("jsonpath-file=/no/such/file", "error reading template /no/such/file"),
    ] {
        let error = format.parse::<Format>().expect_err(format);
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn columns_of_a_file() {
    let columns = columns_of_file("NAME  KIND\nmetadata.name  .kind\n").expect("columns");
    let object = json!({"kind": "Pod", "metadata": {"name": "a"}});
    assert_eq!(rows(&columns, &[&object], true).expect("prints"), "NAME   KIND\na      Pod\n");
    assert!(columns_of_file("A B\n.a\n").is_err());
}

/// Each output is that of kubectl 1.34.
#[test]
fn numbers_print_as_in_kubectl_in_every_format() {
    let object = json!({"n": [1000680000, 1500000.5, 0.00001], "null": null});
    for (format, expected) in [
        ("go-template={{index .n 0}} {{.n}}", "1000680000 [1000680000 1.5000005e+06 1e-05]"),
        ("jsonpath={.n[*]} {.n}", "1000680000 1.5000005e+06 1e-05 [1000680000,1500000.5,0.00001]"),
        ("jsonpath-as-json={.n[0]}{.n[2]}", "[\n    1000680000\n]\n[\n    0.00001\n]\n"),
        (
            "custom-columns=N:.n[:2],Z:.null",
            "N                          Z\n1000680000,1.5000005e+06   <none>\n",
        ),
        (
            "json",
            "{\n    \"n\": [\n        1000680000,\n        1500000.5,\n        0.00001\n    ],\n    \"null\": null\n}\n",
        ),
    ] {
        assert_eq!(rendered(format, &object).as_deref(), Ok(expected), "{format}");
    }
}

#[test]
fn a_jsonpath_without_braces_is_a_path() {
    for format in ["jsonpath=.a.b", "jsonpath=a.b", "jsonpath=$.a.b"] {
        assert_eq!(rendered(format, &json!({"a": {"b": "x"}})).as_deref(), Ok("x"), "{format}");
    }
}
