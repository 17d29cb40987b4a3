//! The requests of an incremental backup, which are part of `POST /volumes`.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use http::{Response, StatusCode};
use parking_lot::Mutex;
use skiff_archive::{Reflinked, Version};
use skiff_host::file;
use skiff_kit::edge;
use skiff_proto::node::volumes::ReflinkReply;
use skiff_volume::transfer;
use skiff_volume::trash::TrashError;
use tokio::runtime::Handle;
use tonic::body::Body;

use super::pages::TEXT;
use super::volumes::{Outcome, VolumeEndpoint, line, send, spawn, stream};
use crate::host::upload::{Upload, forward};

/// 64 MiB. Any further files are sent with their contents.
const MAX_VERSIONS: usize = 2 << 20;

/// By the name of the volume and the ID of the copy.
static COPIES: Mutex<BTreeMap<(String, String), Arc<Reflinked>>> = Mutex::new(BTreeMap::new());

impl VolumeEndpoint {
    /// `None` if the volume has no directory yet.
    pub(super) async fn source(&self, name: &str) -> Outcome<Option<PathBuf>> {
        let (volume, config) = (self.get_volume(name).await?, self.config.clone());
        let find = move || transfer::source(&config, &volume);
        Ok(edge::blocking("kubelet-backup", name.to_owned(), find).await??)
    }

    pub(super) async fn scan(&self, name: &str, copy_id: Option<&str>, body: Body) -> Outcome {
        let (sender, mut upload) = Upload::channel();
        let read = edge::blocking("kubelet-backup", name.to_owned(), move || {
            let (mut versions, mut version) = (Vec::new(), [0; Version::BYTES]);
            while upload.read_exact(&mut version).is_ok() {
                versions.extend((versions.len() < MAX_VERSIONS).then_some(Version(version)));
            }
            versions.sort_unstable();
            versions
        });
        let versions = tokio::join!(read, forward(body, sender)).0?;
        let is_known = move |version: &Version| versions.binary_search(version).is_ok();
        if let Some(id) = copy_id {
            let key = (name.to_owned(), id.to_owned());
            let copy = COPIES.lock().get(&key).cloned().ok_or("the volume's copy is gone")?;
            return send(name.to_owned(), move |sink| copy.scan(&is_known, sink));
        }
        match self.source(name).await? {
            Some(dir) => {
                send(name.to_owned(), move |sink| skiff_archive::scan(&dir, &is_known, sink))
            }
            None => Ok(Response::builder().status(StatusCode::NO_CONTENT).body(Body::empty())?),
        }
    }

    pub(super) async fn reflink(&self, name: &str, copy_id: &str) -> Outcome {
        let (dir, (sender, response)) = (self.source(name).await?, stream(TEXT));
        let key = (name.to_owned(), copy_id.to_owned());
        let trash = self.trash.clone();
        let runtime = Handle::current();
        spawn(edge::blocking("kubelet-backup", name.to_owned(), move || {
            let send = |reply: ReflinkReply| drop(sender.try_send(line(reply)));
            let Some(dir) = dir else {
                return send(ReflinkReply::Error("the volume has no directory".into()));
            };
            let keep = |staging: &Path| {
                let copy = Reflinked::new(&dir, &staging.join("volume"))?;
                COPIES.lock().insert(key.clone(), Arc::new(copy));
                send(ReflinkReply::Copied);
                runtime.block_on(sender.closed());
                COPIES.lock().remove(&key);
                Ok::<_, TrashError>(())
            };
            if let Err(error) = trash.with_staging(file::parent(&dir), keep) {
                send(ReflinkReply::Error(error.to_string()));
            }
        }));
        Ok(response)
    }
}
