//! A release's clone of a local cluster keeps its shared layers, its trash and its history.

use std::path::Path;

use serde_json::Value;
use skiff_e2e::cluster::folder;

use super::data::{assert_contains, create_throwaway_cas};
use super::volumes::run_script;
use super::{recorded, unpack};

/// Deleting the source removes the layers that no other cluster uses.
const START: &str = r#"ip link set lo up; ip address add 198.18.254.1/32 dev lo
sed -i "s|/home/user|$HOME|" "$HOME"/.local/state/skiff/clusters/*/cluster.json
trap '"$0" cluster delete copy' EXIT
"$0" cluster delete released
"$0" cluster start copy
"$0" get --raw /api/v1/namespaces/default/history >"$HOME/history.json"
"$0" wait --for 'jsonpath={.status.containerStatuses[0].restartCount}=2' --timeout 2m pod/rows
"$0" wait --for condition=Ready --timeout 2m pod/rows
"$0" exec rows -- wc -l /rows
"$0" volume undelete default/deleted
cat "$HOME"/.local/state/skiff/clusters/copy/nodes/server-1/data/volumes/*/file"#;

fn read_json(file: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap()
}

#[test]
fn clones_start_with_their_layers_trash_and_history() {
    for archive in recorded("clone.tar.gz") {
        let home = folder();
        let state = home.path().join(".local/state/skiff");
        unpack(&archive, &state);
        create_throwaway_cas(&state.join("clusters/copy/nodes/server-1/data"));
        let output = run_script(START, home.path());
        for expected in ["60000 /rows", "trashed\n"] {
            assert!(output.contains(expected), "{expected}: {output}");
        }
        let released = read_json(&archive.with_file_name("history.json"));
        let mut history = read_json(&home.path().join("history.json"));
        let count = released["changes"].as_array().unwrap().len();
        history["changes"].as_array_mut().unwrap().truncate(count);
        assert_contains(&history["changes"], &released["changes"], "history");
    }
}
