//! Files of a volume that lie over each other: the later one wins, or the volume cannot be made.

use std::fmt;

use serde_json::Value;

use crate::validation::{list, text};

struct File<'a> {
    path: &'a str,
    /// Of a projected volume: what it comes from.
    source: Option<Source<'a>>,
}

#[derive(Clone, Copy)]
struct Source<'a> {
    kind: &'static str,
    name: Option<&'a str>,
}

const DOWNWARD_API: Source<'static> = Source { kind: "DownwardAPI", name: None };

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name {
            Some(name) => write!(f, "{} {name:?}", self.kind),
            None => f.write_str(self.kind),
        }
    }
}

impl File<'_> {
    fn told(&self) -> String {
        match self.source {
            None => format!("{:?}", self.path),
            Some(source) => format!("{:?} ({source})", self.path),
        }
    }

    fn overlaps(&self, other: &File<'_>) -> bool {
        let below = |file: &str, folder: &str| {
            file.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        below(self.path, other.path) || below(other.path, self.path)
    }
}

pub(super) fn warn(out: &mut Vec<String>, volumes: &[Value]) {
    for volume in volumes {
        let name = text(volume, "name");
        let (shown, files) = if let Some(projected) = volume.get("projected") {
            let sources = list(projected, "sources");
            if sources.iter().any(|source| source.as_object().is_none_or(|s| s.is_empty())) {
                out.push(format!("volume {name:?} (Projected) has no sources provided"));
            }
            (Source { kind: "Projected", name: None }, sources.iter().flat_map(of_source).collect())
        } else if let Some((shown, source)) = single(volume) {
            (shown, files(source, None))
        } else {
            continue;
        };
        let mut before: Vec<File<'_>> = Vec::new();
        for file in files.into_iter().filter(|file| !file.path.is_empty()) {
            out.extend(before.iter().filter(|other| file.overlaps(other)).map(|other| {
                let (one, other) = (file.told(), other.told());
                format!("volume {name:?} ({shown}): overlapping paths: {one} with {other}")
            }));
            before.push(file);
        }
    }
}

/// A volume of one source, and how it is called.
fn single(volume: &Value) -> Option<(Source<'_>, &Value)> {
    if let Some(source) = volume.get("configMap") {
        return Some((Source { kind: "ConfigMap", name: Some(text(source, "name")) }, source));
    }
    if let Some(source) = volume.get("secret") {
        return Some((Source { kind: "Secret", name: Some(text(source, "secretName")) }, source));
    }
    volume.get("downwardAPI").map(|source| (DOWNWARD_API, source))
}

fn of_source(source: &Value) -> Vec<File<'_>> {
    if let Some(token) = source.get("serviceAccountToken") {
        return vec![File {
            path: trimmed(token),
            source: Some(Source { kind: "ServiceAccountToken", name: None }),
        }];
    }
    if let Some(bundle) = source.get("clusterTrustBundle") {
        let by = if bundle.get("name").is_some() { "name" } else { "signerName" };
        let source = Some(Source { kind: "ClusterTrustBundle", name: Some(text(bundle, by)) });
        return vec![File { path: trimmed(bundle), source }];
    }
    for (key, kind) in [("configMap", "ConfigMap"), ("secret", "Secret")] {
        if let Some(of) = source.get(key) {
            return files(of, Some(Source { kind, name: Some(text(of, "name")) }));
        }
    }
    source.get("downwardAPI").map(|of| files(of, Some(DOWNWARD_API))).unwrap_or_default()
}

fn files<'a>(of: &'a Value, source: Option<Source<'a>>) -> Vec<File<'a>> {
    let items = list(of, "items").iter();
    items.map(|item| File { path: trimmed(item), source }).collect()
}

fn trimmed(item: &Value) -> &str {
    text(item, "path").trim_end_matches('/')
}
