use serde_json::json;

use super::*;

const MIB: usize = 1 << 20;

struct Node {
    trash: Trash,
    config: Arc<Config>,
    _dir: tempfile::TempDir,
}

impl Node {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let config = Config::new("n", dir.path());
        fs::create_dir(&config.volumes_dir).expect("a directory");
        let config = Arc::new(config);
        Self { trash: Trash::new(config.clone()), config, _dir: dir }
    }

    fn dir(&self) -> PathBuf {
        self.config.volumes_dir.join(TRASH_DIR)
    }

    fn restart(&mut self) {
        self.trash = Trash::new(self.config.clone());
    }

    /// Creates the directory of a volume, with one file.
    fn fill(&self, claim: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let dir = self.config.volumes_dir.join(claim);
        fs::create_dir_all(&dir)
            .and_then(|()| fs::write(dir.join("file"), content))
            .expect("a file");
        dir
    }

    fn delete(&self, claim: &str, content: impl AsRef<[u8]>) -> String {
        self.trash
            .put(&volume(claim, None), &self.fill(claim, content))
            .expect("moves")
            .expect("an entry")
    }

    fn undelete(&self, id: &str, claim: &str) -> Result<Option<String>, TrashError> {
        self.trash
            .take(id, (&volume(claim, None), &self.config.volumes_dir.join(claim)), |work| work())
    }

    fn read(&self, claim: &str) -> String {
        fs::read_to_string(self.config.volumes_dir.join(claim).join("file")).expect("a file")
    }

    fn claims(&self) -> Vec<String> {
        let entries = self.trash.list().expect("lists");
        entries
            .iter()
            .map(|entry| entry.claim().map(|claim| claim.name).unwrap_or_default())
            .collect()
    }
}

fn volume(claim: &str, retention: Option<&str>) -> PersistentVolume {
    let attributes = retention.map_or(json!({}), |time| json!({TRASH_RETENTION: time}));
    // A claim is in the namespace `shop`, unless its name has the form `NAMESPACE.NAME`.
    let namespace = claim.split_once('.').map_or("shop", |(namespace, _)| namespace);
    let spec = json!({"claimRef": {"namespace": namespace, "name": claim}, "csi": {"volumeAttributes": attributes}});
    serde_json::from_value(json!({"metadata": {"name": claim}, "spec": spec})).expect("a volume")
}

#[test]
fn the_size_is_known_before_the_first_node_status_after_a_restart() {
    let mut node = Node::new();
    node.delete("db", vec![1; MIB]);
    node.restart();
    node.trash.relieve_disk();
    assert!(node.trash.bytes(&node.config.volumes_dir) >= MIB as u64);
}

#[test]
fn an_undelete_keeps_the_files_that_it_replaces() {
    let mut node = Node::new();
    let id = node.delete("db", "rows");
    node.restart();
    node.fill("db", "new");
    let replaced = node.undelete(&id, "db").expect("moves").expect("an entry");
    assert_eq!(node.read("db"), "rows");
    assert!(matches!(&node.trash.list().expect("lists")[..], [entry] if entry.replaced));
    assert_eq!(node.undelete(&replaced, "other").expect("moves"), None);
    assert_eq!(node.read("other"), "new");
    assert!(matches!(node.undelete("../db", "db"), Err(TrashError::NoEntry(_))));
    assert_eq!(fs::read_dir(node.dir()).expect("lists").count(), 0);
}

#[test]
fn an_empty_trash_has_no_timer_and_no_directory() {
    let node = Node::new();
    let empty = node.config.volumes_dir.join("empty");
    fs::create_dir(&empty).expect("a directory");
    assert_eq!(node.trash.put(&volume("empty", None), &empty).expect("removes"), None);
    assert_eq!(
        node.trash.put(&volume("off", Some("0")), &node.fill("off", "x")).expect("removes"),
        None
    );
    assert_eq!(node.trash.collect(), None);
    assert_eq!(fs::read_dir(&node.config.volumes_dir).expect("lists").count(), 0);
}

#[test]
fn a_crash_or_a_damaged_record_erases_only_what_was_being_erased() {
    let mut node = Node::new();
    let [damaged, erased, unmoved] =
        ["a", "b", "c"].map(|claim| node.dir().join(node.delete(claim, claim)));
    fs::write(damaged.join(ENTRY_FILE), "").expect("truncates");
    fs::rename(&erased, erased.with_extension(INCOMPLETE)).expect("renames");
    fs::rename(unmoved.join(DATA_DIR), node.config.volumes_dir.join("c")).expect("renames");
    fs::create_dir(node.dir().join("administrator")).expect("a directory");
    node.restart();
    let entries = node.trash.list().expect("lists");
    node.trash.erase_discarded(&node.trash.lock_erasing()).expect("erases");
    assert_eq!(
        (node.claims(), fs::read_dir(node.dir()).expect("lists").count()),
        (vec![String::new()], 2)
    );
    node.undelete(&entries[0].id, "a").expect("moves");
    assert_eq!([node.read("a"), node.read("c")], ["a", "c"]);
}

#[test]
fn a_long_erasure_delays_no_deletion_and_no_undelete() {
    let node = Node::new();
    let _erasing = node.trash.lock_erasing();
    node.undelete(&node.delete("db", "rows"), "db").expect("moves");
    assert_eq!((node.read("db"), node.claims()), ("rows".into(), vec![]));
}

#[test]
fn a_transfer_that_is_cut_off_leaves_nothing() {
    let (from, to, mut archive) = (Node::new(), Node::new(), Vec::new());
    let id = from.delete("db", "rows");
    skiff_archive::pack(&from.trash.data(&id).expect("exists"), &mut archive).expect("packs");
    let entry = || from.trash.list().expect("lists").remove(0);
    to.trash
        .receive(&to.config.volumes_dir, entry(), &mut &archive[..archive.len() - 1])
        .expect_err("is truncated");
    assert_eq!(fs::read_dir(to.dir()).expect("lists").count(), 0);
    let copy =
        to.trash.receive(&to.config.volumes_dir, entry(), &mut &archive[..]).expect("receives");
    to.undelete(&copy, "db").expect("moves");
    assert_eq!(to.read("db"), "rows");
}

mod as_root {
    use super::*;

    /// Runs `test` on a node whose volumes have a disk of 20 MiB and 100 inodes.
    fn on_small_disk(test: fn(&mut Node)) {
        use nix::mount::{MsFlags, mount};
        struct Mounted(Node);
        impl Drop for Mounted {
            fn drop(&mut self) {
                let _ = mounts::unmount_below(&self.0.config.volumes_dir);
            }
        }
        let (mut node, tmpfs) = (Mounted(Node::new()), Some("tmpfs"));
        let options = Some("size=20m,nr_inodes=100");
        mount(tmpfs, &node.0.config.volumes_dir, tmpfs, MsFlags::empty(), options)
            .expect("this test needs root");
        test(&mut node.0);
    }

    fn use_all_inodes(node: &Node) {
        let create = |number: u32| fs::write(node.config.volumes_dir.join(number.to_string()), "");
        (0..).try_for_each(create).expect_err("the disk is full");
    }

    #[test]
    fn an_entry_expires_by_its_record_but_not_by_a_step_of_the_clock() {
        on_small_disk(|node| {
            let record = node.dir().join(node.delete("old", "x")).join(ENTRY_FILE);
            let mut entry = node.trash.list().expect("lists").remove(0);
            entry.expires = Timestamp::from_unix(1).expect("a time");
            fs::write(record, json!(entry).to_string()).expect("writes");
            node.delete("new", "x");
            assert_eq!(node.claims(), ["old", "new"]);
            node.trash.collect();
            assert_eq!(node.claims(), ["old", "new"]);
            node.restart();
            assert!(node.trash.collect().is_some());
            assert_eq!(node.claims(), ["new"]);
        });
    }

    #[test]
    fn the_oldest_entries_give_way_first() {
        on_small_disk(|node| {
            for claim in ["a", "b", "c"] {
                node.delete(claim, vec![1; 5 * MIB]);
            }
            node.trash.collect();
            assert_eq!(
                (node.claims().len(), node.trash.bytes(&node.config.volumes_dir) >> 20),
                (3, 15)
            );
            node.fill("growing", vec![1; 4 * MIB]);
            node.trash.collect();
            assert_eq!(node.claims(), ["b", "c"]);
            let kept = node.trash.list().expect("lists").remove(0).id;
            let reserve = |bytes| node.trash.reserve_except(&node.config.volumes_dir, bytes, &kept);
            reserve(10 << 20).expect_err("the other entry is too small");
            let large = TrashEntry { bytes: 15 << 20, ..TrashEntry::default() };
            let received = node.trash.receive(&node.config.volumes_dir, large, &mut io::empty());
            assert!(matches!(received, Err(TrashError::NoSpace(..))), "{received:?}");
            assert_eq!(node.claims(), ["b", "c"], "erasing them would not have helped");
            reserve(8 << 20).expect("makes room");
            assert_eq!(node.claims(), ["b"]);
        });
    }

    #[test]
    fn the_namespace_with_the_most_bytes_gives_way_first() {
        on_small_disk(|node| {
            node.delete("blog.posts", vec![1; 4 * MIB]);
            for claim in ["a", "b", "c"] {
                node.delete(claim, vec![1; 3 * MIB]);
            }
            node.fill("growing", vec![1; 6 * MIB]);
            node.trash.collect();
            assert_eq!(node.claims(), ["blog.posts", "b", "c"]);
            node.trash.reserve(&node.config.volumes_dir, 4 << 20).expect("makes room");
            assert_eq!(node.claims(), ["blog.posts", "c"]);
        });
    }

    #[test]
    fn the_namespace_with_the_most_inodes_gives_way_when_those_run_out() {
        on_small_disk(|node| {
            node.delete("blog.posts", vec![1; 5 * MIB]);
            let dir = node.fill("tiny", "");
            (0..50).for_each(|n| fs::write(dir.join(n.to_string()), "").expect("writes"));
            node.trash.put(&volume("tiny", None), &dir).expect("moves");
            node.restart();
            use_all_inodes(node);
            node.trash.collect();
            assert_eq!(node.claims(), ["blog.posts"]);
        });
    }

    #[test]
    fn a_full_disk_keeps_a_trash_that_is_too_small_to_help() {
        on_small_disk(|node| {
            node.delete("blog.posts", "text");
            node.delete("shop.images", vec![1; MIB]);
            let live = node.fill("live", "");
            fs::write(live.join("large"), vec![1; 20 * MIB]).expect_err("the disk is full");
            node.trash.collect();
            assert_eq!(node.claims(), ["blog.posts"]);
        });
    }

    #[test]
    fn a_large_volume_does_not_displace_a_smaller_namespace_from_a_full_disk() {
        on_small_disk(|node| {
            node.delete("blog.posts", "text");
            let dir = node.fill("large", "");
            (0..).try_for_each(|n: u32| fs::write(dir.join(n.to_string()), "")).expect_err("fills");
            assert_eq!(node.trash.put(&volume("large", None), &dir).expect("erases"), None);
            assert_eq!(node.claims(), ["blog.posts"]);
        });
    }

    #[test]
    fn only_bytes_that_are_written_take_the_space_of_the_trash() {
        on_small_disk(|node| {
            let volumes = &node.config.volumes_dir;
            node.delete("blog.posts", vec![1; 5 * MIB]);
            assert_eq!(reclaimable::bytes(volumes) >> 20, 5);
            node.trash.check_fits(volumes, 17 << 20).expect("the trash counts as free");
            node.trash.check_fits(volumes, 19 << 20).expect_err("the reserve does not");
            let clone = |from: &Path, to: &str| {
                let make_room = |bytes| node.trash.make_room(volumes, bytes);
                skiff_archive::clone_tree_with(from, &volumes.join(to), &make_room)
                    .expect("copies");
            };
            let source = node.fill("source", "");
            let file = fs::File::create(source.join("file")).expect("creates");
            nix::fcntl::posix_fallocate(&file, 0, 8 << 20).expect("allocates");
            clone(&source, "preallocated");
            assert_eq!(node.claims(), ["blog.posts"]);
            clone(&node.fill("source", vec![1; 8 * MIB]), "written");
            assert_eq!(node.claims(), [""; 0]);
        });
    }

    #[test]
    fn each_node_path_has_a_trash_and_only_its_disk_gives_way() {
        use nix::mount::{MntFlags, MsFlags, mount, umount2};
        struct Disk(tempfile::TempDir);
        impl Drop for Disk {
            fn drop(&mut self) {
                let _ = umount2(self.0.path(), MntFlags::MNT_DETACH);
            }
        }
        on_small_disk(|node| {
            let (disk, tmpfs) = (Disk(tempfile::tempdir().expect("a directory")), Some("tmpfs"));
            mount(tmpfs, disk.0.path(), tmpfs, MsFlags::empty(), Some("size=20m")).expect("mounts");
            let [one, two] = ["one", "two"].map(|name| {
                let path = disk.0.path().join(name).display().to_string();
                fs::create_dir(&path).expect("a directory");
                node_path::prepare(&node.config, &path).expect("is usable");
                node_path::volumes_dir(&path)
            });
            let delete = |dir: &Path, claim: &str| {
                let dir = node.fill(&dir.join(claim).display().to_string(), vec![1; 5 * MIB]);
                node.trash.put(&volume(claim, None), &dir).expect("moves").expect("an entry")
            };
            node.delete("oldest", vec![1; 5 * MIB]);
            let [_, b, c] =
                [(&two, "a"), (&one, "b"), (&two, "c")].map(|(d, name)| delete(d, name));
            assert_eq!([&one, &two].map(|dir| node.trash.bytes(dir) >> 20), [15, 15]);
            fs::write(one.join("growing"), vec![1; 4 * MIB]).expect("writes");
            node.trash.collect();
            assert_eq!(node.claims(), ["oldest", "b", "c"]);

            // To another directory on the same disk, which has no space for a copy, and to another disk.
            node.restart();
            node.undelete(&b, &two.join("b").display().to_string()).expect("renames");
            node.undelete(&c, "c").expect("copies");
            assert_eq!((node.read("c").len(), node.claims()), (5 * MIB, vec!["oldest".into()]));
            assert!(two.join("b/file").exists());

            node.trash.put(&volume("b", None), &two.join("b")).expect("moves");
            drop(disk);
            let (entries, errors) = node.trash.list_readable();
            assert_eq!((entries.len(), errors.len()), (1, 2));
            node.trash.purge(&entries[0].id).expect("purges");
            assert!(matches!(node.trash.list(), Err(TrashError::NotMounted(_))));
        });
    }

    #[test]
    fn a_full_disk_fails_an_undelete_but_not_a_deletion() {
        on_small_disk(|node| {
            let id = node.delete("db", "rows");
            let [_, large] = ["db", "large"].map(|claim| node.fill(claim, "new"));
            use_all_inodes(node);
            let error = node.undelete(&id, "db").expect_err("the disk is full");
            assert!(error.is_disk_full(), "{error}");
            assert_eq!((node.read("db"), node.claims()), ("new".into(), vec!["db".into()]));
            node.trash.put(&volume("large", None), &large).expect("the oldest entry makes room");
            assert_eq!(node.claims(), ["large"]);
        });
    }

    #[test]
    fn mounts_are_neither_moved_nor_missed() {
        on_small_disk(|node| {
            let inner = node.fill("db", "rows").join("inner");
            fs::create_dir(&inner)
                .and_then(|()| mounts::tmpfs(&inner, None, 0o700, None))
                .expect("mounts");
            let error =
                node.trash.put(&volume("db", None), file::parent(&inner)).expect_err("has a mount");
            assert!(
                error.to_string().ends_with("inner is mounted there: unmount it first"),
                "{error}"
            );
            mounts::unmount_below(&node.config.volumes_dir).expect("unmounts");
            assert!(matches!(node.trash.list(), Err(TrashError::NotMounted(_))));
        });
    }
}
