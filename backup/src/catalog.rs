//! Writes the cluster's [`Catalog`] of its backups, from which the API server lists the copies of a claim.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use skiff_client::Api;
use skiff_cluster::directories::DATA_DIR;
use skiff_kit::pki::write_private;
use skiff_proto::copies::{BackupPlace, Catalog};
use skiff_proto::model::ConfigMap;
use skiff_proto::{Status, resource};

use crate::status;
use crate::target::Target;

pub(crate) const STORE_KEY: &str = "/registry/configmaps/kube-system/skiff-backup-catalog";

/// How the server `node` with this data directory finds the backups in `target`.
pub fn place_of(target: &Target, encrypted: bool, node: &str, data_dir: &Path) -> BackupPlace {
    let data_dir = std::path::absolute(data_dir).ok().filter(|dir| dir != Path::new(DATA_DIR));
    let data_dir = data_dir.map(|dir| dir.display().to_string());
    let place = BackupPlace { encrypted, data_dir, ..BackupPlace::default() };
    match target.absolute() {
        Target::Directory(dir) => BackupPlace {
            dir: Some(dir.display().to_string()),
            server: (!target.is_off_host()).then(|| node.to_owned()),
            ..place
        },
        Target::Bucket(bucket) => BackupPlace {
            endpoint: (!bucket.virtual_hosted).then(|| skiff_kit::redact::urls(&bucket.endpoint)),
            folder: Some(bucket.folder).filter(|folder| !folder.is_empty()),
            bucket: Some(bucket.name),
            ..place
        },
    }
}

pub async fn read(api: &dyn Api) -> Result<Catalog, Status> {
    let target =
        skiff_client::Target::one(&resource::CONFIG_MAPS, Catalog::NAMESPACE, Catalog::NAME);
    let config_map: ConfigMap = match api.get(&target).await {
        Err(status) if status.is_not_found() => ConfigMap::default(),
        object => object?.parse().map_err(Status::internal)?,
    };
    Ok(Catalog::from_data(&config_map.data))
}

/// Writes only if `change` changes something.
pub async fn update(api: &dyn Api, change: &(dyn Fn(&mut Catalog) + Sync)) -> Result<(), Status> {
    let change_data = |data: &mut BTreeMap<String, String>| {
        let mut catalog = Catalog::from_data(data);
        change(&mut catalog);
        *data = catalog.to_data();
    };
    status::update_config_map(api, Catalog::NAME, &change_data).await
}

fn restored_path(data_dir: &Path) -> PathBuf {
    data_dir.join("store/restored-catalog.json")
}

/// Leaves the catalog for the first start of a restored server, whose snapshot predates its own backup.
pub(crate) fn save_restored(data_dir: &Path, catalog: &Catalog) -> io::Result<()> {
    let json = serde_json::to_vec(&catalog.to_data())?;
    write_private(&restored_path(data_dir), &json).map_err(io::Error::other)
}

/// Does nothing unless this is the first start after the restore of a backup.
pub(crate) async fn publish_restored(api: &dyn Api, data_dir: &Path) -> Result<(), Status> {
    let path = restored_path(data_dir);
    let Ok(json) = std::fs::read(&path) else { return Ok(()) };
    let restored = Catalog::from_data(&serde_json::from_slice(&json).unwrap_or_default());
    update(api, &|catalog| catalog.clone_from(&restored)).await?;
    std::fs::remove_file(path).map_err(Status::internal)
}
