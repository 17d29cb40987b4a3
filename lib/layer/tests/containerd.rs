//! Compares generated layers with containerd's result, file by file, as a container sees them.
//! It needs root, containerd and ctr. `SKIFF_LAYER_SEEDS=100..200` runs other seeds.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use std::{env, fs};

use rand::prelude::*;
use tar::EntryType::{self, Block, Char, Directory, Fifo, Link, Regular, Symlink};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const INSIDE: &str = "SKIFF_LAYER_TEST_INSIDE";
const LAYERS_PER_SEED: usize = 5;
/// CAP_DAC_OVERRIDE and CAP_FOWNER, whose bits are a newline.
const CAPABILITY: &[u8] = b"\x01\0\0\x02\n\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
/// Layers that are each tried on top of `BASE`, and whether skiff must unpack them itself.
const BASE: &str = "5 d|0 d/f|5 d/e|0 d/e/f|2 l d|0 f|0 .wh.none";
const CASES: [(&str, bool); 8] = [
    ("0 d/e/implicit|0 new/implicit|0 d/.wh.f", true),
    ("5 d|5 d/e|0 d/e/.wh.f|0 d/.wh..wh..opq|0 d/g", true),
    ("5 new|0 new/.wh.none|0 .wh.d|5 l|5 f", true),
    ("0 a|1 b a|3 c|4 e|6 g|0 d", true),
    ("0 l/below-a-link", false),
    ("1 across d/f", false),
    ("5 d|0 d/.wh..wh..opq|0 d/e/implicit", false),
    ("0 .wh.d|5 d", false),
];

#[test]
fn layers_match_as_root() -> Result {
    in_namespaces("layers_match_as_root", false)
}

#[test]
fn layers_match_in_a_user_namespace() -> Result {
    in_namespaces("layers_match_in_a_user_namespace", true)
}

/// Runs the test again in namespaces, with which containerd and all mounts end.
fn in_namespaces(test: &str, is_rootless: bool) -> Result {
    if env::var_os(INSIDE).is_some() {
        return compare_all(is_rootless);
    }
    let dir = tempfile::tempdir()?;
    let script = r#"echo; read _; exec unshare -mnp --mount-proc --kill-child "$@" >&2"#;
    let mut command = Command::new("unshare");
    command.args(is_rootless.then_some("--user")).args(["sh", "-c", script, "sh"]);
    command.arg(env::current_exe()?).args(["--exact", test, "--nocapture"]).env(INSIDE, "1");
    let mut child =
        command.current_dir(&dir).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    child.stdout.as_mut().ok_or("no pipe")?.read_exact(&mut [0])?;
    for map in ["uid_map", "gid_map"].iter().filter(|_| is_rootless) {
        fs::write(format!("/proc/{}/{map}", child.id()), "0 0 1\n1 100000 65536\n")?;
    }
    child.stdin.take().ok_or("no pipe")?.write_all(b"\n")?;
    assert!(child.wait()?.success());
    Ok(())
}

fn output(command: &str) -> Result<Output> {
    Ok(Command::new("sh").args(["-ec", command]).output()?)
}

fn run(command: &str) -> Result {
    let output = output(command)?;
    output.status.success().then_some(()).ok_or_else(|| format!("{command}: {output:?}").into())
}

fn compare_all(is_rootless: bool) -> Result {
    let config = r#"version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]"#;
    fs::write("config.toml", config)?;
    run(
        "mount -t tmpfs tmpfs /run; mkdir merged empty
         containerd -c config.toml --root $PWD/root --state $PWD/state -a $PWD/socket >log 2>&1 &",
    )?;
    for _ in (0..3000).take_while(|_| !Path::new("socket").exists()) {
        std::thread::sleep(Duration::from_millis(20));
    }
    let mut base = Image { is_rootless, ..Image::default() };
    assert!(base.add(described(BASE)?)?);
    for (description, is_supported) in CASES {
        assert_eq!(base.clone().add(described(description)?)?, is_supported, "{description}");
    }
    let seeds = env::var("SKIFF_LAYER_SEEDS").unwrap_or("0..8".into());
    let (first, end) = seeds.split_once("..").ok_or("expected FIRST..END")?;
    let (mut total, mut compared) = (0, 0);
    for seed in first.parse()?..end.parse()? {
        println!("seed {seed}");
        let (mut random, mut image) =
            (StdRng::seed_from_u64(seed), Image { is_rootless, ..Image::default() });
        for _ in 0..LAYERS_PER_SEED {
            compared += usize::from(image.add(generated(&mut random)?)?);
            total += 1;
        }
    }
    println!("skiff unpacked {compared} of {total} layers");
    assert!(compared * 2 > total);
    Ok(())
}

struct Layer {
    tar: tar::Builder<Vec<u8>>,
    entries: Vec<(EntryType, String)>,
}

impl Layer {
    fn new() -> Self {
        Self { tar: tar::Builder::new(Vec::new()), entries: Vec::new() }
    }

    /// `oddness` is the probability of metadata that a later layer may inherit.
    fn add(
        &mut self,
        random: &mut StdRng,
        oddness: f64,
        kind: EntryType,
        path: &str,
        link: &str,
    ) -> Result {
        let mut header =
            if random.random() { tar::Header::new_gnu() } else { tar::Header::new_ustar() };
        let is_odd =
            matches!(kind, Regular | Link) || kind == Directory && random.random_bool(oddness);
        header.set_entry_type(kind);
        let mode = random.random::<u32>() & if is_odd { 0o7777 } else { 0o5777 };
        header.set_mode(if random.random_bool(0.3) { 0o755 } else { mode });
        header.set_uid(random.random_range(0..2) * 1000);
        header.set_gid(random.random_range(0..2) * 50);
        header.set_mtime(random.random_range(0..1_500_000_000));
        header.set_device_major(random.random_range(1..300))?;
        header.set_device_minor(random.random_range(0..300))?;
        let mut records: Vec<(&str, &[u8])> = vec![
            ("mtime", b"12345.678"),
            ("uid", b"60000"),
            ("SCHILY.xattr.trusted.overlay.opaque", b"y"),
        ];
        if is_odd {
            records.push(("SCHILY.xattr.user.a", b"two\nlines"));
            records.push(("SCHILY.xattr.user.empty", b""));
            records.extend(
                (kind != Directory).then_some(("SCHILY.xattr.security.capability", CAPABILITY)),
            );
        }
        records.retain(|_| random.random_bool(0.25));
        self.tar.append_pax_extensions(records)?;
        let mut content =
            vec![0_u8; if kind == Regular { random.random_range(0..5) * 256 } else { 0 }];
        random.fill(&mut content[..]);
        header.set_size(content.len() as u64);
        match kind {
            Link | Symlink => self.tar.append_link(&mut header, path, link)?,
            _ => self.tar.append_data(&mut header, path, &*content)?,
        }
        self.entries.push((kind, path.to_owned()));
        Ok(())
    }

    fn fill(&mut self, random: &mut StdRng, dir: &str, implicit: f64) -> Result {
        for (index, name) in ["a", "b", "c", &"long".repeat(20)].into_iter().enumerate() {
            let path = format!("{dir}{name}");
            let files = self
                .entries
                .iter()
                .filter(|(kind, path)| *kind == Regular && !path.contains(".wh."));
            let file = files.choose(random).map(|(_, path)| path.clone());
            if !dir.is_empty() && random.random_bool(0.03) {
                self.add(random, 0.0, Regular, &format!("{dir}.wh..wh..opq"), "")?;
            }
            if dir.matches('/').count() < 3 && random.random_bool([0.7, 0.1, 0.1, 0.6][index]) {
                if !random.random_bool(implicit) {
                    self.add(random, 0.05, Directory, &path, "")?;
                }
                self.fill(random, &format!("{path}/"), implicit)?;
                if random.random_bool(0.1) {
                    self.add(random, 0.05, Directory, &path, "")?;
                }
                continue;
            }
            match (random.random_range(0..16), file) {
                (0..3, _) => self.add(random, 0.0, Regular, &path, "")?,
                (3..5, _) => self.add(random, 0.0, Regular, &format!("{dir}.wh.{name}"), "")?,
                (5, Some(file)) => self.add(random, 0.0, Link, &path, &file)?,
                (kind @ 6..10, _) => {
                    self.add(random, 0.0, [Symlink, Char, Block, Fifo][kind - 6], &path, "a")?
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn generated(random: &mut StdRng) -> Result<Layer> {
    let (mut layer, implicit) = (Layer::new(), [0.0, 0.2, 0.6][random.random_range(0..3)]);
    layer.add(random, 0.0, Directory, "./", "")?;
    layer.fill(random, "", implicit).map(|()| layer)
}

/// Entries of the form `TYPE PATH [LINK]`, separated by `|`.
fn described(description: &str) -> Result<Layer> {
    let (mut layer, mut random) = (Layer::new(), StdRng::seed_from_u64(description.len() as u64));
    for entry in description.split('|') {
        let (path, link) = entry[2..].split_once(' ').unwrap_or((&entry[2..], ""));
        layer.add(&mut random, 0.0, EntryType::new(entry.as_bytes()[0]), path, link)?;
    }
    Ok(layer)
}

#[derive(Clone, Default)]
struct Image {
    is_rootless: bool,
    digests: Vec<String>,
    /// The layers' directories, top first.
    ours: Vec<PathBuf>,
    theirs: Vec<PathBuf>,
    /// Directories without an entry of their own, whose time is unspecified.
    implicit: BTreeSet<PathBuf>,
    entries: Vec<Vec<(EntryType, String)>>,
}

impl Image {
    /// Returns true if skiff has unpacked the layer. Otherwise the image stays as it was.
    fn add(&mut self, Layer { tar, entries }: Layer) -> Result<bool> {
        let tar = tar.into_inner()?;
        let hex = data_encoding::HEXLOWER
            .encode(ring::digest::digest(&ring::digest::SHA256, &tar).as_ref());
        let dir = tempfile::tempdir_in(".")?.keep().join("fs");
        let layer = skiff_layer::unpack(
            &mut &*tar,
            &format!("sha256:{hex}"),
            &dir,
            self.is_rootless,
            &|_| Ok(()),
        );
        if layer.and_then(|layer| layer.stack_on(&self.ours, self.is_rootless)).is_err() {
            return Ok(false);
        }
        self.ours.insert(0, dir);
        self.implicit.extend(
            entries
                .iter()
                .flat_map(|(_, path)| Path::new(path).ancestors().skip(1).map(PathBuf::from)),
        );
        self.implicit.retain(|dir| {
            !entries.iter().any(|(kind, path)| *kind == Directory && Path::new(path) == dir)
        });
        self.entries.push(entries);
        fs::write(&hex, tar)?;
        self.digests.push(hex);
        self.import()?;
        let (ours, theirs) = (self.files(&self.ours)?, self.files(&self.theirs)?);
        for path in ours.keys().chain(theirs.keys()) {
            assert_eq!(ours.get(path), theirs.get(path), "{path:?} of {:?}", self.entries);
        }
        Ok(true)
    }

    fn import(&mut self) -> Result {
        let (layers, name) = (&self.digests, self.digests.last().ok_or("no layer")?);
        let diff_ids: Vec<_> = layers.iter().map(|hex| format!("sha256:{hex}")).collect();
        let architecture = env::consts::ARCH;
        fs::write(
            "config.json",
            format!(
                r#"{{"os": "linux", "architecture": "{architecture}", "rootfs": {{"type": "layers", "diff_ids": {diff_ids:?}}}}}"#
            ),
        )?;
        fs::write(
            "manifest.json",
            format!(
                r#"[{{"Config": "config.json", "RepoTags": ["test:{name}"], "Layers": {layers:?}}}]"#
            ),
        )?;
        run(&format!(
            "tar -cf image.tar *.json {}; ctr -a $PWD/socket images import image.tar",
            layers.join(" ")
        ))?;
        let snapshots = Path::new("root/io.containerd.snapshotter.v1.overlayfs/snapshots");
        let numbers = snapshots
            .read_dir()?
            .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok());
        self.theirs
            .insert(0, snapshots.join(format!("{}/fs", numbers.max().ok_or("no snapshot")?)));
        Ok(())
    }

    fn files(&self, layers: &[PathBuf]) -> Result<BTreeMap<PathBuf, String>> {
        let lower: String = layers.iter().map(|dir| format!("{}:", dir.display())).collect();
        let options = if self.is_rootless { ",userxattr" } else { "" };
        run(&format!("mount -t overlay -o lowerdir={lower}empty{options} overlay merged"))?;
        let (mut files, mut first_names) = (BTreeMap::new(), HashMap::new());
        let mut queue = BTreeSet::from([PathBuf::new()]);
        while let Some(name) = queue.pop_first() {
            let path = Path::new("merged").join(&name);
            // overlayfs lists a whiteout in a directory that only one layer has.
            let Ok(found) = path.symlink_metadata() else {
                files.insert(name, "listed, but absent".to_owned());
                continue;
            };
            let time = (!self.implicit.contains(&name)).then(|| found.modified());
            let links = (!found.is_dir())
                .then(|| (found.nlink(), first_names.entry(found.ino()).or_insert(name.clone())));
            let content = (found.is_file().then(|| fs::read(&path)), path.read_link().ok());
            let (mode, ids, attributes) =
                (found.mode(), (found.uid(), found.gid(), found.rdev()), attributes(&path)?);
            if found.is_dir() {
                queue.extend(path.read_dir()?.flatten().map(|entry| name.join(entry.file_name())));
            }
            files.insert(
                name,
                format!("{mode:o} {ids:?} {time:?} {links:?} {attributes:?} {content:?}"),
            );
        }
        run("umount merged").map(|()| files)
    }
}

fn attributes(path: &Path) -> Result<BTreeMap<String, Vec<u8>>> {
    let (mut names, mut value, mut all) = ([0_u8; 1024], [0; 1024], BTreeMap::new());
    let length = rustix::fs::llistxattr(path, &mut names)?;
    for name in str::from_utf8(&names[..length])?.split_terminator('\0') {
        let length = rustix::fs::lgetxattr(path, name, &mut value)?;
        all.insert(name.to_owned(), value[..length].to_vec());
    }
    Ok(all)
}
