//! The archives of a copy. A container may send anything, so nothing leaves the destination.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Component, Path, PathBuf, is_separator};

use anyhow::Context;
use skiff_kit::header_limit::HeaderLimit;
use tar::{Archive, Builder, EntryType};

/// The folder in the container to unpack in, and the name that the copy gets there. `into` is the
/// source, if the path is a folder that it is copied into. `d/.` means what is in `d`, and gets no
/// name.
pub fn remote_place(path: &str, into: Option<&Path>) -> anyhow::Result<(String, OsString)> {
    if let Some(source) = into {
        let name = match source
            .to_string_lossy()
            .trim_end_matches(is_separator)
            .rsplit(is_separator)
            .next()
        {
            Some(".") => Some(OsString::new()),
            Some("..") => fs::canonicalize(source)?.file_name().map(ToOwned::to_owned),
            _ => source.file_name().map(ToOwned::to_owned),
        };
        return Ok((
            path.to_owned(),
            name.context("cannot copy the root directory: specify a file or directory in it")?,
        ));
    }
    let path = Path::new(path);
    let name = path.file_name().context("the destination has no name")?.to_owned();
    let folder = match path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        Some(folder) => folder.to_string_lossy().into_owned(),
        None => ".".to_owned(),
    };
    Ok((folder, name))
}

/// Packs a file or a folder under another name. Links stay links.
pub fn pack(source: &Path, name: &OsString, out: impl Write) -> io::Result<()> {
    let mut archive = Builder::new(out);
    archive.follow_symlinks(false);
    // A link that was named itself means what it leads to.
    let source = fs::canonicalize(source)?;
    match source.is_dir() {
        true => archive.append_dir_all(name, &source)?,
        false => archive.append_path_with_name(&source, name)?,
    }
    archive.into_inner()?.flush()
}

/// Unpacks what tar made of `source` to `destination`, and calls `warn` for each entry that it skips.
pub fn unpack(
    input: impl Read,
    source: &str,
    destination: &Path,
    mut warn: impl FnMut(String),
) -> anyhow::Result<()> {
    // tar leaves out of its names all up to the last `..`.
    let prefix = Path::new(source).ancestors().find(|above| above.ends_with(".."));
    let prefix = prefix.and_then(|above| Path::new(source).strip_prefix(above).ok());
    let prefix = plain(prefix.unwrap_or(Path::new(source))).unwrap_or_default();
    let limit = HeaderLimit::default();
    let mut archive = Archive::new(limit.reader(input));
    for entry in archive.entries()? {
        let mut entry = entry?;
        // The size of a sparse file includes its holes, which are not in the archive.
        limit.allow_content(if entry.header().entry_type().is_gnu_sparse() {
            0
        } else {
            entry.size()
        });
        let name = entry.path()?.into_owned();
        let Some(name) = plain(&name) else {
            warn(format!("file {name:?} is outside target destination, skipping"));
            continue;
        };
        let rest = name.strip_prefix(&prefix).context("tar contents corrupted")?;
        let kind = entry.header().entry_type();
        // A single file that is copied into a directory keeps its name.
        let keeps_name = rest.as_os_str().is_empty() && !kind.is_dir() && destination.is_dir();
        let rest = if keeps_name { Path::new(name.file_name().unwrap_or_default()) } else { rest };
        if !crate::platform::has_valid_names(rest) {
            warn(format!("skipping {name:?}, which is not a valid name on this system"));
            continue;
        }
        let mut to = destination.to_owned();
        to.extend(rest);
        match kind {
            EntryType::Directory => {
                fs::create_dir_all(&to).with_context(|| to.display().to_string())?;
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                limit.allow_content(entry.size());
                write(&mut entry, &to).with_context(|| to.display().to_string())?;
                limit.allow_content(0);
            }
            EntryType::Symlink | EntryType::Link => {
                let to = entry.link_name()?.unwrap_or_default().into_owned();
                warn(format!("skipping link: {name:?} -> {to:?}"));
            }
            _ => warn(format!("skipping {name:?}, which is not a regular file")),
        }
    }
    Ok(())
}

/// The container has no say in modes: an old file keeps its own, a new one follows the umask.
fn write(entry: &mut tar::Entry<'_, impl Read>, to: &Path) -> io::Result<()> {
    if let Some(folder) = to.parent() {
        fs::create_dir_all(folder)?;
    }
    io::copy(entry, &mut File::create(to)?).map(drop)
}

/// The path without its root and without `.`; `None` if it goes up.
fn plain(path: &Path) -> Option<PathBuf> {
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            Component::Normal(name) => plain.push(name),
            Component::CurDir | Component::RootDir => {}
            Component::ParentDir | Component::Prefix(_) => return None,
        }
    }
    Some(plain)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use skiff_kit::header_limit::HEADERS_MAX_BYTES;

    use super::*;

    fn unpack(input: &[u8], source: &str, destination: &Path) -> anyhow::Result<Vec<String>> {
        let mut warnings = Vec::new();
        super::unpack(input, source, destination, |warning| warnings.push(warning))?;
        Ok(warnings)
    }

    fn archive(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
        let mut archive = Builder::new(Vec::new());
        for (name, kind, content) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o4755);
            // Names that go up, which the library would refuse to write.
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            if *kind == EntryType::Symlink {
                header.set_link_name(content).expect("a link");
                header.set_size(0);
                header.set_cksum();
                archive.append(&header, io::empty()).expect("appended");
            } else {
                header.set_size(content.len() as u64);
                header.set_cksum();
                archive.append(&header, content.as_bytes()).expect("appended");
            }
        }
        archive.into_inner().expect("an archive")
    }

    #[test]
    fn nothing_leaves_the_destination() {
        let dir = tempfile::tempdir().expect("a folder");
        let to = dir.path().join("to");
        let sent = archive(&[
            ("tmp/a/", EntryType::Directory, ""),
            ("tmp/a/x", EntryType::Regular, "x"),
            ("tmp/a/../../../up", EntryType::Regular, "up"),
            ("tmp/a/out", EntryType::Symlink, "/etc"),
            ("tmp/a/out/y", EntryType::Regular, "y"),
        ]);
        let skipped = unpack(&sent[..], "/tmp/a", &to).expect("unpacked");
        assert_eq!(
            skipped,
            [
                "file \"tmp/a/../../../up\" is outside target destination, skipping",
                "skipping link: \"tmp/a/out\" -> \"/etc\""
            ]
        );
        assert_eq!(fs::read(to.join("x")).expect("x"), b"x");
        assert_eq!(fs::read(to.join("out/y")).expect("y"), b"y");
        let mode = fs::metadata(to.join("x")).expect("x").permissions().mode();
        assert_eq!(mode & 0o7111, 0);
        assert!(!dir.path().join("up").exists());
        let other = archive(&[("etc/passwd", EntryType::Regular, "x")]);
        let why = unpack(&other[..], "/tmp/a", &to).expect_err("refused").to_string();
        assert_eq!(why, "tar contents corrupted");
    }

    #[test]
    fn headers_are_limited_and_content_is_not() {
        let large = "a".repeat(2 * HEADERS_MAX_BYTES as usize);
        for kind in [EntryType::GNULongName, EntryType::GNULongLink, EntryType::XHeader] {
            let dir = tempfile::tempdir().expect("a directory");
            let sent = archive(&[
                ("../skipped", EntryType::Regular, &large),
                ("d/large", EntryType::Regular, &large),
                ("header", kind, &large),
                ("d/x", EntryType::Regular, "x"),
            ]);
            let error = unpack(&sent, "d", dir.path()).expect_err("rejected").to_string();
            assert!(error.contains("a header exceeds"), "{kind:?}: {error}");
            assert!(fs::read(dir.path().join("large")).expect("copied") == large.as_bytes());
        }
    }

    #[test]
    fn a_file_goes_to_a_name_or_into_a_folder() {
        let dir = tempfile::tempdir().expect("a folder");
        let sent = archive(&[("tmp/x", EntryType::Regular, "x")]);
        for (to, expected) in [("", "x"), ("new", "new")] {
            unpack(&sent[..], "/tmp/x", &dir.path().join(to)).expect("unpacked");
            assert_eq!(fs::read(dir.path().join(expected)).expect("x"), b"x");
        }
    }

    #[test]
    fn a_file_from_above_goes_to_its_name_and_keeps_the_mode_there() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let sent = archive(&[("tmp/x", EntryType::Regular, "x")]);
        for source in ["/tmp/x", "../tmp/x", "/a/../../tmp/x"] {
            unpack(&sent[..], source, file.path()).expect(source);
            assert_eq!(fs::read(&file).expect("x"), b"x");
            assert_eq!(fs::metadata(&file).expect("x").permissions().mode() & 0o7777, 0o600);
        }
    }

    #[test]
    fn a_dot_means_what_is_in_a_folder() {
        let dir = tempfile::tempdir().expect("a folder");
        fs::write(dir.path().join("x"), "x").expect("a file");
        let source = dir.path().join(".");
        let (folder, name) = remote_place("/tmp", Some(&source)).expect("a place");
        let mut packed = Vec::new();
        pack(&source, &name, &mut packed).expect("packed");
        let mut archive = Archive::new(&packed[..]);
        let entries = archive.entries().expect("entries").flatten();
        let names: Vec<_> = entries.map(|one| one.path().expect("a name").into_owned()).collect();
        assert_eq!((folder.as_str(), names), ("/tmp", vec![PathBuf::from("x")]));
    }

    #[test]
    fn packed_and_unpacked_is_the_same() {
        let dir = tempfile::tempdir().expect("a folder");
        let from = dir.path().join("from");
        fs::create_dir_all(from.join("deep/er")).expect("folders");
        fs::write(from.join("deep/er/file"), vec![7; 100_000]).expect("a file");
        symlink("deep", from.join("link")).expect("a link");
        let mut packed = Vec::new();
        pack(&from, &"copy".into(), &mut packed).expect("packed");
        let to = dir.path().join("to");
        let skipped = unpack(&packed[..], "copy", &to).expect("unpacked");
        assert_eq!(skipped, ["skipping link: \"copy/link\" -> \"deep\""]);
        assert_eq!(fs::read(to.join("deep/er/file")).expect("a file"), vec![7; 100_000]);
    }

    #[test]
    fn where_a_copy_goes_in_a_container() {
        let place = |path: &str| remote_place(path, None).expect(path);
        assert_eq!(place("/tmp/a"), ("/tmp".to_owned(), "a".into()));
        assert_eq!(place("a"), (".".to_owned(), "a".into()));
        let dir = tempfile::tempdir().expect("a folder");
        let name = dir.path().file_name().expect("a name").to_owned();
        let into = remote_place("/tmp", Some(dir.path())).expect("a folder");
        assert_eq!(into, ("/tmp".to_owned(), name));
        assert!(remote_place("/", None).is_err());
    }
}
