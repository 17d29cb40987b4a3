use serde_json::json;

use super::*;

fn harbor() -> Value {
    json!({
        "port": "Bergen",
        "tags": {"sea.test/zone": "west", "sea": {"test/zone": "nested"}},
        "depth": 1500000.5,
        "pilot": null,
        "boats": [
            {"name": "gull", "seats": 4, "taken": 4, "moored": true, "crew": ["ann", "bo"]},
            {"name": "tern", "seats": 9007199254740993_i64, "taken": 1, "moored": false, "crew": []},
            {"name": "a<b)", "seats": 2, "crew": ["cy"], "motor": {"name": "m1"}},
        ],
    })
}

fn render(template: &str) -> Result<String, String> {
    let rendered = Template::parse(template).and_then(|template| template.render(&harbor()));
    rendered.map_err(|error| error.to_string())
}

/// Each output is that of kubectl 1.34.
#[test]
fn templates_render_as_in_kubectl() {
    for (template, expected) in [
        ("at {.port}: {$.depth} {.pilot}{.absent}{.}", "at Bergen: 1.5000005e+06 null"),
        (r"{.tags.sea\.test/zone} {.tags['sea\.test/zone']}", "west west"),
        ("{.tags['sea.test/zone']}", "nested"),
        ("{.boats[-1].name}|{.boats[1:].taken}|{.boats[::2].seats}", "a<b)|1|4 2"),
        ("{.boats[2,0]['name', 'seats']}", "a<b) gull 2 4"),
        ("{.boats[2].motor.*} {.boats[2]..name}", "m1 a<b) m1"),
        ("{.boats[2:].crew} {.boats[3:]}{.pilot[0]}", r#"["cy"] "#),
        ("{.boats[?(@.motor)].seats}", "2"),
        ("{.boats[?(@.name == 'a<b)')].seats}", "2"),
        ("{.boats[?(@.seats==@.taken)].name}", "gull"),
        ("{.boats[?(@.seats>9007199254740992)].name}", "tern"),
        ("{.boats[?(@.moored!=true)].name}", "tern"),
        ("{range .boats[*]}{range .crew[*]}{@},{end};{end}!", "ann,bo,;;cy,;!"),
        ("{range .boats[:2]}{$.name}{$.port}/{end}", "gull/tern/"),
        ("{range .boats[:2]}{.name}{.port}/", "gull/tern/Bergen/"),
        (r#"{"\x41\u00f8\101\r\"}"}{'\''}{7}"#, "AøA\r\"}'7"),
    ] {
        assert_eq!(render(template).as_deref(), Ok(expected), "{template}");
    }
}

/// kubectl 1.34 rejects each of these too.
#[test]
fn mistakes_are_errors() {
    for (template, expected) in [
        ("{.port", "unclosed action"),
        ("{.boats[0}", "unterminated array"),
        ("{.tags[\"sea\"]}", "invalid array index \"sea\""),
        ("{port}", "unrecognized identifier port"),
        ("{end}", "not in range, nothing to end"),
        ("{....name}", "invalid multiple recursive descent"),
        ("{.boats[3]}", "array index out of bounds: index 3, length 3"),
        ("{.boats[1:6]}", "array index out of bounds: index 5, length 3"),
        ("{.boats[2:1]}", "starting index 2 is greater than ending index 1"),
        ("{.boats[::0]}", "step must be > 0"),
        ("{.tags[*]}", "map[string]interface {} is not array or slice"),
        ("{.boats[?(@.seats=='4')]}", "incompatible types for comparison"),
        ("{.boats[?(@.seats>1.5)]}", "incompatible types for comparison"),
        ("{.boats[?(@.moored<true)]}", "invalid type for comparison"),
        ("{.boats[?(@.crew[*]=='bo')]}", "can only compare one element at a time"),
        ("{.boats[?(@.seats=4)]}", "unrecognized filter operator ="),
    ] {
        assert_eq!(render(template), Err(expected.to_owned()), "{template}");
    }
}

#[test]
fn deliberate_differences_from_client_go() {
    assert_eq!(render("{.boats[*].crew[*]}").as_deref(), Ok("ann bo cy"));
    assert_eq!(render("{.boats[?(@.crew[1])].name}").as_deref(), Ok("gull"));
    assert_eq!(render("{.port.*}{range .absent}{[0]}{end}").as_deref(), Ok(""));
}

#[test]
fn a_strict_template_needs_the_key_in_at_least_one_value() {
    let strict = |text: &str| {
        Template { strict: true, ..Template::parse(text).expect(text) }.render(&harbor())
    };
    assert_eq!(strict("{.boats[*].taken}").as_deref(), Ok("4 1"));
    assert_eq!(strict("{.boats[*].sail}"), Err(Error::MissingKey("sail".to_owned())));
}

#[test]
fn relaxed_paths() {
    for text in [r"tags.a\.b", r".tags.a\.b", r"{tags.a\.b}", r"{.tags['a\.b']}"] {
        assert_eq!(Template::path(text).expect(text).fields(), Some(vec!["tags", "a.b"]));
    }
    assert_eq!(Template::path("boats[0]").expect("parses").fields(), None);
    assert!(Template::path("{.a}{.b}").is_err());
}

#[test]
fn nesting_and_work_are_limited() {
    assert_eq!(Template::parse(&"{range @}".repeat(20_000)), Err(Error::TooDeep));
    assert!(Template::expression(&"[?(@".repeat(20_000)).is_err());
    let nested = (0..40).fold(json!(1), |inner, _| json!([inner]));
    let doubling = |steps| Template::expression(&"[0,0]".repeat(steps)).expect("parses");
    assert!(doubling(4).first(&nested).is_some());
    assert_eq!(doubling(40).first(&nested), None);
}
