use std::os::unix::fs::{MetadataExt, PermissionsExt};

use serde_json::{Value, json};
use skiff_proto::storage::{LOCAL, LOCAL_NODE};
use skiff_volume::directory::make_dir;

use super::claims::Claimed;
use super::*;
use crate::volume::tokens::TokenRequest;

fn pod(volumes: Value) -> Pod {
    serde_json::from_value(json!({
        "metadata": {"name": "p", "namespace": "ns", "labels": {"app": "x"}},
        "spec": {"securityContext": {"fsGroup": 1234}, "volumes": volumes, "containers": [{"name": "c"}]}
    }))
    .expect("a pod")
}

fn lookups() -> Lookups {
    let map = json!({"data": {"a.conf": "one", "b": "two"}, "binaryData": {"bin": "AAE="}});
    let secret = json!({"data": {"key": "c2VjcmV0"}});
    Lookups {
        config_maps: BTreeMap::from([("m".into(), serde_json::from_value(map).expect("a map"))]),
        secrets: BTreeMap::from([("s".into(), serde_json::from_value(secret).expect("a secret"))]),
        ..Lookups::default()
    }
}

fn set_up_in(
    root: &Path,
    pod: &Pod,
    lookups: &Lookups,
) -> Result<BTreeMap<String, PathBuf>, VolumeError> {
    let mut config = Config::new("n1", [10, 0, 0, 1].into());
    config.volumes_dir = root.join("volumes");
    config.root_dir = root.join("kubelet");
    let sources = Sources { pod, lookups, facts: &Facts::default(), config: &config };
    let mounted = set_up(&root.join("pod"), &sources)?;
    Ok(mounted.into_iter().map(|(name, mounted)| (name, mounted.path)).collect())
}

#[test]
fn a_damaged_csi_record_does_not_block_teardown() {
    let root = tempfile::tempdir().expect("a directory");
    let staged = csi::volumes_dir(root.path()).join("driver/digest");
    fs::create_dir_all(staged.join("pods")).expect("creates");
    for user in ["a~v", "b~v"] {
        fs::write(staged.join("pods").join(user), "").expect("writes");
    }
    for (uid, record, stays_staged) in [("a", "", true), ("b", "\0\0", false)] {
        let pod_dir = root.path().join("pods").join(uid);
        let dir = csi::volume_dir(&pod_dir, "v", "pv");
        fs::create_dir_all(csi::target(&dir)).expect("creates");
        fs::write(dir.join("vol_data.json"), record).expect("writes");
        tear_down(&pod_dir).expect("tears down");
        assert_eq!((dir.exists(), staged.exists()), (false, stays_staged));
    }
}

#[test]
fn a_read_only_volume_has_mount_points_for_the_volumes_below_it() {
    let root = tempfile::tempdir().expect("a directory");
    let inner =
        ["/etc/app/sub/dir", "etc/app/late/", "/etc/app/b", "/etc/app/../out", "/etc/apple"];
    let mut mounts = inner.map(|path| json!({"name": "inner", "mountPath": path})).to_vec();
    mounts.push(json!({"name": "outer", "mountPath": "/etc/app/"}));
    let spec = json!({
        "volumes": [{"name": "outer", "configMap": {"name": "m"}}, {"name": "inner", "emptyDir": {}}],
        "initContainers": [{"volumeMounts": mounts}],
        "containers": [{"volumeMounts": [{"name": "inner", "mountPath": "/etc/app/unrelated"}]}]});
    let pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
    let mut lookups = lookups();
    for new_key in ["first", "late"] {
        lookups.config_maps.get_mut("m").expect("exists").data.insert(new_key.into(), "x".into());
        let outer = &set_up_in(root.path(), &pod, &lookups).expect("sets up")["outer"];
        assert!(outer.join("sub/dir").is_dir() && outer.join("late").is_dir());
        assert!(outer.join("b").is_file());
        for absent in ["../out", "out", "le", "unrelated"] {
            assert!(!outer.join(absent).exists(), "{absent}");
        }
    }
}

mod as_root {
    use super::*;

    #[test]
    fn real_volumes_come_and_go() {
        let dir = tempfile::tempdir().expect("a folder");
        let pod_dir = dir.path().join("pod");
        let pod = pod(json!([
            {"name": "disk", "emptyDir": {}},
            {"name": "mem", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
            {"name": "cfg", "configMap": {"name": "m", "items": [{"key": "a.conf", "path": "etc/a.conf", "mode": 256}]}},
            {"name": "sec", "secret": {"secretName": "s", "defaultMode": 256}},
            {"name": "down", "downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}},
            {"name": "all", "projected": {"sources": [
                {"configMap": {"name": "m"}}, {"secret": {"name": "s"}},
                {"downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}}]}}
        ]));
        let paths = set_up_in(dir.path(), &pod, &lookups()).expect("sets up: needs root");
        let read = |volume: &str, file: &str| {
            fs::read_to_string(paths[volume].join(file)).unwrap_or_else(|why| why.to_string())
        };
        assert_eq!(read("cfg", "etc/a.conf"), "one");
        assert!(!paths["cfg"].join("b").exists());
        assert_eq!(read("sec", "key"), "secret");
        let file = fs::metadata(paths["sec"].join("key")).expect("there");
        assert_eq!((file.permissions().mode() & 0o777, file.gid()), (0o440, 1234));
        assert_eq!(read("down", "labels"), "app=\"x\"");
        assert_eq!(
            (read("all", "name"), read("all", "b"), read("all", "key")),
            ("p".into(), "two".into(), "secret".into())
        );
        for (volume, mode) in [("disk", 0o2777), ("mem", 0o3777), ("cfg", 0o2755), ("sec", 0o2755)]
        {
            let folder = fs::metadata(&paths[volume]).expect("there");
            assert_eq!((folder.gid(), folder.mode() & 0o7777), (1234, mode), "{volume}");
        }
        let nested = fs::metadata(paths["cfg"].join("etc")).expect("there");
        assert_eq!((nested.gid(), nested.mode() & 0o7777), (1234, 0o2755));
        assert!(mounts::is_mounted(&paths["mem"]) && mounts::is_mounted(&paths["sec"]));
        assert!(!mounts::is_mounted(&paths["disk"]));

        // As after a restart of the kubelet: what containers have mounted is the very same.
        let inode = |volume: &str| {
            let folder = fs::metadata(&paths[volume]).expect("there");
            (folder.dev(), folder.ino())
        };
        let before: Vec<_> = paths.keys().map(|volume| inode(volume)).collect();
        fs::write(paths["disk"].join("kept"), "x").expect("writes");
        fs::write(paths["mem"].join("kept"), "x").expect("writes");
        assert_eq!(set_up_in(dir.path(), &pod, &lookups()).expect("again"), paths);
        assert_eq!(paths.keys().map(|volume| inode(volume)).collect::<Vec<_>>(), before);
        assert!(paths["disk"].join("kept").exists() && paths["mem"].join("kept").exists());

        tear_down(&pod_dir).expect("tears down");
        assert_eq!(fs::read_dir(&pod_dir).expect("lists").count(), 0);
        tear_down(&pod_dir).expect("nothing is fine");
    }

    #[test]
    fn a_token_is_private_if_the_containers_can_still_read_it() {
        let mut lookups = lookups();
        lookups.tokens.insert(TokenRequest { audience: String::new(), seconds: 3600 }, "t".into());
        let sources =
            json!([{"serviceAccountToken": {"path": "token"}}, {"secret": {"name": "s"}}]);
        let (unset, user) = (json!({}), |uid: u32| json!({"runAsUser": uid}));
        for (of_pod, of_init, of_main, expected) in [
            (&unset, &unset, &unset, (0, 0, 0o644)),
            (&user(1000), &unset, &unset, (1000, 0, 0o600)),
            (&user(1000), &user(7), &user(7), (7, 0, 0o600)),
            (&user(1000), &user(7), &unset, (0, 0, 0o644)),
            (&unset, &unset, &user(7), (0, 0, 0o644)),
            (&json!({"fsGroup": 50}), &unset, &unset, (0, 50, 0o640)),
            (&json!({"fsGroup": 50, "runAsUser": 7}), &unset, &unset, (7, 50, 0o640)),
        ] {
            let spec = json!({
                "securityContext": of_pod,
                "initContainers": [{"name": "i", "securityContext": of_init}],
                "containers": [{"name": "c", "securityContext": of_main}],
                "volumes": [{"name": "v", "projected": {"sources": sources}}],
            });
            let pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
            let dir = tempfile::tempdir().expect("a directory");
            let paths = set_up_in(dir.path(), &pod, &lookups).expect("sets up: needs root");
            let [token, secret] = ["token", "key"].map(|name| {
                let file = fs::metadata(paths["v"].join(name)).expect("there");
                (file.uid(), file.gid(), file.mode() & 0o7777)
            });
            tear_down(&dir.path().join("pod")).expect("tears down");
            assert_eq!((token, secret), (expected, (0, expected.1, 0o644)), "{spec}");
        }
    }

    #[test]
    fn what_a_claim_has_outlives_the_pod() {
        let dir = tempfile::tempdir().expect("a folder");
        let disk = dir.path().join("disk");
        fs::create_dir(&disk).expect("creates");
        fs::write(disk.join("data"), "x").expect("writes");
        let persistent = |spec: Value| Claimed {
            volume: serde_json::from_value(
                json!({"metadata": {"name": "v", "labels": {LOCAL_NODE: "n1"}}, "spec": spec}),
            )
            .expect("a volume"),
            read_only: false,
        };
        let claim =
            |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let pod = pod(json!([claim("made"), claim("prepared"), claim("of-the-host")]));
        let mut lookups = lookups();
        let host_dir = tempfile::tempdir().expect("a directory");
        let volumes = [
            (
                "made",
                json!({"csi": {"driver": LOCAL, "volumeHandle": "pvc-1",
                                    "volumeAttributes": {"mode": "0751", "owner": "42:43"}}}),
            ),
            ("prepared", json!({"local": {"path": disk}})),
            ("of-the-host", json!({"hostPath": {"path": host_dir.path()}})),
        ];
        lookups.claims =
            volumes.into_iter().map(|(name, spec)| (name.to_owned(), persistent(spec))).collect();
        let paths = set_up_in(dir.path(), &pod, &lookups).expect("sets up: needs root");
        let expected = [
            ("made".to_owned(), dir.path().join("volumes/pvc-1")),
            ("of-the-host".to_owned(), host_dir.path().to_owned()),
            ("prepared".to_owned(), disk.clone()),
        ];
        assert_eq!(paths, BTreeMap::from(expected));
        let given = fs::metadata(disk.join("data")).expect("there");
        assert_eq!((given.gid(), given.mode() & 0o777), (1234, 0o664));
        assert_eq!(set_up_in(dir.path(), &pod, &lookups).expect("again"), paths);
        let made = fs::metadata(&paths["made"]).expect("there");
        assert_eq!((made.uid(), made.mode() & 0o751), (42, 0o751));

        fs::write(paths["made"].join("data"), "y").expect("writes");
        let at = |path: &str| dir.path().join("pod/volumes").join(path);
        // Only the first claim of a PersistentVolume gets its name.
        let exposed = ["skiff.dev~local/v/mount/data", "kubernetes.io~local-volume/prepared/data"];
        let exposed = exposed.map(|path| at(path).exists());
        tear_down(&dir.path().join("pod")).expect("tears down");
        assert_eq!(exposed, [true; 2]);

        // A pod of an earlier release.
        fs::create_dir_all(at("skiff.dev~local")).expect("creates");
        std::os::unix::fs::symlink(&paths["made"], at("skiff.dev~local/made")).expect("links");
        assert_eq!(set_up_in(dir.path(), &pod, &lookups).expect("adopts"), paths);
        assert!(!at("skiff.dev~local/v").exists() && !paths["made"].join("mount").exists());
        tear_down(&dir.path().join("pod")).expect("tears down");
        assert!(disk.join("data").exists() && paths["made"].join("data").exists());

        fs::remove_dir_all(&paths["made"]).expect("by hand");
        let lost = set_up_in(dir.path(), &pod, &lookups).expect_err("it is gone").to_string();
        tear_down(&dir.path().join("pod")).expect("tears down");
        assert!(lost.contains("pvc-1 is missing on this node: mount its disk"), "{lost}");
    }

    /// The names of claims may have dots, and any ending.
    #[test]
    fn a_new_folder_takes_nobodys_place() {
        let dir = tempfile::tempdir().expect("a folder");
        let (new, old) = (dir.path().join("db.new"), dir.path().join("db.old"));
        make_dir(&new, 0o750, None).expect("makes");
        fs::write(new.join("data"), "x").expect("writes");
        make_dir(&old, 0o2770, Some(1234)).expect("makes: needs root");
        assert!(new.join("data").exists() && !old.join("data").exists());
        let made = fs::metadata(&old).expect("there");
        assert_eq!((made.mode() & 0o7777, made.gid()), (0o2770, 1234));
        // As by somebody who was killed.
        fs::set_permissions(&old, fs::Permissions::from_mode(0o0)).expect("sets the mode");
        make_dir(&old, 0o2770, Some(1234)).expect("goes on");
        assert_eq!(fs::metadata(&old).expect("there").mode() & 0o7777, 0o2770);
        fs::write(dir.path().join("file"), "").expect("writes");
        assert!(make_dir(&dir.path().join("file"), 0o750, None).is_err());
    }

    #[test]
    fn what_is_missing_is_named() {
        let dir = tempfile::tempdir().expect("a folder");
        let fails = |volume: Value| {
            let failed = set_up_in(dir.path(), &pod(json!([volume])), &lookups());
            failed.expect_err("fails").to_string()
        };
        assert_eq!(
            fails(json!({"name": "v", "configMap": {"name": "no"}})),
            "MountVolume.SetUp failed for volume \"v\" : configmap \"no\" not found"
        );
        assert_eq!(
            fails(
                json!({"name": "v", "secret": {"secretName": "s", "items": [{"key": "no", "path": "x"}]}})
            ),
            "MountVolume.SetUp failed for volume \"v\" : references non-existent secret key: no"
        );
        assert!(
            fails(
                json!({"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}})
            )
            .ends_with("failed to fetch token: the service account has none")
        );
        assert!(
            fails(json!({"name": "v", "emptyDir": {"medium": "HugePages"}}))
                .ends_with("emptyDir medium HugePages is not supported by this node")
        );
        assert!(fails(json!({"name": "v", "fc": {}})).contains("no volume plugin matched"));
        let escape = json!([{"key": "b", "path": "../x"}]);
        assert!(
            fails(json!({"name": "v", "configMap": {"name": "m", "items": escape}}))
                .ends_with("invalid path \"../x\": must be relative and must not contain ..")
        );
        let optional = pod(json!([{"name": "v", "configMap": {"name": "no", "optional": true}}]));
        assert!(set_up_in(dir.path(), &optional, &lookups()).is_ok());
    }

    #[test]
    fn an_item_may_begin_with_a_dot() {
        let dir = tempfile::tempdir().expect("a folder");
        let items = json!([{"key": "b", "path": "./name"}]);
        let pod = pod(json!([{"name": "v", "configMap": {"name": "m", "items": items}}]));
        let paths = set_up_in(dir.path(), &pod, &lookups()).expect("sets up");
        assert_eq!(fs::read_to_string(paths["v"].join("name")).expect("reads"), "two");
    }

    #[test]
    fn a_small_pod_does_not_ask_for_endless_files() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut lookups = lookups();
        lookups
            .config_maps
            .get_mut("m")
            .expect("there")
            .data
            .insert("b".into(), "x".repeat(1 << 20));
        let item = |n: usize| json!({"key": "b", "path": format!("f{n}")});
        let map = |items: Vec<Value>| json!({"name": "m", "items": items});
        let of = |name: &str, count| json!({"name": name, "configMap": map((0..count).map(item).collect())});
        let sources: Vec<_> = (0..100).map(|n| json!({"configMap": map(vec![item(n)])})).collect();
        for volumes in [
            json!([of("v", 100)]),
            json!([{"name": "v", "projected": {"sources": sources}}]),
            json!([of("fits", 5), of("v", 60)]),
        ] {
            let why = set_up_in(dir.path(), &pod(volumes), &lookups).expect_err("too much");
            assert!(
                why.volume == "v" && why.to_string().contains("limited to 64 MiB in total"),
                "{why}"
            );
        }
    }
}
