//! What the files of an image archive mean: pure, from names and documents to what has to be written,
//! labelled and named.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};

use serde::Deserialize;
use skiff_registry::manifest::{self, Descriptor, Document, DocumentError};
use skiff_registry::reference::{InvalidReference, Reference};

const NAME_CONTAINERD: &str = "io.containerd.image.name";
const NAME_OCI: &str = "org.opencontainers.image.ref.name";
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
const DOCKER_LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar";
const DOCKER_LAYER_GZIP: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";
/// An archive with more links in a row than this is a trap.
const LINKS_MAX: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Blob {
    pub digest: String,
    pub size: i64,
    pub gzipped: bool,
}

/// Everything an archive held, by path.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub documents: HashMap<String, Vec<u8>>,
    pub blobs: HashMap<String, Blob>,
    pub links: HashMap<String, String>,
    /// Manifests and indexes that lay among the blobs.
    pub by_digest: HashMap<String, Vec<u8>>,
}

#[derive(Debug)]
pub(super) enum Step {
    /// A document that is not in the store yet.
    Write {
        document: Document,
        bytes: Vec<u8>,
    },
    /// What a document names is to be kept with it.
    Label {
        digest: String,
        labels: HashMap<String, String>,
    },
    Image {
        name: String,
        target: Descriptor,
    },
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

/// What is wrong with the files of an archive.
#[derive(Debug, thiserror::Error)]
pub(in crate::runtime) enum LayoutError {
    #[error("neither an OCI layout (oci-layout, index.json) nor a docker archive (manifest.json)")]
    Unknown,
    #[error("{name}: {why}")]
    Document { name: String, why: DocumentError },
    #[error("manifest.json: {0}")]
    Manifest(serde_json::Error),
    #[error("{0} names no image")]
    Empty(&'static str),
    #[error("{by} names {path}, which is not in the archive")]
    Missing { by: &'static str, path: String },
    #[error(transparent)]
    Name(InvalidReference),
}

fn document(name: &str, bytes: &[u8]) -> Result<Document, LayoutError> {
    let failed = |why| LayoutError::Document { name: name.to_owned(), why };
    Document::parse(bytes).map_err(failed)
}

/// Kept in memory; everything else is a blob.
pub(super) fn is_document(path: &str) -> bool {
    !path.starts_with("blobs/")
        && (path.ends_with(".json") || path == "oci-layout" || path == "repositories")
}

/// `blobs/sha256/<hex>` says what it holds.
pub(super) fn digest_of_path(path: &str) -> Option<String> {
    let hex = path.strip_prefix("blobs/sha256/")?;
    (hex.len() == 64).then(|| format!("sha256:{hex}"))
}

impl Found {
    fn index(&self) -> Option<Result<Document, LayoutError>> {
        // Newer `docker save` writes both; the OCI side has the names too then.
        let index = self
            .documents
            .get("index.json")
            .filter(|_| self.documents.contains_key("oci-layout"))?;
        Some(document("index.json", index))
    }

    fn digests(&self) -> HashSet<String> {
        self.blobs.values().map(|blob| blob.digest.clone()).collect()
    }

    fn follow<'a>(&'a self, path: &'a str) -> &'a str {
        let mut at = path;
        for _ in 0..LINKS_MAX {
            match self.links.get(at) {
                Some(target) => at = target,
                None => break,
            }
        }
        at
    }
}

/// The manifests and indexes that `index.json` leads to, each once. It leaves out those that the archive
/// lacks, such as other platforms.
pub(super) struct ManifestQueue {
    pending: Vec<String>,
    /// The blobs that have not been queued.
    unseen: HashSet<String>,
}

impl ManifestQueue {
    pub fn new(found: &Found) -> Self {
        let mut queue = Self { pending: Vec::new(), unseen: found.digests() };
        if let Some(Ok(index)) = found.index() {
            queue.add(index);
        }
        queue
    }

    /// The digest of the next document to read.
    pub fn pop(&mut self) -> Option<String> {
        self.pending.pop()
    }

    /// Queues the manifests that a document lists. An invalid one empties the queue, and [`plan`] reports it.
    pub fn add_children(&mut self, bytes: &[u8]) {
        match Document::parse(bytes) {
            Ok(document) => self.add(document),
            Err(_) => self.pending.clear(),
        }
    }

    fn add(&mut self, document: Document) {
        let children = document.manifests.into_iter().flatten();
        self.pending.extend(children.filter_map(|child| self.unseen.take(&child.digest)));
    }
}

pub(super) fn plan(found: &Found, stem: &str) -> Result<Vec<Step>, LayoutError> {
    if let Some(index) = found.index() {
        return plan_layout(found, &index?, stem);
    }
    match found.documents.get("manifest.json") {
        Some(bytes) => plan_docker(found, bytes, stem),
        None => Err(LayoutError::Unknown),
    }
}

fn plan_layout(found: &Found, index: &Document, stem: &str) -> Result<Vec<Step>, LayoutError> {
    let entries = index.manifests.as_deref().unwrap_or_default();
    if entries.is_empty() {
        return Err(LayoutError::Empty("index.json"));
    }
    let mut steps = Vec::new();
    let present = found.digests();
    // In the order of their digests, so that the plan is always the same.
    for (digest, bytes) in found.by_digest.iter().collect::<BTreeMap<_, _>>() {
        let mut labels = document(digest, bytes)?.gc_labels();
        labels.retain(|_, named| present.contains(named));
        if !labels.is_empty() {
            steps.push(Step::Label { digest: digest.clone(), labels });
        }
    }
    for entry in entries {
        if !found.by_digest.contains_key(&entry.digest) {
            return Err(LayoutError::Missing { by: "index.json", path: entry.digest.clone() });
        }
        let target = Descriptor { annotations: None, platform: None, ..entry.clone() };
        steps.push(Step::Image { name: layout_name(entry, stem)?, target });
    }
    Ok(steps)
}

/// The full name where the writer gave one; a bare tag goes to the archive's own name.
fn layout_name(entry: &Descriptor, stem: &str) -> Result<String, LayoutError> {
    let annotation = |key: &str| entry.annotations.as_ref().and_then(|all| all.get(key)).cloned();
    let name = match (annotation(NAME_CONTAINERD), annotation(NAME_OCI)) {
        (Some(name), _) => name,
        (None, Some(name)) if name.contains(['/', ':']) => name,
        (None, Some(tag)) => format!("{stem}:{tag}"),
        (None, None) => stem.to_owned(),
    };
    normal(&name)
}

fn normal(name: &str) -> Result<String, LayoutError> {
    Reference::parse(name).map(|name| name.to_string()).map_err(LayoutError::Name)
}

/// A docker archive has no manifest of its own: one is made.
fn plan_docker(found: &Found, bytes: &[u8], stem: &str) -> Result<Vec<Step>, LayoutError> {
    let images: Vec<DockerImage> = serde_json::from_slice(bytes).map_err(LayoutError::Manifest)?;
    if images.is_empty() {
        return Err(LayoutError::Empty("manifest.json"));
    }
    let mut steps = Vec::new();
    // Any number of images may name the same large configuration, so each is copied only once.
    let mut configs = HashMap::new();
    for image in &images {
        let config = match configs.entry(found.follow(&image.config)) {
            Entry::Occupied(known) => Descriptor::clone(known.get()),
            Entry::Vacant(new) => {
                new.insert(docker_config(found, &image.config, &mut steps)?).clone()
            }
        };
        let layers: Result<Vec<_>, _> =
            image.layers.iter().map(|path| docker_layer(found, path)).collect();
        let document = Document {
            schema_version: 2,
            media_type: manifest::DOCKER_MANIFEST.to_owned(),
            config: Some(config),
            layers: Some(layers?),
            manifests: None,
        };
        let bytes = serde_json::to_vec(&document).map_err(LayoutError::Manifest)?;
        let target = Descriptor {
            media_type: document.media_type.clone(),
            digest: manifest::sha256(&bytes),
            size: bytes.len() as i64,
            ..Descriptor::default()
        };
        steps.push(Step::Write { document, bytes });
        let names = image.repo_tags.clone().filter(|tags| !tags.is_empty());
        for name in names.unwrap_or_else(|| vec![stem.to_owned()]) {
            steps.push(Step::Image { name: normal(&name)?, target: target.clone() });
        }
    }
    Ok(steps)
}

fn docker_config(
    found: &Found,
    path: &str,
    steps: &mut Vec<Step>,
) -> Result<Descriptor, LayoutError> {
    let descriptor = |digest: String, size: i64| Descriptor {
        media_type: DOCKER_CONFIG.to_owned(),
        digest,
        size,
        ..Descriptor::default()
    };
    let path = found.follow(path);
    if let Some(blob) = found.blobs.get(path) {
        return Ok(descriptor(blob.digest.clone(), blob.size));
    }
    let bytes = found.documents.get(path).ok_or_else(|| missing(path))?;
    steps.push(Step::Write { document: Document::default(), bytes: bytes.clone() });
    Ok(descriptor(manifest::sha256(bytes), bytes.len() as i64))
}

fn docker_layer(found: &Found, path: &str) -> Result<Descriptor, LayoutError> {
    let blob = found.blobs.get(found.follow(path)).ok_or_else(|| missing(path))?;
    Ok(Descriptor {
        media_type: if blob.gzipped { DOCKER_LAYER_GZIP } else { DOCKER_LAYER }.to_owned(),
        digest: blob.digest.clone(),
        size: blob.size,
        ..Descriptor::default()
    })
}

fn missing(path: &str) -> LayoutError {
    LayoutError::Missing { by: "manifest.json", path: path.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(steps: Result<Vec<Step>, LayoutError>) -> Vec<String> {
        let word = |step: Step| match step {
            Step::Write { document, .. } => match document.config {
                Some(config) => format!("write manifest of {}", config.digest),
                None => "write config".to_owned(),
            },
            Step::Label { digest, labels } => {
                format!("label {digest} {:?}", labels.values().collect::<Vec<_>>())
            }
            Step::Image { name, .. } => format!("image {name}"),
        };
        match steps {
            Ok(steps) => steps.into_iter().map(word).collect(),
            Err(why) => vec![why.to_string()],
        }
    }

    fn blob(digest: &str) -> Blob {
        Blob { digest: digest.into(), size: 1, gzipped: false }
    }

    #[test]
    fn a_shared_configuration_is_copied_once() {
        let mut found = Found::default();
        let images = [r#"{"Config":"c.json","Layers":[]}"#; 3].join(",");
        found.documents.insert("c.json".into(), b"{}".to_vec());
        found.documents.insert("manifest.json".into(), format!("[{images}]").into_bytes());
        let steps = words(plan(&found, "file"));
        assert_eq!(steps.iter().filter(|step| *step == "write config").count(), 1, "{steps:?}");
    }

    #[test]
    fn a_docker_archive_gets_a_manifest() {
        let mut found = Found::default();
        found.documents.insert("c.json".into(), b"{}".to_vec());
        found.documents.insert(
            "manifest.json".into(),
            br#"[{"Config":"c.json","RepoTags":["web:1","a/web:2"],"Layers":["x/layer.tar","y/layer.tar"]}]"#.to_vec(),
        );
        found.blobs.insert("x/layer.tar".into(), blob("sha256:x"));
        found.links.insert("y/layer.tar".into(), "x/layer.tar".into());
        let config = manifest::sha256(b"{}");
        assert_eq!(
            words(plan(&found, "file")),
            [
                "write config".to_owned(),
                format!("write manifest of {config}"),
                "image docker.io/library/web:1".to_owned(),
                "image docker.io/a/web:2".to_owned()
            ]
        );
        found.links.clear();
        assert_eq!(
            words(plan(&found, "file")),
            ["manifest.json names y/layer.tar, which is not in the archive"]
        );
    }

    #[test]
    fn a_layout_is_labelled_and_named() {
        let mut found = Found::default();
        found.documents.insert("oci-layout".into(), b"{}".to_vec());
        let index = br#"{"schemaVersion":2,"manifests":[{"digest":"m","size":1,
            "annotations":{"org.opencontainers.image.ref.name":"v1"}}]}"#;
        found.documents.insert("index.json".into(), index.to_vec());
        assert_eq!(words(plan(&found, "web")), ["index.json names m, which is not in the archive"]);
        found.blobs.insert("blobs/m".into(), blob("m"));
        let mut queue = ManifestQueue::new(&found);
        assert_eq!(queue.pop(), Some("m".to_owned()));
        let document = br#"{"schemaVersion":2,"config":{"digest":"c","size":1},"layers":[{"digest":"gone","size":1}]}"#;
        found.by_digest.insert("m".into(), document.to_vec());
        found.blobs.insert("blobs/c".into(), blob("c"));
        queue.add_children(document);
        assert_eq!(queue.pop(), None);
        assert_eq!(
            words(plan(&found, "web")),
            ["label m [\"c\"]", "image docker.io/library/web:v1"]
        );
    }

    #[test]
    fn indexes_of_indexes_are_looked_at_once() {
        let mut found = Found::default();
        found.documents.insert("oci-layout".into(), b"{}".to_vec());
        let twice = |next: usize| {
            let one = serde_json::json!({"digest": format!("d{next}"), "size": 1});
            serde_json::json!({"schemaVersion": 2, "manifests": [one, one]})
                .to_string()
                .into_bytes()
        };
        found.documents.insert("index.json".into(), twice(0));
        for level in 0..64 {
            found.blobs.insert(format!("blobs/d{level}"), blob(&format!("d{level}")));
        }
        let mut queue = ManifestQueue::new(&found);
        for level in 0..64 {
            assert_eq!(queue.pop(), Some(format!("d{level}")));
            queue.add_children(&twice(level + 1));
        }
        assert_eq!(queue.pop(), None);
    }

    #[test]
    fn something_else_is_refused() {
        assert!(words(plan(&Found::default(), "x"))[0].starts_with("neither an OCI layout"));
    }
}
