//! Reads the state of a server's data directory.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use skiff_apiserver::authn::token::Issuer;
use skiff_kit::pki::signing::key_hash;
use skiff_kit::pki::{Ca, certificates};
use skiff_store::Identity;

use super::plan::{Damage, Disk, FileKind, StoreState};
use crate::record::{Record, keys_marker};
use crate::settings::ServerSettings;

/// `store/server.json`: what a server received when it joined. It is lost together with the log,
/// because a server without its log must not vote as the member that it was.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// The flags that all servers share, by name.
    pub settings: BTreeMap<String, String>,
    pub cluster_id: u64,
    pub member_id: u64,
    #[serde(default)]
    pub epoch: u64,
}

impl Admission {
    pub(super) fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("store/server.json")
    }
}

/// `Ok(None)` if the file does not exist.
fn read(path: &Path, kind: FileKind) -> Result<Option<String>, Damage> {
    match std::fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(damaged(path, kind, error)),
    }
}

fn damaged(path: &Path, kind: FileKind, error: impl ToString) -> Damage {
    Damage { path: path.to_owned(), kind, error: Some(error.to_string()) }
}

fn missing(path: &Path, kind: FileKind) -> Damage {
    Damage { path: path.to_owned(), kind, error: None }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Damage> {
    let text = read(path, FileKind::Membership)?;
    let parsed = text.map(|text| serde_json::from_str(&text)).transpose();
    parsed.map_err(|error| damaged(path, FileKind::Membership, error))
}

pub(super) fn inspect(
    settings: &ServerSettings,
    record: Option<&Record>,
) -> (Disk, Option<Admission>) {
    let (data_dir, tls) = (&settings.data_dir, settings.tls_dir());
    // Without a record, the certificates that only a start issues are the evidence.
    let has_certificates =
        ["apiserver.crt", "admin.crt"].iter().any(|file| tls.join(file).exists());
    let has_run = record.map_or(has_certificates, |record| record.created);
    let was_external = record.is_some_and(|record| record.created && record.external_datastore);
    let mut damage = Vec::new();
    let (store, admission) = match settings.external_datastore {
        true => (StoreState::External { is_empty: None }, None),
        false => inspect_store(data_dir, record).unwrap_or_else(|found| {
            damage.push(found);
            (StoreState::Admitted, None)
        }),
    };
    // Release 936b530 had no service account key, and a store may have been restored without any keys.
    let had_keys = record.is_some_and(|record| record.created)
        || admission.is_some()
        || keys_marker(data_dir).exists();
    let keys = [
        (check_ca(&tls, "cluster-ca"), had_keys || has_certificates),
        (check_ca(&tls, "store-ca"), had_keys || has_certificates),
        (check_token_key(&tls), had_keys),
    ];
    for (checked, is_required) in keys {
        damage.extend(checked.err().filter(|found| is_required || found.error.is_some()));
    }
    let newest_epoch = record.map_or(0, |record| record.newest_epoch);
    let has_unfinished_restore =
        settings.data_dir.join(crate::directories::RESTORE_MARKER).exists();
    (
        Disk {
            has_run,
            was_external,
            has_unfinished_restore,
            newest_epoch,
            store,
            damaged: damage,
        },
        admission,
    )
}

fn inspect_store(
    data_dir: &Path,
    record: Option<&Record>,
) -> Result<(StoreState, Option<Admission>), Damage> {
    let (member, admission_path) = (data_dir.join("store/member"), Admission::path(data_dir));
    let admission: Option<Admission> = read_json(&admission_path)?;
    let Some(identity) = read_json::<Identity>(&member)? else {
        let has_files =
            |dir| std::fs::read_dir(data_dir.join(dir)).is_ok_and(|mut all| all.next().is_some());
        let has_started = record.is_some_and(|record| record.created) && admission.is_some();
        if has_started || has_files("store/log") || has_files("store/snapshots") {
            return Err(missing(&member, FileKind::Membership));
        }
        let state = if admission.is_some() { StoreState::Admitted } else { StoreState::Empty };
        return Ok((state, admission));
    };
    let joined = admission.is_some();
    if !joined && record.is_some_and(|record| record.joined == Some(identity.cluster_id)) {
        return Err(missing(&admission_path, FileKind::Membership));
    }
    let Identity { cluster_id, epoch, forced, .. } = identity;
    Ok((StoreState::Member { cluster_id, epoch, joined, forced }, admission))
}

fn check_ca(dir: &Path, name: &str) -> Result<(), Damage> {
    const KIND: FileKind = FileKind::SharedKey;
    let file = |extension: &str| dir.join(format!("{name}.{extension}"));
    // An interrupted CA rotation has left the complete pair, which replaces both files.
    if file("next").exists() {
        return Ok(());
    }
    let (cert_path, key_path) = (file("crt"), file("key"));
    let cert = read(&cert_path, KIND)?.ok_or_else(|| missing(&cert_path, KIND))?;
    let first = certificates(&cert).next().unwrap_or_default();
    key_hash(&first).map_err(|error| damaged(&cert_path, KIND, error))?;
    let key = read(&key_path, KIND)?.ok_or_else(|| missing(&key_path, KIND))?;
    Ca::from_pem(name, cert, &key).map(drop).map_err(|error| damaged(&key_path, KIND, error))
}

fn check_token_key(dir: &Path) -> Result<(), Damage> {
    const KIND: FileKind = FileKind::SharedKey;
    let path = dir.join("service-account.key");
    let key = read(&path, KIND)?.ok_or_else(|| missing(&path, KIND))?;
    Issuer::new(String::new(), &key).map(drop).map_err(|error| damaged(&path, KIND, error))
}
