//! The requests of an incremental backup, which are part of `POST /volumes`.
//!
//! | Query | Response |
//! |---|---|
//! | `scan=PV`, `scan=PV/ID` | An archive with stamps of the volume or of its reflinked copy, or 204 if it has no directory yet. It lacks the contents of the files whose versions are in the request. |
//! | `reflink=PV/ID` | The line `copied`, or why there is no copy. The copy stays until the client disconnects. |

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use http::{Response, StatusCode};
use parking_lot::Mutex;
use skiff_archive::{Reflinked, Version};
use skiff_host::file;
use skiff_kit::edge;
use skiff_volume::transfer;
use skiff_volume::trash::TrashError;
use tokio::runtime::Handle;
use tonic::body::Body;

use super::pages::TEXT;
use super::volumes::{Outcome, VolumeEndpoint, send, stream};
use crate::host::upload::{Upload, forward};

/// 64 MiB. Any further files are sent with their contents.
const MAX_VERSIONS: usize = 2 << 20;

/// By `PV/ID`.
static COPIES: Mutex<BTreeMap<String, Arc<Reflinked>>> = Mutex::new(BTreeMap::new());

impl VolumeEndpoint {
    /// `None` if the volume has no directory yet.
    pub(super) async fn source(&self, name: &str) -> Outcome<Option<PathBuf>> {
        let (volume, config) = (self.get_volume(name).await?, self.config.clone());
        let find = move || transfer::source(&config, &volume);
        Ok(edge::blocking("kubelet-backup", name.to_owned(), find).await??)
    }

    pub(super) async fn scan(&self, path: &str, body: Body) -> Outcome {
        let (sender, mut upload) = Upload::channel();
        let read = edge::blocking("kubelet-backup", path.to_owned(), move || {
            let (mut versions, mut version) = (Vec::new(), [0; Version::BYTES]);
            while upload.read_exact(&mut version).is_ok() {
                versions.extend((versions.len() < MAX_VERSIONS).then_some(Version(version)));
            }
            versions.sort_unstable();
            versions
        });
        let versions = tokio::join!(read, forward(body, sender)).0?;
        let is_known = move |version: &Version| versions.binary_search(version).is_ok();
        if path.contains('/') {
            let copy = COPIES.lock().get(path).cloned().ok_or("the volume's copy is gone")?;
            return send(path.to_owned(), move |sink| copy.scan(&is_known, sink));
        }
        match self.source(path).await? {
            Some(dir) => {
                send(path.to_owned(), move |sink| skiff_archive::scan(&dir, &is_known, sink))
            }
            None => Ok(Response::builder().status(StatusCode::NO_CONTENT).body(Body::empty())?),
        }
    }

    pub(super) async fn reflink(&self, path: &str) -> Outcome {
        let (name, _) = path.split_once('/').ok_or("expected reflink=PV/ID")?;
        let (dir, (sender, response)) = (self.source(name).await?, stream(TEXT));
        let (key, trash, runtime) = (path.to_owned(), self.trash.clone(), Handle::current());
        skiff_kit::spawn(edge::blocking("kubelet-backup", key.clone(), move || {
            let send = |line: String| drop(sender.try_send(line.into()));
            let Some(dir) = dir else { return send("the volume has no directory\n".into()) };
            let keep = |staging: &Path| {
                let copy = Reflinked::new(&dir, &staging.join("volume"))?;
                COPIES.lock().insert(key.clone(), Arc::new(copy));
                send("copied\n".into());
                runtime.block_on(sender.closed());
                COPIES.lock().remove(&key);
                Ok::<_, TrashError>(())
            };
            if let Err(error) = trash.with_staging(file::parent(&dir), keep) {
                send(format!("{error}\n"));
            }
        }));
        Ok(response)
    }
}
