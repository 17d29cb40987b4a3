//! `--from-literal`, `--from-file` and `--from-env-file`: what becomes the data of a ConfigMap
//! or Secret, by kubectl's rules.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::{Map, Value};

/// One file; the server takes a mebibyte of data in all.
const MAX_FILE_BYTES: u64 = 4 << 20;

#[derive(Debug, Clone, Default, Args)]
pub struct Sources {
    /// Add a key with this value. Repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    from_literal: Vec<String>,
    /// Add a file, or every file in a directory. The key defaults to the file name. Repeatable
    #[arg(long, value_name = "[KEY=]PATH")]
    from_file: Vec<String>,
    /// Add a key for each KEY=VALUE line in this file. Repeatable
    #[arg(long, value_name = "FILE")]
    from_env_file: Vec<String>,
}

pub type Data = BTreeMap<String, Vec<u8>>;

impl Sources {
    /// `owner` is what holds the data, for messages: `ConfigMap "a"`.
    pub fn data(&self, owner: &str) -> anyhow::Result<Data> {
        let others = !self.from_file.is_empty() || !self.from_literal.is_empty();
        if !self.from_env_file.is_empty() && others {
            bail!("from-env-file cannot be combined with from-file or from-literal");
        }
        let mut data = Data::new();
        let mut add = |(key, value): (String, Vec<u8>)| {
            if data.contains_key(&key) {
                bail!(
                    "cannot add key {key:?}, another key by that name already exists in Data for {owner}"
                );
            }
            data.insert(key, value);
            Ok(())
        };
        for source in &self.from_file {
            files(source)?.into_iter().try_for_each(&mut add)?;
        }
        for source in &self.from_literal {
            add(literal(source)?)?;
        }
        for path in &self.from_env_file {
            let bytes = contents(Path::new(path))?;
            let text = skiff_kit::text::decode(&bytes, skiff_kit::text::Format::Lines)
                .with_context(|| format!("env file {path}"))?;
            env_lines(path, &text)?.into_iter().try_for_each(&mut add)?;
        }
        Ok(data)
    }
}

/// Texts, and what is no text, in base64: `data` and `binaryData` of a ConfigMap.
pub fn texts_and_bytes(data: Data) -> (Map<String, Value>, Map<String, Value>) {
    let (mut texts, mut bytes) = (Map::new(), Map::new());
    for (key, value) in data {
        match String::from_utf8(value) {
            Ok(text) => drop(texts.insert(key, text.into())),
            Err(error) => drop(bytes.insert(key, STANDARD.encode(error.as_bytes()).into())),
        }
    }
    (texts, bytes)
}

/// All of it in base64: `data` of a Secret.
pub fn encoded(data: Data) -> Map<String, Value> {
    data.into_iter().map(|(key, value)| (key, STANDARD.encode(value).into())).collect()
}

fn literal(source: &str) -> anyhow::Result<(String, Vec<u8>)> {
    match source.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.into())),
        _ => bail!("invalid literal source {source}, expected key=value"),
    }
}

fn files(source: &str) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
    let (key, path) = match source.split_once('=') {
        None => (None, Path::new(source)),
        Some(("", path)) => bail!("key name for file path {path} missing"),
        Some((key, "")) => bail!("file path for key name {key} missing"),
        Some((_, path)) if path.contains('=') => {
            bail!("key names or file paths cannot contain '='")
        }
        Some((key, path)) => (Some(key), Path::new(path)),
    };
    if !path.is_dir() {
        let key = key.map_or_else(|| file_name(path), str::to_owned);
        return Ok(vec![(key, contents(path)?)]);
    }
    if key.is_some() {
        bail!("cannot give a key name for a directory path");
    }
    let faulty = || format!("error listing files in {}", path.display());
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path).with_context(faulty)? {
        let entry = entry.with_context(faulty)?;
        // Folders below, links and pipes are left out.
        if entry.file_type().with_context(faulty)?.is_file() {
            found.push((file_name(&entry.path()), contents(&entry.path())?));
        }
    }
    Ok(found)
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

pub fn contents(path: &Path) -> anyhow::Result<Vec<u8>> {
    let faulty = || format!("error reading {}", path.display());
    let file = std::fs::File::open(path).with_context(faulty)?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).with_context(faulty)?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        bail!(
            "{} is too large: the limit for a file is {} MiB",
            path.display(),
            MAX_FILE_BYTES >> 20
        );
    }
    Ok(bytes)
}

/// `KEY=VALUE` lines; `#` begins a comment, and a key alone takes its value from the
/// environment.
fn env_lines(path: &str, text: &str) -> anyhow::Result<Vec<(String, Vec<u8>)>> {
    let mut found = Vec::new();
    for line in text.lines() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (key, value) = match line.split_once('=') {
            Some((key, value)) => (key, Some(value.to_owned())),
            None => (line, std::env::var(line).ok()),
        };
        if !is_variable(key) {
            bail!(
                "{path}: {key:?} is not a valid key name: a valid environment variable name must consist of alphabetic characters, digits, '_', '-', or '.', and must not start with a digit"
            );
        }
        found.extend(value.map(|value| (key.to_owned(), value.into_bytes())));
    }
    Ok(found)
}

fn is_variable(key: &str) -> bool {
    let part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    key.chars().all(part) && key.starts_with(|c: char| !c.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(literals: &[String], files: &[String], env: &[String]) -> Result<Data, String> {
        let sources = Sources {
            from_literal: literals.to_vec(),
            from_file: files.to_vec(),
            from_env_file: env.to_vec(),
        };
        sources.data("ConfigMap \"c\"").map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn files_folders_and_bytes() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = |name: &str| dir.path().join(name).display().to_string();
        std::fs::create_dir(path("below")).expect("a folder");
        std::fs::write(path("a.txt"), "text").expect("writes");
        std::fs::write(path("b.bin"), [0xff, 0]).expect("writes");
        std::os::unix::fs::symlink(path("a.txt"), path("link")).expect("a link");
        let read = data(&["k=v=w".into()], &[path("")], &[]).expect("reads");
        assert_eq!(read.keys().collect::<Vec<_>>(), ["a.txt", "b.bin", "k"]);
        let (texts, bytes) = texts_and_bytes(read.clone());
        assert_eq!(Value::from(texts), serde_json::json!({"a.txt": "text", "k": "v=w"}));
        assert_eq!(Value::from(bytes), serde_json::json!({"b.bin": "/wA="}));
        assert_eq!(encoded(read)["a.txt"], "dGV4dA==");
        let named = data(&[], &[format!("key={}", path("link"))], &[]).expect("reads");
        assert_eq!(named["key"], b"text");
        for (files, expected) in [
            (vec![format!("key={}", path(""))], "cannot give a key name for a directory path"),
            (vec!["=x".to_owned()], "key name for file path x missing"),
            (vec!["x=".to_owned()], "file path for key name x missing"),
            (vec!["a=b=c".to_owned()], "key names or file paths cannot contain '='"),
            (vec![path("nope")], "No such file or directory"),
            (vec!["/dev/zero".to_owned()], "too large: the limit for a file is 4 MiB"),
            (
                vec![path("a.txt"), path("a.txt")],
                "cannot add key \"a.txt\", another key by that name already exists in Data for ConfigMap \"c\"",
            ),
        ] {
            let error = data(&[], &files, &[]).expect_err("refused");
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn lines_of_a_file_of_variables() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("env").display().to_string();
        let text = "\u{feff}# comment\n\nA=1\n  B= two words \r\nC=x=y\nSURELY_NOT_SET_ANYWHERE\n";
        std::fs::write(&path, text).expect("writes");
        let read = data(&[], &[], std::slice::from_ref(&path)).expect("reads");
        let expected = [("A", "1"), ("B", " two words "), ("C", "x=y")];
        assert_eq!(read, expected.map(|(k, v)| (k.to_owned(), v.into())).into());
        let error = data(&["a=b".into()], &[], std::slice::from_ref(&path)).expect_err("both");
        assert_eq!(error, "from-env-file cannot be combined with from-file or from-literal");
        for bad in ["1A=x", "A B=x", "=x"] {
            std::fs::write(&path, bad).expect("writes");
            let error = data(&[], &[], std::slice::from_ref(&path)).expect_err(bad);
            assert!(error.contains("is not a valid key name"), "{error}");
        }
    }

    #[test]
    fn literals_have_a_key() {
        for bad in ["a", "=v", ""] {
            let error = data(&[bad.into()], &[], &[]).expect_err(bad);
            assert_eq!(error, format!("invalid literal source {bad}, expected key=value"));
        }
    }
}
