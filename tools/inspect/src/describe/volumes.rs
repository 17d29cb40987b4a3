//! Where volumes come from.

use serde_json::Value;
use skiff_proto::value::number;

use super::page::{Page, list, or, shown};
use super::storage;
use crate::fields::text;

pub fn volumes(page: &mut Page, space: &str, volumes: &Value) {
    if list(volumes).next().is_none() {
        return page.line(0, &format!("{space}Volumes:\t<none>"));
    }
    page.line(0, &format!("{space}Volumes:"));
    let indent = if space.is_empty() { "" } else { " " };
    for volume in list(volumes) {
        page.section(1, &format!("{indent}{}", text(volume, &["name"])));
        source(page, volume);
    }
}

/// Of a pod's volume, or of a PersistentVolume.
pub fn source(page: &mut Page, from: &Value) {
    let sources = from.as_object().into_iter().flatten();
    let found = sources
        .filter(|(_, value)| value.is_object())
        .find_map(|(key, value)| Some((key.as_str(), value, known(key)?)));
    let Some((key, source, kind)) = found else { return page.line(1, "<unknown>") };
    page.field(2, "Type", kind);
    let flag = |name: &str| (source[name] == true).to_string();
    let mut field = |title: &str, value: String| page.field(2, title, value);
    let text = |name: &str| text(source, &[name]).to_owned();
    match key {
        "hostPath" => {
            field("Path", text("path"));
            field("HostPathType", source["type"].as_str().unwrap_or("<none>").to_owned());
        }
        "emptyDir" => {
            field("Medium", text("medium"));
            field("SizeLimit", or(&shown(&source["sizeLimit"]), "<unset>").to_owned());
        }
        "secret" => {
            field("SecretName", text("secretName"));
            field("Optional", flag("optional"));
        }
        "configMap" => {
            field("Name", text("name"));
            field("Optional", flag("optional"));
        }
        "persistentVolumeClaim" => {
            field("ClaimName", text("claimName"));
            field("ReadOnly", flag("readOnly"));
        }
        "nfs" => {
            field("Server", text("server"));
            field("Path", text("path"));
            field("ReadOnly", flag("readOnly"));
        }
        "local" => field("Path", text("path")),
        "image" => {
            field("Reference", text("reference"));
            field("PullPolicy", text("pullPolicy"));
        }
        "csi" => csi(page, source),
        "ephemeral" => storage::template(page, 2, &source["volumeClaimTemplate"]),
        "downwardAPI" => downward(page, source),
        "projected" => list(&source["sources"]).for_each(|one| projected(page, one)),
        _ => {}
    }
}

fn known(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "hostPath" => "HostPath (a file or directory on the node)",
        "emptyDir" => "EmptyDir (scratch space that is deleted with the pod)",
        "secret" => "Secret (one file for each key of a Secret)",
        "configMap" => "ConfigMap (one file for each key of a ConfigMap)",
        "persistentVolumeClaim" => "PersistentVolumeClaim (the volume that a claim is bound to)",
        "ephemeral" => "EphemeralVolume (a claim that the pod owns, created from a template)",
        "nfs" => "NFS (a directory exported by an NFS server)",
        "local" => "LocalVolume (a disk or directory on one node)",
        "csi" => "CSI (storage that a CSI driver mounts)",
        "image" => "Image (the files of an OCI image, read-only)",
        "downwardAPI" => "DownwardAPI (fields of the pod, as files)",
        "projected" => "Projected (several sources combined in one directory)",
        _ => return None,
    })
}

fn csi(page: &mut Page, source: &Value) {
    page.field(2, "Driver", text(source, &["driver"]));
    page.field(2, "FSType", text(source, &["fsType"]));
    if let Some(handle) = source["volumeHandle"].as_str() {
        page.field(2, "VolumeHandle", handle);
    }
    page.field(2, "ReadOnly", (source["readOnly"] == true).to_string());
    let mut pairs = source["volumeAttributes"].as_object().into_iter().flatten();
    let pair = |(key, value): (&String, &Value)| format!("{key}={}", shown(value));
    page.field(2, "VolumeAttributes", pairs.next().map_or("<none>".to_owned(), pair));
    pairs.for_each(|one| page.line(2, &format!("\t{}", pair(one))));
}

fn downward(page: &mut Page, source: &Value) {
    page.section(2, "Items");
    for item in list(&source["items"]) {
        let from = match text(item, &["fieldRef", "fieldPath"]) {
            "" => text(item, &["resourceFieldRef", "resource"]),
            path => path,
        };
        page.line(3, &format!("{from} -> {}", text(item, &["path"])));
    }
}

fn projected(page: &mut Page, source: &Value) {
    let (secret, map) = (&source["secret"], &source["configMap"]);
    for (title, of) in [("SecretName", secret), ("ConfigMapName", map)] {
        if of.is_object() {
            page.field(2, title, text(of, &["name"]));
            page.field(2, "Optional", (of["optional"] == true).to_string());
        }
    }
    if source["downwardAPI"].is_object() {
        page.field(2, "DownwardAPI", "true");
    }
    let token = &source["serviceAccountToken"];
    if token.is_object() {
        let seconds = number(&token["expirationSeconds"]);
        page.field(2, "TokenExpirationSeconds", seconds.to_string());
    }
}
