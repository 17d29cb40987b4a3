//! Exports imported images for other nodes. A pulled image is never exported, because the pull may
//! have needed the credentials of a pod or of this node.

use bytes::Bytes;
use containerd_client::services::v1 as api;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use serde_json::json;
use skiff_registry::manifest;
use tonic::Status;

use super::super::connection::Connection;
use super::{Images, access, builtin, digest_of};
use crate::ports::RuntimeError;
use crate::ports::image_store::Export;

/// Its value is the imported digest, so it does not apply to an image that is later pulled under that name.
pub(super) const LABEL_IMPORTED: &str = "skiff.io/imported";
const CHUNK_BYTES: i64 = 512 << 10;
const BLOCK_BYTES: u64 = 512;

fn is_shared(record: &api::Image) -> bool {
    let label = |key: &str| record.labels.get(key).map_or("", String::as_str);
    label(LABEL_IMPORTED) == digest_of(record) && access::allows(label(access::LABEL), &[])
}

impl Images {
    pub async fn export_shared(&self, name: &str) -> Result<Option<Export>, RuntimeError> {
        let record = self.find(name).await?.filter(is_shared);
        let Some(target) = record.and_then(|record| record.target) else { return Ok(None) };
        let archive = self.stream_archive(name, &target).await;
        let archive = archive.map_err(|status| self.failed("export image", name, &status))?;
        Ok(Some(Export { digest: target.digest, archive }))
    }

    /// An OCI archive with the blobs for this platform.
    async fn stream_archive(
        &self,
        name: &str,
        target: &containerd_client::types::Descriptor,
    ) -> Result<BoxStream<'static, Result<Bytes, Status>>, Status> {
        let mut blobs = vec![(target.digest.clone(), target.size)];
        let mut document = self.document(&target.digest).await?;
        while let Some(children) = &document.manifests {
            let child = manifest::choose(children, manifest::architecture());
            let child = child.ok_or_else(|| Status::not_found("no match for platform"))?;
            blobs.push((child.digest.clone(), child.size));
            document = self.document(&child.digest).await?;
        }
        let content = document.layers.into_iter().flatten().chain(document.config);
        blobs.extend(content.map(|blob| (blob.digest, blob.size)));

        let index = json!({"schemaVersion": 2, "manifests": [{"mediaType": target.media_type,
            "digest": target.digest, "size": target.size, "annotations": {"io.containerd.image.name": name}}]});
        // The index comes last, so that an incomplete archive names no image.
        let mut end = tar::Builder::new(Vec::new());
        builtin::append(&mut end, "oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)?;
        builtin::append(&mut end, "index.json", index.to_string().as_bytes())?;
        let connection = self.connection.clone();
        let entries = stream::iter(blobs)
            .flat_map(move |(digest, size)| entry(connection.clone(), digest, size));
        Ok(entries.chain(stream::iter([Ok(end.into_inner()?.into())])).boxed())
    }
}

/// A blob as a tar entry. Each chunk is a call of its own, because an unread response would stall the
/// connection to containerd.
fn entry(
    connection: Connection,
    digest: String,
    size: i64,
) -> impl Stream<Item = Result<Bytes, Status>> {
    let (mut header, size_bytes) = (tar::Header::new_ustar(), size.unsigned_abs());
    let named = header.set_path(format!("blobs/{}", digest.replacen(':', "/", 1)));
    header.set_size(size_bytes);
    header.set_mode(0o644);
    header.set_cksum();
    let header = named.map(|()| Bytes::copy_from_slice(header.as_bytes())).map_err(Status::from);
    let chunks = stream::iter((0..size).step_by(CHUNK_BYTES as usize)).then(move |offset| {
        let size = CHUNK_BYTES.min(size - offset);
        read(connection.clone(), api::ReadContentRequest { digest: digest.clone(), offset, size })
    });
    let padding = vec![0; (size_bytes.next_multiple_of(BLOCK_BYTES) - size_bytes) as usize];
    stream::iter([header]).chain(chunks).chain(stream::iter([Ok(padding.into())]))
}

async fn read(connection: Connection, request: api::ReadContentRequest) -> Result<Bytes, Status> {
    let mut pieces = connection.content().read(connection.request(request)).await?.into_inner();
    let mut chunk = Vec::new();
    while let Some(piece) = pieces.message().await? {
        chunk.extend_from_slice(&piece.data);
    }
    Ok(chunk.into())
}
