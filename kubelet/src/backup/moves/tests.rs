//! Two nodes with real directories, and a move between them that ends after each of its steps.

use std::path::Path;

use skiff_client::testing::FakeApi;
use skiff_proto::storage::{FOLDER_MADE, LOCAL, PROVISIONED_BY};

use super::*;

fn start(api: &Arc<FakeApi>, root: &Path, node: &str) -> Arc<Moves> {
    let mut config = Config::new(node, [10, 0, 0, 1].into());
    config.root_dir = root.join(node).join("kubelet");
    config.volumes_dir = root.join(node).join("volumes");
    fs::create_dir_all(&config.root_dir)
        .and(fs::create_dir_all(&config.volumes_dir))
        .expect("creates");
    config.eviction.hard = Default::default();
    let config = Arc::new(config);
    let trash = Arc::new(Trash::new(config.clone()));
    Moves::restore(api.clone(), config, Arc::default(), trash, CancellationToken::new())
}

fn pod(name: &str, is_controlled: bool) -> Value {
    let owner =
        json!({"kind": "ReplicaSet", "name": "db", "uid": "o", "controller": is_controlled});
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
    json!({"metadata": {"namespace": "shop", "name": name, "ownerReferences": [owner]},
           "spec": {"nodeName": "source", "volumes": [volume]}})
}

fn content(moves: &Moves) -> Option<String> {
    fs::read_to_string(moves.config.volumes_dir.join("v/file")).ok()
}

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
enum LastStep {
    Held,
    PartlyCopied,
    Copied,
    Committed,
}

async fn interrupt(last: LastStep, restarts: bool) {
    let (api, root) = (FakeApi::new(), tempfile::tempdir().expect("a directory"));
    let annotations = json!({PROVISIONED_BY: LOCAL, FOLDER_MADE: "yes"});
    let spec = json!({"csi": {"driver": LOCAL, "volumeHandle": "v"},
                      "claimRef": {"namespace": "shop", "name": "data"},
                      "persistentVolumeReclaimPolicy": "Retain"});
    let meta = json!({"name": "v", "labels": {LOCAL_NODE: "source"}, "annotations": annotations});
    api.put(&PERSISTENT_VOLUMES, json!({"metadata": meta, "spec": spec}));
    api.put(&PODS, pod("controlled", true));
    api.put(&PODS, pod("bare", false));
    let mut nodes = ["source", "target"].map(|node| start(&api, root.path(), node));
    let dir = nodes[0].config.volumes_dir.join("v");
    fs::create_dir(&dir).and_then(|()| fs::write(dir.join("file"), "data")).expect("writes");

    let (held, _) = nodes[0].begin_as_source("v", "m").await.expect("holds");
    assert!(matches!(nodes[0].begin_as_source("v", "other").await, Err(MoveError::Busy)));
    if last >= LastStep::PartlyCopied {
        let mut archive = Vec::new();
        skiff_archive::pack(&dir, &mut archive).expect("packs");
        archive.truncate(archive.len() - usize::from(last == LastStep::PartlyCopied));
        let (session, volume) = nodes[1].begin_as_target("v", "m").await.expect("begins");
        let received = nodes[1].receive(&session, &volume, &mut &archive[..], || true);
        assert_eq!(received.is_ok(), last >= LastStep::Copied, "{received:?}");
        assert_eq!(content(&nodes[1]).is_some(), received.is_ok());
    }
    if last == LastStep::Committed {
        api.edit(&Target::one(&PERSISTENT_VOLUMES, "", "v"), |volume| {
            volume["metadata"]["labels"][LOCAL_NODE] = "target".into();
            volume["metadata"]["annotations"] = annotations;
        });
    }
    if restarts {
        nodes.iter().for_each(|moves| moves.shutdown.cancel());
        nodes = ["source", "target"].map(|node| start(&api, root.path(), node));
    }
    // On this thread, no node has had the chance to settle.
    let fenced = || nodes.each_ref().map(|moves| moves.volumes_in_use.is_fenced("v"));
    assert_eq!(fenced(), [true, last >= LastStep::Copied]);
    drop(held);
    for moves in &nodes {
        moves.wait_idle("v").await.expect("settles");
        assert_eq!(fs::read_dir(moves.records_dir()).into_iter().flatten().count(), 0);
    }

    let (case, is_moved) = (format!("{last:?} {restarts}"), last == LastStep::Committed);
    let (owner, other) = (&nodes[usize::from(is_moved)], &nodes[usize::from(!is_moved)]);
    assert_eq!((content(owner).as_deref(), content(other)), (Some("data"), None), "{case}");
    assert_eq!(fenced(), [false, false], "{case}");
    let trashed: Vec<_> = other.trash.list().expect("lists").iter().map(|e| e.moved).collect();
    assert_eq!(trashed, vec![true; usize::from(last >= LastStep::Copied)], "{case}");
    assert_eq!(api.value(&PERSISTENT_VOLUMES, "", "v")["metadata"]["annotations"].get(MOVE), None);
    let pods =
        api.all(&PODS).into_iter().filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    let pods: Vec<_> = pods.map(|pod| pod["metadata"]["name"].clone()).collect();
    assert_eq!(pods, ["bare", "controlled"][..if is_moved { 1 } else { 2 }], "{case}");

    let (_held, volume) = owner.begin_as_source("v", "again").await.expect("can move again");
    other.check_target(volume.clone(), 0).expect("has nothing in the way");
    assert!(matches!(owner.check_target(volume, 0), Err(MoveError::Exists(_))));
    nodes.iter().for_each(|moves| moves.shutdown.cancel());
}

#[tokio::test]
async fn a_move_that_ends_after_any_step_leaves_one_usable_copy() {
    use LastStep::*;
    for last in [Held, PartlyCopied, Copied, Committed] {
        interrupt(last, false).await;
        interrupt(last, true).await;
    }
}
