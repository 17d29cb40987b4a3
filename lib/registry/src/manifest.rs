//! What image documents say: indexes, manifests and configurations of OCI and docker, the choice of a
//! platform, chain ids, and the labels by which containerd's garbage collector finds what belongs together.

use std::collections::{BTreeMap, HashMap};

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Documents are kilobytes; nobody needs one of this size.
pub const DOCUMENT_MAX_BYTES: i64 = 8 << 20;
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";

/// The kernel's overlayfs stacks no more.
const LAYERS_MAX: usize = 500;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub digest: String,
    pub size: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<BTreeMap<String, String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform {
    #[serde(default)]
    pub architecture: String,
    #[serde(default)]
    pub os: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

impl Platform {
    /// Accepts the same spellings as containerd.
    pub fn is_linux_on(&self, architecture: &str) -> bool {
        let is_same = match &*self.architecture.to_ascii_lowercase() {
            "x86_64" | "x86-64" => architecture == "amd64",
            "aarch64" => architecture == "arm64",
            other => architecture == other,
        };
        is_same && (self.os.is_empty() || self.os.eq_ignore_ascii_case("linux"))
    }
}

/// An index or a manifest: which one, its fields tell.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Document {
    pub schema_version: u32,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub media_type: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifests: Option<Vec<Descriptor>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<Descriptor>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layers: Option<Vec<Descriptor>>,
}

/// Why the bytes are no document of an image.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    #[error("not a manifest: {0}")]
    Manifest(serde_json::Error),
    #[error("schema version {0} is not supported")]
    SchemaVersion(u32),
    #[error("{digest} has a size of {size} bytes")]
    Size { digest: String, size: i64 },
    #[error("the image has more than the maximum of {LAYERS_MAX} layers")]
    Layers,
    #[error("neither an index nor a manifest")]
    Neither,
    #[error("both an index and a manifest")]
    Ambiguous,
    #[error("not an image configuration: {0}")]
    Config(serde_json::Error),
}

impl Document {
    pub fn parse(bytes: &[u8]) -> Result<Document, DocumentError> {
        let document: Document = serde_json::from_slice(bytes).map_err(DocumentError::Manifest)?;
        if document.schema_version != 2 {
            return Err(DocumentError::SchemaVersion(document.schema_version));
        }
        let named = document.manifests.iter().chain(&document.layers).flatten();
        if let Some(odd) = named.chain(&document.config).find(|one| one.size < 0) {
            return Err(DocumentError::Size { digest: odd.digest.clone(), size: odd.size });
        }
        if document.layers.as_ref().is_some_and(|layers| layers.len() > LAYERS_MAX) {
            return Err(DocumentError::Layers);
        }
        if document.manifests.is_none() && (document.config.is_none() || document.layers.is_none())
        {
            return Err(DocumentError::Neither);
        }
        // A scanner or a signature check could read the other half.
        let is_manifest = matches!(&*document.media_type, OCI_MANIFEST | DOCKER_MANIFEST)
            || document.layers.as_ref().is_some_and(|layers| !layers.is_empty());
        if is_manifest && document.manifests.is_some() {
            return Err(DocumentError::Ambiguous);
        }
        Ok(document)
    }

    /// The media type, also where the document leaves it out, as OCI allows.
    pub fn kind(&self) -> &str {
        match (&*self.media_type, &self.manifests) {
            ("", Some(_)) => OCI_INDEX,
            ("", None) => OCI_MANIFEST,
            (kind, _) => kind,
        }
    }

    /// The labels that keep what the document names: containerd's own scheme.
    pub fn gc_labels(&self) -> HashMap<String, String> {
        let mut labels = HashMap::new();
        for (at, child) in self.manifests.iter().flatten().enumerate() {
            labels.insert(format!("containerd.io/gc.ref.content.m.{at}"), child.digest.clone());
        }
        if let Some(config) = &self.config {
            labels.insert("containerd.io/gc.ref.content.config".to_owned(), config.digest.clone());
        }
        for (at, layer) in self.layers.iter().flatten().enumerate() {
            labels.insert(format!("containerd.io/gc.ref.content.l.{at}"), layer.digest.clone());
        }
        labels
    }
}

/// The manifest of an index for this machine. Attestations carry the platform `unknown`.
pub fn choose<'a>(manifests: &'a [Descriptor], architecture: &str) -> Option<&'a Descriptor> {
    let fits = |one: &&Descriptor| match &one.platform {
        Some(platform) => platform.is_linux_on(architecture),
        None => false,
    };
    let plain = |one: &&Descriptor| match &one.platform {
        Some(platform) => matches!(&*platform.variant, "" | "v1" | "8" | "v8" | "v8.0"),
        None => false,
    };
    manifests
        .iter()
        .filter(fits)
        .find(plain)
        .or_else(|| manifests.iter().find(fits))
        .or_else(|| manifests.iter().find(|one| one.platform.is_none()))
}

/// What an image says about how to run it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImageConfig {
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub env: Vec<String>,
    pub working_dir: String,
    /// The paths of its `VOLUME` instructions.
    pub volumes: Vec<String>,
    /// `user`, `uid`, `user:group` or empty.
    pub user: String,
    pub stop_signal: String,
}

pub use skiff_kit::version::architecture;

/// An image's configuration file.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct ConfigFile {
    #[serde(default)]
    config: Option<ConfigPart>,
    pub rootfs: RootFs,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub struct RootFs {
    pub diff_ids: Vec<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ConfigPart {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
    volumes: Option<std::collections::BTreeMap<String, serde::de::IgnoredAny>>,
    user: Option<String>,
    stop_signal: Option<String>,
}

impl ConfigFile {
    pub fn parse(bytes: &[u8]) -> Result<ConfigFile, DocumentError> {
        serde_json::from_slice(bytes).map_err(DocumentError::Config)
    }

    pub fn run_config(&self) -> ImageConfig {
        let part = self.config.clone().unwrap_or_default();
        ImageConfig {
            entrypoint: part.entrypoint.unwrap_or_default(),
            cmd: part.cmd.unwrap_or_default(),
            env: part.env.unwrap_or_default(),
            working_dir: part.working_dir.unwrap_or_default(),
            volumes: part.volumes.unwrap_or_default().into_keys().collect(),
            user: part.user.unwrap_or_default(),
            stop_signal: part.stop_signal.unwrap_or_default(),
        }
    }
}

/// The names of the snapshots of the layers, bottom first: each is the digest of the one below and its own.
pub fn chain_ids(diff_ids: &[String]) -> Vec<String> {
    let mut chain: Vec<String> = Vec::with_capacity(diff_ids.len());
    for diff_id in diff_ids {
        let next = match chain.last() {
            None => diff_id.clone(),
            Some(below) => sha256(format!("{below} {diff_id}").as_bytes()),
        };
        chain.push(next);
    }
    chain
}

pub fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(os: &str, architecture: &str, variant: &str) -> Descriptor {
        Descriptor {
            digest: format!("{os}/{architecture}/{variant}"),
            platform: Some(Platform {
                os: os.into(),
                architecture: architecture.into(),
                variant: variant.into(),
            }),
            ..Descriptor::default()
        }
    }

    #[test]
    fn the_platform_of_this_machine_is_chosen() {
        let list = [
            entry("unknown", "unknown", ""),
            entry("windows", "amd64", ""),
            entry("linux", "amd64", "v3"),
            entry("linux", "amd64", ""),
            entry("linux", "arm64", "v8"),
        ];
        let chosen = |architecture| choose(&list, architecture).map(|one| one.digest.as_str());
        assert_eq!(chosen("amd64"), Some("linux/amd64/"));
        assert_eq!(chosen("arm64"), Some("linux/arm64/v8"));
        assert_eq!(chosen("riscv64"), None);
        let aliases = [entry("Linux", "x86_64", ""), entry("", "aarch64", "")];
        assert_eq!(
            ["amd64", "arm64"].map(|one| choose(&aliases, one)),
            aliases.each_ref().map(Some)
        );
        let bare = [Descriptor { digest: "bare".into(), ..Descriptor::default() }];
        assert_eq!(choose(&bare, "amd64").map(|one| one.digest.as_str()), Some("bare"));
    }

    #[test]
    fn a_chain_id_is_the_digest_of_two() {
        let ids = ["sha256:aa".to_owned(), "sha256:bb".to_owned()];
        assert_eq!(chain_ids(&ids), ["sha256:aa".to_owned(), sha256(b"sha256:aa sha256:bb")]);
        assert_eq!(chain_ids(&[]), Vec::<String>::new());
    }

    #[test]
    fn documents_tell_what_they_are() {
        let manifest = br#"{"schemaVersion":2,"config":{"digest":"c","size":1},"layers":[{"digest":"l","size":2}]}"#;
        let document = Document::parse(manifest).expect("a manifest");
        assert_eq!(document.kind(), OCI_MANIFEST);
        let mut labels: Vec<_> = document.gc_labels().into_iter().collect();
        labels.sort();
        assert_eq!(
            labels,
            [
                ("containerd.io/gc.ref.content.config".to_owned(), "c".to_owned()),
                ("containerd.io/gc.ref.content.l.0".to_owned(), "l".to_owned())
            ]
        );
        let refused = |bytes: &[u8]| Document::parse(bytes).expect_err("refused").to_string();
        assert!(refused(br#"{"schemaVersion":1}"#).contains("schema version 1"));
        assert!(refused(br#"{"schemaVersion":2}"#).contains("neither"));
        let both = br#"{"schemaVersion":2,"manifests":[],"layers":[{"digest":"l","size":2}]}"#;
        assert!(refused(both).contains("both"));
        let mislabeled =
            format!(r#"{{"schemaVersion":2,"mediaType":"{OCI_MANIFEST}","manifests":[]}}"#);
        assert!(refused(mislabeled.as_bytes()).contains("both"));
    }

    #[test]
    fn sizes_and_layers_that_cannot_be_are_refused() {
        let layers = |count: usize, size: i64| {
            let layers = vec![serde_json::json!({"digest": "l", "size": size}); count];
            let document = serde_json::json!({"schemaVersion": 2, "layers": layers,
                "config": {"digest": "c", "size": 1}});
            let parsed = Document::parse(document.to_string().as_bytes());
            parsed.err().map(|why| why.to_string()).unwrap_or_default()
        };
        assert_eq!(layers(500, i64::MAX), "");
        assert_eq!(layers(1, -1), "l has a size of -1 bytes");
        assert!(layers(501, 1).starts_with("the image has more than the maximum of 500 layers"));
    }

    #[test]
    fn a_configuration_may_have_nulls() {
        let file = br#"{"config":{"Cmd":["sh"],"Entrypoint":null,"User":"1"},"rootfs":{"type":"layers","diff_ids":["a"]}}"#;
        let config = ConfigFile::parse(file).expect("a configuration");
        assert_eq!(config.run_config().cmd, ["sh"]);
        assert_eq!(config.run_config().user, "1");
        assert_eq!(config.rootfs.diff_ids, ["a"]);
    }
}
