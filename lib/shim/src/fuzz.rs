use std::io::{Seek, Write};
use std::os::unix::net::UnixStream;

use serde_json::json;

use crate::json::string_at;
use crate::logger::Logger;
use crate::protobuf::{Fields, message};

/// A pod controls many strings in its spec. None of them may select another pod's shim.
#[test]
fn fuzz_shim_spec() {
    let seeds = [r#""}},"annotations":{"group":"other"#, "a\\", "\u{1}\n\u{8}é"];
    skiff_fuzz::check(5_000, &seeds, |input| {
        let text = String::from_utf8_lossy(input);
        let spec = json!({
            "a": {"annotations": {"group": "nested"}, "env": [text, {"group": "in an array"}]},
            "annotations": {format!("a{text}"): text, "group": text},
        });
        let path = ["annotations", "group"];
        assert_eq!(string_at(&spec.to_string(), &path).as_deref(), Some(&*text));
        string_at(&text, &path);
        true
    });
}

#[test]
fn fuzz_shim_message() {
    let seed = message().bytes(1, "id").number(2, u64::MAX).any(3, "type", "value");
    skiff_fuzz::check(20_000, &[seed], |input| {
        let Ok(fields) = Fields::parse(input) else { return false };
        let copy = message().bytes(1, fields.bytes(1)).number(2, fields.number(2));
        let copy = Fields::parse(copy.as_ref()).expect("a valid message");
        assert_eq!((copy.bytes(1), copy.number(2)), (fields.bytes(1), fields.number(2)));
        true
    });
}

/// The entries of the log add up to exactly what the container wrote.
#[test]
fn fuzz_container_output() {
    skiff_fuzz::check(200, &["a\n\nb", "a line without an end"], |input| {
        let output = input.repeat(40_000 / input.len().max(20));
        let (dir, mut stream) =
            (tempfile::tempdir().expect("a directory"), tempfile::tempfile().expect("a file"));
        stream.write_all(&output).and_then(|()| stream.rewind()).expect("writes");
        let uri = format!(
            "binary:///x?log={0}/a%26b&taps={0}&max-bytes=0&max-files=1",
            dir.path().display()
        );
        let (stop, _peer) = UnixStream::pair().expect("sockets");
        Logger::from_uri(&uri).expect("opens").run([None, Some(stream)], &stop);

        let log = std::fs::read(dir.path().join("a&b")).expect("a log");
        let texts = log.split_inclusive(|byte| *byte == b'\n').map(|entry| match &entry[30..40] {
            b" stderr F " => &entry[40..],
            b" stderr P " => &entry[40..entry.len() - 1],
            _ => panic!("an invalid entry: {entry:?}"),
        });
        let texts: Vec<_> = texts.collect();
        assert!(texts.iter().all(|text| text.len() <= 16 << 10));
        assert!(texts.concat() == output);
        true
    });
}
