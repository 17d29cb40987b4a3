//! `patch`.

use bytes::Bytes;
use clap::Args;
use serde_json::Value;
use skiff_client::Patch;

use super::objects::{Chosen, Found, outcome};
use super::writing::{Writer, Writing};
use crate::connect::{Session, explain};
use crate::manifest;

/// Of a file with a patch.
const MAX_PATCH_BYTES: u64 = 64 << 20;

#[derive(Debug, Args)]
pub struct PatchArgs {
    /// Object to patch, as TYPE NAME or TYPE/NAME
    #[arg(value_name = "RESOURCE")]
    resources: Vec<String>,
    /// Patch to apply, as JSON or YAML
    #[arg(short = 'p', long, default_value = "", hide_default_value = true)]
    patch: String,
    /// Read the patch from this file
    #[arg(long, default_value = "", hide_default_value = true, value_name = "FILE")]
    patch_file: String,
    /// Patch format: strategic, merge or json
    #[arg(long = "type", default_value = "strategic", value_name = "TYPE")]
    kind: String,
    /// Act on a subresource: status or scale
    #[arg(long, default_value = "", hide_default_value = true, value_name = "NAME")]
    subresource: String,
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    writing: Writing,
}

impl PatchArgs {
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let text = self.text()?;
        let tree: Value = manifest::value(&text)
            .map_err(|why| anyhow::anyhow!("unable to parse {text:?}: {why}"))?;
        let body = Bytes::from(tree.to_string());
        let patch = match self.kind.to_lowercase().as_str() {
            "strategic" => Patch::Strategic(body),
            "merge" => Patch::Merge(body),
            "json" => Patch::Json(body),
            _ => anyhow::bail!("--type must be one of [json merge strategic], not {:?}", self.kind),
        };
        let writer = self.writing.writer("kubectl-patch")?;
        let (all, mut errors) = self.chosen.found(session, &self.resources).await?;
        if all.is_empty() && errors.is_empty() {
            anyhow::bail!("no objects passed to patch");
        }
        for found in all {
            errors.extend(self.one(session, &writer, found, &patch).await.err());
        }
        Ok(outcome(&errors))
    }

    fn text(&self) -> anyhow::Result<String> {
        match (self.patch.as_str(), self.patch_file.as_str()) {
            ("", "") => anyhow::bail!(
                "must specify --patch or --patch-file containing the contents of the patch"
            ),
            (text, "") => Ok(text.to_owned()),
            ("", path) => std::fs::File::open(path)
                .and_then(|file| {
                    skiff_kit::text::read_from(
                        file,
                        MAX_PATCH_BYTES,
                        skiff_kit::text::Format::Commented,
                    )
                })
                .map_err(|error| anyhow::anyhow!("unable to read patch file: {path}: {error}")),
            _ => anyhow::bail!("cannot specify --patch and --patch-file together"),
        }
    }

    async fn one(
        &self,
        session: &Session,
        writer: &Writer,
        found: Found,
        patch: &Patch,
    ) -> anyhow::Result<()> {
        let after = match self.chosen.local || self.writing.is_client() {
            true => patched(&found, patch)?,
            false => {
                let target = found.target.clone().subresource(&self.subresource);
                writer.patch(session, &target, patch.clone()).await?
            }
        };
        let same = match self.subresource.as_str() {
            "" => after == found.object,
            _ => {
                after["metadata"]["resourceVersion"] == found.object["metadata"]["resourceVersion"]
            }
        };
        writer.report(&found.info, &after, if same { "patched (no change)" } else { "patched" })
    }
}

/// By this program alone.
pub(super) fn patched(found: &Found, patch: &Patch) -> anyhow::Result<Value> {
    let mut object = found.object.clone();
    let resource = &found.info.resource;
    match patch {
        Patch::Merge(body) => json_patch::merge(&mut object, &serde_json::from_slice(body)?),
        Patch::Json(body) => {
            let operations: json_patch::Patch = serde_json::from_slice(body)?;
            json_patch::patch(&mut object, &operations)?;
        }
        Patch::Strategic(body) | Patch::Apply { json: body, .. } => {
            let kind = skiff_kinds::find(&resource.group, &resource.version, &resource.plural);
            let Some(kind) = kind else {
                anyhow::bail!(
                    "strategic merge patch is not supported for {}, Kind={} locally, try --type merge",
                    resource.api_version(),
                    found.info.kind
                );
            };
            kind.strategic_merge(&mut object, &serde_json::from_slice(body)?).map_err(explain)?;
        }
    }
    Ok(object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_client::Target;

    use super::*;

    #[test]
    fn every_kind_of_patch_works_without_a_server() {
        let info = crate::columns::tests::info("Pod");
        let object = json!({"spec": {"containers": [{"name": "a", "image": "x"}]}});
        let found = Found { target: Target::one(&info.resource, "n", "p"), info, object };
        let image = |patch: Patch| {
            let patched = patched(&found, &patch).expect("patches");
            patched["spec"]["containers"][0]["image"].as_str().map(str::to_owned)
        };
        let containers = json!({"spec": {"containers": [{"name": "a", "image": "y"}]}}).to_string();
        assert_eq!(image(Patch::Strategic(containers.clone().into())).as_deref(), Some("y"));
        assert_eq!(image(Patch::Merge(containers.into())).as_deref(), Some("y"));
        let operations =
            json!([{"op": "replace", "path": "/spec/containers/0/image", "value": "z"}]);
        assert_eq!(image(Patch::Json(operations.to_string().into())).as_deref(), Some("z"));
    }
}
