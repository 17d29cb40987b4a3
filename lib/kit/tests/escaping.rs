//! User text stays text in metrics and logs. A test program of its own, because the logger is
//! global to a process and writes to its stderr.

use std::process::Command;

use skiff_kit::metrics::Page;

/// Every string of up to three characters that matter to a parser or a terminal.
fn hostile_strings() -> Vec<String> {
    let alphabet = "\"\\\n\r\t\0\x1b\x7f\u{85}\u{9b}\u{2028}\u{202e}n},é";
    let pieces: Vec<String> = alphabet.chars().map(String::from).chain([String::new()]).collect();
    (0..3).fold(vec![String::new()], |strings, _| {
        let longer = |start: &String| {
            pieces.iter().map(|piece| format!("{start}{piece}")).collect::<Vec<_>>()
        };
        strings.iter().flat_map(longer).collect()
    })
}

/// Reads a label value by the rules of the text format. Returns it and the rest of the line.
fn parse_label_value(text: &str) -> Option<(String, &str)> {
    let (mut value, mut chars) = (String::new(), text.chars());
    loop {
        value.push(match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                'n' => '\n',
                escaped @ ('\\' | '"') => escaped,
                _ => return None,
            },
            plain => plain,
        });
    }
}

#[test]
fn any_label_value_reads_back_unchanged() {
    for text in hostile_strings() {
        let mut page = Page::default();
        page.gauge("up", "Help.", &[("a", &text), ("b", "end")], 1);
        let page = page.text();
        let lines: Vec<&str> = page.split_terminator('\n').collect();
        assert_eq!(lines.len(), 3, "{page:?}");
        let parsed = lines[2].strip_prefix("up{a=\"").and_then(parse_label_value);
        assert_eq!(parsed, Some((text, ",b=\"end\"} 1")));
    }
}

#[test]
fn any_text_is_logged_as_one_printable_line() {
    const CHILD: &str = "SKIFF_TEST_WRITE_LOGS";
    let strings = hostile_strings();
    if std::env::var_os(CHILD).is_some() {
        skiff_kit::telemetry::init("info");
        for text in &strings {
            let error = std::io::Error::other(text.clone());
            let error: &dyn std::error::Error = &error;
            let span = tracing::info_span!("span", first = %text, later = tracing::field::Empty);
            span.record("later", tracing::field::display(text));
            span.in_scope(
                || tracing::info!(display = %text, plain = text, error, end = 1, "{text}"),
            );
        }
        return;
    }
    let child = Command::new(std::env::current_exe().expect("the test program"))
        .args(["--exact", "any_text_is_logged_as_one_printable_line"])
        .env(CHILD, "1")
        .env_remove("SKIFF_LOG")
        .env_remove("RUST_LOG")
        .output()
        .expect("the test program runs");
    let log = String::from_utf8(child.stderr).expect("UTF-8");
    for line in log.split_terminator('\n') {
        let printable = line.chars().all(|c| c == ' ' || c == 'é' || c.is_ascii_graphic());
        assert!(printable && line.ends_with(" end=1"), "{line:?}");
    }
    assert_eq!(log.lines().count(), strings.len());
    assert!(log.contains(r"display=é\nn "), "escapes keep the text readable");
}
