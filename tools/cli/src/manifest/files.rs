//! Which texts `-f` names: files of any kind, folders, stdin.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::pattern::glob;

/// A file or stdin; a pipe may never end.
pub const MAX_TEXT_BYTES: u64 = 64 << 20;
const EXTENSIONS: [&str; 3] = ["json", "yaml", "yml"];

/// A text, and what it is called in messages.
pub struct Text {
    pub source: String,
    pub text: String,
}

/// Reads `-f` arguments: a file, a pipe such as `/dev/stdin` or `<(...)`, a folder (its .yaml,
/// .yml and .json files, by name), a pattern of these, or `-`.
pub fn texts(names: &[String], recursive: bool) -> anyhow::Result<Vec<Text>> {
    let mut texts = Vec::new();
    for name in names {
        if name == "-" {
            texts.push(read("STDIN".to_owned(), std::io::stdin().lock())?);
            continue;
        }
        for path in named(name)? {
            match path.is_dir() {
                true => {
                    for file in files(&path, recursive)? {
                        texts.push(open(&file)?);
                    }
                }
                false => texts.push(open(&path)?),
            }
        }
    }
    Ok(texts)
}

/// What is called so; else what the name is a pattern of.
fn named(name: &str) -> anyhow::Result<Vec<PathBuf>> {
    let path = Path::new(name);
    if path.symlink_metadata().is_ok() {
        return Ok(vec![path.to_owned()]);
    }
    match glob(name) {
        None => bail!("pattern {name:?} is not valid: syntax error in pattern"),
        Some(found) if found.is_empty() => bail!("the path {name:?} does not exist"),
        Some(found) => Ok(found),
    }
}

fn open(path: &Path) -> anyhow::Result<Text> {
    let source = path.display().to_string();
    match File::open(path) {
        Ok(file) => read(source, file),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            bail!("the path {source:?} does not exist")
        }
        // A socket that is stdin cannot be opened anew.
        Err(_) if source == "/dev/stdin" => read(source, std::io::stdin().lock()),
        Err(error) => Err(error).with_context(|| format!("open {source}")),
    }
}

fn read(source: String, from: impl Read) -> anyhow::Result<Text> {
    let mut bytes = Vec::new();
    from.take(MAX_TEXT_BYTES + 1)
        .read_to_end(&mut bytes)
        .with_context(|| format!("read {source}"))?;
    text(source, bytes)
}

pub fn text(source: String, bytes: Vec<u8>) -> anyhow::Result<Text> {
    if bytes.len() as u64 > MAX_TEXT_BYTES {
        bail!("{source} is too large: the limit for a manifest is {} MiB", MAX_TEXT_BYTES >> 20);
    }
    let text = skiff_kit::text::decode(&bytes, skiff_kit::text::Format::Commented)
        .map_err(|error| anyhow::anyhow!("error parsing {source}: {error}"))?;
    Ok(Text { source, text: text.into_owned() })
}

fn files(folder: &Path, recursive: bool) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    walk(folder, recursive, &mut found)?;
    if found.is_empty() {
        bail!(
            "error reading [{}]: recognized file extensions are [.json .yaml .yml]",
            folder.display()
        );
    }
    found.sort();
    Ok(found)
}

fn walk(folder: &Path, recursive: bool, found: &mut Vec<PathBuf>) -> anyhow::Result<()> {
    let faulty = || format!("read directory {}", folder.display());
    for entry in std::fs::read_dir(folder).with_context(faulty)? {
        let entry = entry.with_context(faulty)?;
        let path = entry.path();
        // Links to folders are not followed: they may lead back here.
        if entry.file_type().with_context(faulty)?.is_dir() {
            if recursive {
                walk(&path, true, found)?;
            }
        } else if !path.is_dir()
            && path.extension().is_some_and(|e| EXTENSIONS.iter().any(|known| e == *known))
        {
            found.push(path);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sources(paths: &[&Path], recursive: bool) -> Vec<String> {
        let paths: Vec<_> = paths.iter().map(|p| p.display().to_string()).collect();
        let texts = texts(&paths, recursive).expect("reads");
        texts.into_iter().map(|t| t.source.rsplit('/').next().unwrap_or("").to_owned()).collect()
    }

    #[test]
    fn folders_by_extension_and_links_not_followed() {
        let dir = tempfile::tempdir().expect("a folder");
        let below = dir.path().join("below");
        std::fs::create_dir(&below).expect("a folder");
        for name in ["b.yaml", "a.json", "c.txt", "below/d.yml"] {
            std::fs::write(dir.path().join(name), "{}").expect("writes");
        }
        std::os::unix::fs::symlink(dir.path(), below.join("loop")).expect("a link");
        assert_eq!(sources(&[dir.path()], false), ["a.json", "b.yaml"]);
        assert_eq!(sources(&[dir.path()], true), ["a.json", "b.yaml", "d.yml"]);
        assert_eq!(sources(&[&dir.path().join("c.txt")], false), ["c.txt"]);
    }

    #[test]
    fn pipes_are_read() {
        let dir = tempfile::tempdir().expect("a folder");
        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let writer = pipe.clone();
        let writing = std::thread::spawn(move || std::fs::write(writer, "a: 1\n"));
        let texts = texts(&[pipe.display().to_string()], false).expect("reads");
        assert_eq!(texts[0].text, "a: 1\n");
        writing.join().expect("ends").expect("writes");
    }

    #[test]
    fn what_cannot_be_read_is_told() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = |name: &str| dir.path().join(name).display().to_string();
        std::fs::write(path("latin1"), b"\xe4").expect("writes");
        for (name, expected) in [
            (path("nope.yaml"), "does not exist"),
            (path(""), "recognized file extensions are [.json .yaml .yml]"),
            (path("latin1"), "line 1 is not valid UTF-8"),
            ("/dev/zero".to_owned(), "/dev/zero is too large: the limit for a manifest is 64 MiB"),
        ] {
            let error = texts(&[name], false).err().expect("refused").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
