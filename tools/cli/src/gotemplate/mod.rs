//! Go's templates (`text/template`) as far as `-o go-template` is used: fields, variables,
//! pipelines, `if`, `with`, `range`, and the functions that compare, index and format. What is
//! not understood is refused by its name instead of being printed wrong. Pure.

mod eval;
mod functions;
mod lex;
mod parse;
mod printf;

use serde_json::Value;

/// A parsed template.
#[derive(Debug, Clone, PartialEq)]
pub struct Template {
    nodes: Vec<Node>,
    /// A key that is missing is a fault instead of `<no value>`.
    pub strict: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum Node {
    Text(String),
    Print(Pipeline),
    If(Pipeline, Vec<Node>, Vec<Node>),
    With(Pipeline, Vec<Node>, Vec<Node>),
    Range(Pipeline, Vec<Node>, Vec<Node>),
    Break,
    Continue,
}

/// Commands, each with the value of the one before as its last argument.
#[derive(Debug, Clone, PartialEq)]
struct Pipeline {
    /// `$a, $b :=`
    variables: Vec<String>,
    /// `=` instead of `:=`
    assigns: bool,
    commands: Vec<Vec<Operand>>,
}

#[derive(Debug, Clone, PartialEq)]
enum Operand {
    /// `.`, `.a.b`
    Dot(Vec<String>),
    /// `$x.a`
    Variable(String, Vec<String>),
    Function(String),
    Text(String),
    Int(i64),
    Float(f64),
    Bool(bool),
    Nil,
    /// `(...).a`
    Group(Box<Pipeline>, Vec<String>),
}

impl Template {
    pub fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { nodes: parse::template(text)?, strict: false })
    }

    pub fn render(&self, data: &Value) -> Result<String, String> {
        eval::render(&self.nodes, data, self.strict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render(template: &str, data: &Value) -> Result<String, String> {
        Template::parse(template)?.render(data)
    }

    /// What kubectl 1.33 prints for the same.
    #[test]
    fn templates_as_kubectl_prints_them() {
        let data = json!({
            "kind": "List", "n": 3, "big": 1000000, "none": null, "off": false,
            "items": [
                {"metadata": {"name": "a", "labels": {"x": "1", "y/z": "2"}}, "ready": true},
                {"metadata": {"name": "b"}, "ready": false},
            ],
        });
        for (template, expected) in [
            ("kind is {{.kind}}", "kind is List"),
            ("{{.n}} {{.big}} {{.missing}} {{.off}}", "3 1000000 <no value> false"),
            ("{{range .items}}{{.metadata.name}}\n{{end}}", "a\nb\n"),
            ("{{range .items}}{{.metadata.name}}{{\"\\n\"}}{{end}}", "a\nb\n"),
            ("{{range $i, $e := .items}}{{$i}}={{$e.metadata.name}},{{end}}", "0=a,1=b,"),
            (
                "{{range $k, $v := (index .items 0).metadata.labels}}{{$k}}:{{$v}} {{end}}",
                "x:1 y/z:2 ",
            ),
            ("{{index (index .items 0).metadata.labels \"y/z\"}}", "2"),
            (
                "{{range .items}}{{if .ready}}{{.metadata.name}} is ready{{else}}, not {{.metadata.name}}{{end}}{{end}}",
                "a is ready, not b",
            ),
            ("{{if eq .kind \"Pod\"}}1{{else if eq .kind \"Pod\" \"List\"}}2{{else}}3{{end}}", "2"),
            ("{{with .items}}{{len .}}{{end}}{{with .missing}}x{{else}}y{{end}}", "2y"),
            ("a {{- /* a comment */ -}} b", "ab"),
            ("a {{- .n -}} b", "a3b"),
            ("{{printf \"%-4s|%5.1f|%d|%q\" .kind 2.25 7 .kind}}", "List|  2.2|7|\"List\""),
            ("{{.kind | printf \"%s-%s\" \"x\" | len}}", "6"),
            ("{{$x := 1}}{{range .items}}{{$x = len .metadata.name}}{{end}}{{$x}}", "1"),
            ("{{and .off .n}} {{or .off .n}} {{not .off}}", "false 3 true"),
            ("{{range .items}}{{if not .ready}}{{continue}}{{end}}{{.metadata.name}}{{end}}", "a"),
            ("{{range .items}}{{.metadata.name}}{{break}}{{end}}", "a"),
            ("{{if exists . \"items\"}}y{{end}}{{if exists . \"x\" \"y\"}}n{{end}}", "y"),
            ("{{base64decode \"aGVsbG8=\"}}", "hello"),
            ("{{(index .items 1).metadata}}", "map[name:b]"),
            ("{{range .missing}}x{{else}}none{{end}}", "none"),
            ("{{println 1 2}}{{print \"a\" 1 2 \"b\"}}", "1 2\na1 2b"),
            ("{{slice .kind 1 3}}{{lt 1 2}}{{ge 2 2}}{{ne .kind \"x\"}}", "istruetruetrue"),
        ] {
            assert_eq!(render(template, &data).as_deref(), Ok(expected), "{template}");
        }
    }

    #[test]
    fn what_is_broken_or_unknown_is_named() {
        let data = json!({"a": "text", "none": null});
        for (template, why) in [
            ("{{.a", "unclosed action"),
            ("{{if .a}}", "unexpected EOF"),
            ("{{end}}", "unexpected {{end}}"),
            ("{{template \"x\"}}", "{{template}} is not supported"),
            ("{{define \"x\"}}{{end}}", "{{define}} is not supported"),
            ("{{toYaml .a}}", "function \"toYaml\" not defined"),
            ("{{.a.b}}", "can't evaluate field b in type string"),
            ("{{.none.b}}", "nil pointer evaluating interface {}.b"),
            ("{{index .a}}{{$x}}", "undefined variable \"$x\""),
            ("{{}}", "missing value for command"),
            ("{{\"a}}", "unterminated"),
            ("{{break}}", "{{break}} outside {{range}}"),
        ] {
            let error = render(template, &data).expect_err(template);
            assert!(error.contains(why), "{template}: {error}");
        }
        let deep = format!("{}{}", "{{if .a}}".repeat(5000), "{{end}}".repeat(5000));
        assert!(Template::parse(&deep).is_err());
        let groups = format!("{{{{{}1{}}}}}", "(".repeat(5000), ")".repeat(5000));
        assert!(Template::parse(&groups).is_err());
    }

    #[test]
    fn a_missing_key_may_be_a_fault() {
        let template = Template { strict: true, ..Template::parse("{{.x}}").expect("parses") };
        let error = template.render(&json!({"a": 1})).expect_err("missing");
        assert_eq!(error, "map has no entry for key \"x\"");
    }

    /// Each output is that of kubectl 1.34.
    #[test]
    fn integers_stay_integers() {
        let data = json!({"uid": 1000680000, "id": 9007199254740993_i64, "two": 2, "half": -2.5});
        for (template, expected) in [
            ("{{.uid}} {{.id}} {{print .uid}}", "1000680000 9007199254740993 1000680000"),
            ("{{eq .id 9007199254740992}} {{gt .id 9007199254740992}}", "false true"),
            (
                r#"{{printf "%d %x %+04d %T" .uid .uid .two .two}}"#,
                "1000680000 3ba52a40 +002 int64",
            ),
            (r#"{{printf "%08.2f %e" .half .half}}"#, "-0002.50 -2.500000e+00"),
            (r#"{{printf "%f %d" .two .half 7}}"#, "%!f(int64=2) %!d(float64=-2.5)%!(EXTRA int=7)"),
            ("{{range .two}}{{.}},{{end}} {{0644}} {{0x10}} {{1_000}}", "0,1, 420 16 1000"),
            (r#"{{printf "%q" "\033[1m\t"}}"#, r#""\x1b[1m\t""#),
        ] {
            assert_eq!(render(template, &data).as_deref(), Ok(expected), "{template}");
        }
    }
}
