//! Writes credentials into open-iscsi's database. `iscsiadm` takes values only as arguments, which every
//! user of the host can read. So it stores random placeholders, and this module replaces them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Where the distributions keep the database.
const ROOTS: [&str; 2] = ["/etc/iscsi", "/var/lib/iscsi"];
const TABLES: [&str; 2] = ["nodes", "send_targets"];
const PLACEHOLDER_CHARS: usize = 24;

/// A credential, and the text that stands for it in the arguments of `iscsiadm`.
pub struct Hidden<'a> {
    pub placeholder: String,
    value: &'a str,
}

impl<'a> Hidden<'a> {
    pub fn new(value: &'a str) -> io::Result<Self> {
        let placeholder =
            skiff_kit::tls::random_text(PLACEHOLDER_CHARS).map_err(io::Error::other)?;
        Ok(Self { placeholder, value })
    }
}

/// Returns false if no record has the placeholders, for example because `iscsiadm` runs in another
/// mount namespace.
pub fn fill_in(credentials: &[Hidden<'_>]) -> io::Result<bool> {
    let mut was_found = false;
    for root in ROOTS {
        for table in TABLES {
            was_found |= fill_in_table(&Path::new(root).join(table), credentials)?;
        }
    }
    Ok(was_found)
}

fn fill_in_table(dir: &Path, credentials: &[Hidden<'_>]) -> io::Result<bool> {
    let mut was_found = false;
    for record in records(dir) {
        // Another command may have deleted it.
        let Ok(old) = fs::read_to_string(&record) else { continue };
        let replace =
            |text: String, hidden: &Hidden<'_>| text.replace(&hidden.placeholder, hidden.value);
        let new = credentials.iter().fold(old.clone(), replace);
        if new != old {
            // In place, because iscsiadm would take a temporary file for another record.
            fs::write(&record, new)?;
            was_found = true;
        }
    }
    Ok(was_found)
}

/// The regular files below `dir`. Discovery records have links to the node records.
fn records(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => found.extend(records(&entry.path())),
            Ok(kind) if kind.is_file() => found.push(entry.path()),
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_records_with_the_placeholder_get_the_credential() {
        let table = tempfile::tempdir().expect("a directory");
        let portal = table.path().join("iqn.2027-01.test:disk/192.0.2.1,3260,1");
        fs::create_dir_all(&portal).expect("creates");
        let hidden = [Hidden::new("two words = $1").expect("a placeholder")];
        let line = |value: &str| format!("node.session.auth.password = {value}\n");
        fs::write(portal.join("default"), line("the host's")).expect("writes");
        assert!(!fill_in_table(table.path(), &hidden).expect("reads"));

        fs::write(portal.join("skiff-1"), line(&hidden[0].placeholder)).expect("writes");
        assert!(fill_in_table(table.path(), &hidden).expect("writes"));
        let read = |name| fs::read_to_string(portal.join(name)).expect("reads");
        assert_eq!(read("skiff-1"), line("two words = $1"));
        assert_eq!(read("default"), line("the host's"));
    }
}
