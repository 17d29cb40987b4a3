//! Files of a volume that lie over each other: the later one wins, or the volume cannot be made.

use serde_json::Value;

use crate::validation::{list, text};

struct File<'a> {
    path: &'a str,
    /// Of a projected volume: what it comes from.
    source: String,
}

impl File<'_> {
    fn told(&self) -> String {
        match self.source.as_str() {
            "" => format!("{:?}", self.path),
            source => format!("{:?} ({source})", self.path),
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
            ("Projected".to_owned(), sources.iter().flat_map(of_source).collect())
        } else if let Some((shown, source)) = single(volume) {
            (shown, files(source, ""))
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
fn single(volume: &Value) -> Option<(String, &Value)> {
    if let Some(source) = volume.get("configMap") {
        return Some((format!("ConfigMap {:?}", text(source, "name")), source));
    }
    if let Some(source) = volume.get("secret") {
        return Some((format!("Secret {:?}", text(source, "secretName")), source));
    }
    volume.get("downwardAPI").map(|source| ("DownwardAPI".to_owned(), source))
}

fn of_source(source: &Value) -> Vec<File<'_>> {
    if let Some(token) = source.get("serviceAccountToken") {
        return vec![File { path: trimmed(token), source: "ServiceAccountToken".to_owned() }];
    }
    if let Some(bundle) = source.get("clusterTrustBundle") {
        let by = if bundle.get("name").is_some() { "name" } else { "signerName" };
        let source = format!("ClusterTrustBundle {:?}", text(bundle, by));
        return vec![File { path: trimmed(bundle), source }];
    }
    for (key, kind) in [("configMap", "ConfigMap"), ("secret", "Secret")] {
        if let Some(of) = source.get(key) {
            return files(of, &format!("{kind} {:?}", text(of, "name")));
        }
    }
    source.get("downwardAPI").map(|of| files(of, "DownwardAPI")).unwrap_or_default()
}

fn files<'a>(of: &'a Value, source: &str) -> Vec<File<'a>> {
    let items = list(of, "items").iter();
    items.map(|item| File { path: trimmed(item), source: source.to_owned() }).collect()
}

fn trimmed(item: &Value) -> &str {
    text(item, "path").trim_end_matches('/')
}
