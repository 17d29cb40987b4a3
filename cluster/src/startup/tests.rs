use std::fs;
use std::path::Path;

use super::*;
use crate::certificates::Identities;

/// The data directory of a server that has joined and run.
fn joined_server(data_dir: &Path) -> ServerSettings {
    let settings = ServerSettings::for_test(data_dir);
    Identities::load_or_create(&settings).expect("certificates");
    let member = r#"{"format": 1, "name": "s1", "member_id": 1, "cluster_id": 7}"#;
    let admission = r#"{"settings": {"cluster-domain": "lab"}, "member_id": 1, "cluster_id": 7}"#;
    write_private(&data_dir.join("store/member"), member.as_bytes()).expect("writes");
    write_private(&Admission::path(data_dir), admission.as_bytes()).expect("writes");
    Record::update(data_dir, |record| record.joined = Some(7)).expect("writes");
    settings
}

#[tokio::test]
async fn each_file_that_cannot_be_derived_stops_the_start_by_name() {
    let shared = SHARED_FILES.map(|name| format!("tls/{name}"));
    for file in shared.into_iter().chain(["store/member".into(), "store/server.json".into()]) {
        for keep in [None, Some(0), Some(40)] {
            let dir = tempfile::tempdir().expect("a directory");
            let (settings, path) = (joined_server(dir.path()), dir.path().join(&file));
            let startup = Startup::check(&settings, Flags::default()).await.expect("starts");
            assert_eq!(startup.admission().expect("joined").settings["cluster-domain"], "lab");
            let content = fs::read(&path).expect("reads");
            match keep {
                None => fs::remove_file(&path).expect("removes"),
                Some(bytes) => fs::write(&path, &content[..bytes]).expect("writes"),
            }
            let error = Startup::check(&settings, Flags::default()).await.err().expect("stops");
            assert!(error.to_string().contains(&file), "{file} {keep:?}: {error}");
        }
    }
}

#[tokio::test]
async fn an_interrupted_first_start_is_repeated_and_a_lost_store_is_not_recreated() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = ServerSettings::for_test(dir.path());
    Startup::check(&settings, Flags::default()).await.expect("starts");
    Identities::load_or_create(&settings).expect("certificates");
    let again = Startup::check(&settings, Flags::default()).await.expect("starts");
    assert!(again.is_new_cluster());
    again.complete(&settings, None);
    for has_record in [true, false] {
        if !has_record {
            fs::remove_file(dir.path().join("cluster.json")).expect("removes");
        }
        let error = Startup::check(&settings, Flags::default()).await.err().expect("stops");
        assert_eq!(error.downcast_ref(), Some(&Stop::StoreMissing(dir.path().join("store"))));
    }
}

#[tokio::test]
async fn a_key_is_required_only_if_the_store_ever_had_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let settings = joined_server(dir.path());
    let starts = async || Startup::check(&settings, Flags::default()).await.is_ok();
    for file in ["cluster.json", "store/server.json", "tls/service-account.key"] {
        fs::remove_file(dir.path().join(file)).expect("removes");
    }
    assert!(starts().await, "the data directory of release 936b530");
    fs::remove_dir_all(dir.path().join("tls")).expect("removes");
    assert!(starts().await, "a store that was restored without keys");
    fs::write(keys_marker(dir.path()), "").expect("writes");
    assert!(!starts().await, "everything but the store is lost");
}
