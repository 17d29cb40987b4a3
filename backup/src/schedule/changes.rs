//! A digest of what a snapshot would contain, without what an idle cluster writes.

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};
use serde_json::Value;
use skiff_store::kv::{KeyRange, Kv, KvError, RangeRequest};

use crate::status;

const PAGE_KEYS: i64 = 5_000;
const PAGE_NODES: i64 = 100;
const NODES: &str = "/registry/nodes/";
const AFTER_NODES: &str = "/registry/nodes0";
/// A restored cluster writes these again by itself.
const IGNORED_PREFIXES: [&str; 4] = [
    "/registry/leases.coordination.k8s.io/",
    "/registry/events/",
    "/skiff/write-probe",
    skiff_cluster::presence::PREFIX,
];

pub struct Digest(Context);

impl Digest {
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub fn add(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(&(bytes.as_ref().len() as u64).to_le_bytes());
        self.0.update(bytes.as_ref());
    }

    pub fn finish(self) -> String {
        HEXLOWER.encode(&self.0.finish().as_ref()[..16])
    }

    /// Reads this member's data, which also works without a quorum.
    pub async fn add_store(&mut self, kv: &dyn Kv) -> Result<(), KvError> {
        self.add_range(kv, "\0", NODES.as_bytes(), false).await?;
        self.add_range(kv, NODES, AFTER_NODES.as_bytes(), true).await?;
        self.add_range(kv, AFTER_NODES, &[0xff], false).await
    }

    /// The pages may have different revisions. A write in between then changes the next digest.
    async fn add_range(
        &mut self,
        kv: &dyn Kv,
        start: &str,
        end: &[u8],
        is_nodes: bool,
    ) -> Result<(), KvError> {
        let mut start = start.as_bytes().to_vec();
        loop {
            let request = RangeRequest {
                limit: if is_nodes { PAGE_NODES } else { PAGE_KEYS },
                keys_only: !is_nodes,
                serializable: true,
                ..RangeRequest::new(KeyRange::Between(start.into(), end.to_vec().into()))
            };
            let page = kv.range(request).await?;
            for entry in page.kvs.iter().filter(|entry| !is_ignored(&entry.key)) {
                self.add(&entry.key);
                match serde_json::from_slice::<Value>(&entry.value) {
                    // Its status has heartbeats.
                    Ok(node) => {
                        self.add(node["spec"].to_string());
                        for field in ["uid", "labels", "annotations"] {
                            self.add(node["metadata"][field].to_string());
                        }
                    }
                    Err(_) => self.add(entry.mod_revision.to_le_bytes()),
                }
            }
            match page.kvs.last() {
                Some(last) if page.more => start = [&last.key[..], b"\0"].concat(),
                _ => return Ok(()),
            }
        }
    }
}

fn is_ignored(key: &[u8]) -> bool {
    key == status::STORE_KEY.as_bytes()
        || key == crate::catalog::STORE_KEY.as_bytes()
        || IGNORED_PREFIXES.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}
