//! The real restic reads what skiff writes, and the other way round.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::Path;
use std::process::{Command, Output};

use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, lsetxattr, makedev, mknodat};
use skiff_restic::Scope;

use super::{fails, noise, place, quiet, restore, save_directories};

const ACL: &str = "system.posix_acl_access";

/// One line for each file, with everything that must survive.
fn describe(root: &Path) -> Vec<String> {
    let (mut lines, mut paths) = (Vec::new(), vec![root.to_owned()]);
    while let Some(path) = paths.pop() {
        let found = path.symlink_metadata().expect("exists");
        if found.is_dir() {
            paths.extend(fs::read_dir(&path).expect("lists").map(|e| e.expect("an entry").path()));
        }
        let content = found
            .is_file()
            .then(|| skiff_restic::Id::of(&fs::read(&path).expect("reads")).to_string());
        let xattrs = ["user.note", ACL].map(|name| {
            let mut value = [0; 64];
            lgetxattr(&path, name, &mut value[..]).map(|length| value[..length].to_vec()).ok()
        });
        let owner = (found.mode(), found.uid(), found.gid(), found.nlink(), found.rdev());
        let (name, target, modified) =
            (path.strip_prefix(root), fs::read_link(&path).ok(), found.modified());
        lines.push(format!("{name:?} {owner:?} {modified:?} {content:?} {target:?} {xattrs:?}"));
    }
    lines.sort();
    lines
}

fn fill(root: &Path) {
    let at = |name: &str| root.join(name);
    fs::create_dir_all(at("sub/empty")).expect("creates");
    fs::write(at("large"), noise(1, 3 << 20)).expect("writes");
    fs::write(at("zeros"), vec![0; 2 << 20]).expect("writes");
    for name in [
        &b"not utf-8 \xff\xc3"[..],
        b"\"quoted\" \\x41 \n\x7f",
        "\u{e9}\u{2028}\u{1f600}".as_bytes(),
        b"empty",
    ] {
        fs::write(root.join(OsStr::from_bytes(name)), &name[5..]).expect("writes");
    }
    let sparse = File::create(at("sparse")).expect("creates");
    [1 << 16, 20 << 20]
        .into_iter()
        .for_each(|offset| sparse.write_all_at(b"data", offset).expect("writes"));
    sparse.set_len(21 << 20).expect("grows");
    sparse
        .set_modified(std::time::UNIX_EPOCH - std::time::Duration::from_millis(1500))
        .expect("sets");
    symlink(OsStr::from_bytes(b"/outside/\xfe"), at("link")).expect("links");
    ["sub/second", "third"]
        .into_iter()
        .for_each(|name| fs::hard_link(at("large"), at(name)).expect("links"));
    mknodat(CWD, at("fifo"), FileType::Fifo, Mode::RWXU, 0).expect("creates");
    // These need root, or a file system with extended attributes.
    let _ = mknodat(CWD, at("zero"), FileType::CharacterDevice, Mode::RUSR, makedev(1, 5));
    for name in ["sub", "empty", "link"] {
        let _ = lchown(at(name), Some(999), Some(70_000));
        let _ = lsetxattr(at(name), "user.note", b"\0kept", XattrFlags::empty());
    }
    let entry = |tag: u8, id: u32| [[tag, 0, 4, 0], id.to_le_bytes()].concat();
    let acl = [
        vec![2, 0, 0, 0],
        entry(1, !0),
        entry(2, 1234),
        entry(4, !0),
        entry(16, !0),
        entry(32, !0),
    ];
    let _ = lsetxattr(at("zeros"), ACL, &acl.concat(), XattrFlags::empty());
    fs::set_permissions(at("empty"), Permissions::from_mode(0o6751)).expect("sets");
    fs::set_permissions(at("sub"), Permissions::from_mode(0o3770)).expect("sets");
}

#[test]
fn restic_checks_restores_and_prunes_a_backup() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/programs.sh");
    let found = Command::new(script).arg("restic").output().expect("programs.sh runs");
    assert!(found.status.success(), "{}", String::from_utf8_lossy(&found.stderr));
    let dir = tempfile::tempdir().expect("a directory");
    let (place, at) = (place(dir.path(), Some("secret")), |name: &str| dir.path().join(name));
    ["a", "b"].into_iter().for_each(|name| fill(&at(name)));
    let save = |name| {
        save_directories(&place, name, &[("a", &at("a")), ("b", &at("b"))]).expect("saves").0
    };
    for name in ["first", "second"] {
        (0..20).for_each(|n| {
            fs::write(at(&format!("a/{n}")), noise(n % 2 * name.len() as u64 * 100 + n, 30_000))
                .expect("writes")
        });
        save(name);
    }
    place.delete("first", &quiet()).expect("deletes");
    assert!(place.prune(&quiet()).expect("prunes").freed_bytes > 100_000);
    let summary = save("third");
    let restic = |words: &str| -> Output {
        let mut command = Command::new(String::from_utf8_lossy(&found.stdout).trim());
        command.current_dir(dir.path()).env("RESTIC_PASSWORD", "secret").arg("--no-cache");
        command.arg("--repo").arg(place.target.location(&summary.repository_dir()));
        command.args(words.split(' ')).output().expect("restic runs")
    };
    let succeeds = |words: &str| {
        let output = restic(words);
        assert!(output.status.success() && output.stderr.is_empty(), "{words}: {output:?}");
    };
    succeeds("check --read-data");
    succeeds(&format!("restore {} --sparse --target by-restic", summary.restic_snapshot));

    let repository =
        place.repository_of(&summary).expect("opens").expect("the passphrase is right");
    let lock = repository.locks(&place.owner).acquire(Scope::Shared).expect("locks");
    assert!(String::from_utf8_lossy(&restic("prune").stderr).contains("already locked"));
    drop(lock);
    place.delete("second", &quiet()).expect("deletes");
    succeeds("prune --max-unused 0 --repack-small");
    restore(&place, "third", dir.path(), false).expect("restores");
    for (source, copy) in [
        ("a", "volumes/a"),
        ("b", "volumes/b"),
        ("a", "by-restic/volumes/shop/a"),
        ("b", "by-restic/volumes/shop/b"),
    ] {
        assert_eq!(describe(&at(copy)), describe(&at(source)), "{copy}");
    }
    let blocks = |name| at(name).metadata().expect("exists").blocks();
    assert!(blocks("volumes/a/sparse") < 100 && blocks("by-restic/volumes/shop/a/sparse") < 10_000);
    assert!(blocks("volumes/a/zeros") >= blocks("a/zeros"));

    // restic holds its lock while it runs this command.
    let wait = "--stdin-from-command -- sh wait.sh";
    fs::write(at("wait.sh"), "echo locked >in; read -r line <out; echo data").expect("writes");
    ["in", "out"]
        .into_iter()
        .for_each(|name| mknodat(CWD, at(name), FileType::Fifo, Mode::RWXU, 0).expect("creates"));
    std::thread::scope(|scope| {
        scope.spawn(|| succeeds(&format!("backup {wait}")));
        fs::read(at("in")).expect("reads");
        let pruned = place.prune(&quiet());
        fs::write(at("out"), "\n").expect("writes");
        fails(pruned, "locked by process");
    });
    place.prune(&quiet()).expect("keeps restic's own snapshot");
    succeeds("check --read-data");
}
