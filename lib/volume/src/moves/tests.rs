//! Two nodes with real directories, and a move between them that ends after each of its steps.

use std::collections::BTreeSet;
use std::path::Path;

use skiff_client::testing::FakeApi;
use skiff_proto::storage::{FOLDER_MADE, LOCAL, PROVISIONED_BY};

use super::*;

/// Records the nodes whose workloads were told to follow the volume.
struct Relocations {
    node: String,
    nodes: Arc<Mutex<BTreeSet<String>>>,
}

#[async_trait]
impl Workloads for Relocations {
    async fn relocate(&self, _: &PersistentVolume) -> Result<()> {
        self.nodes.lock().insert(self.node.clone());
        Ok(())
    }
}

fn start(
    api: &Arc<FakeApi>,
    root: &Path,
    node: &str,
    relocated: &Arc<Mutex<BTreeSet<String>>>,
) -> Arc<Moves> {
    let config = Config::new(node, &root.join(node));
    fs::create_dir_all(&config.root_dir)
        .and(fs::create_dir_all(&config.volumes_dir))
        .expect("creates");
    let config = Arc::new(config);
    let trash = Arc::new(Trash::new(config.clone()));
    let workloads = Arc::new(Relocations { node: node.into(), nodes: relocated.clone() });
    Moves::restore(api.clone(), config, Arc::default(), workloads, trash, CancellationToken::new())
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
    let relocated = Arc::default();
    let mut nodes = ["source", "target"].map(|node| start(&api, root.path(), node, &relocated));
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
        nodes = ["source", "target"].map(|node| start(&api, root.path(), node, &relocated));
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
    assert_eq!(
        Vec::from_iter(relocated.lock().clone()),
        ["source"][..usize::from(is_moved)],
        "{case}"
    );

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
