//! `set image`.

use serde_json::{Value, json};

use super::{Change, containers};
use crate::connect::Session;
use crate::verbs::objects;

pub async fn run(session: &Session, words: &[String], change: &Change) -> anyhow::Result<i32> {
    let (resources, images) = objects::split(words, "image")?;
    if images.is_empty() {
        anyhow::bail!("at least one image update is required");
    }
    if images.len() > 1 && images.iter().any(|pair| pair.starts_with("*=")) {
        anyhow::bail!(
            "all containers are already specified by *, but saw more than one container_name=container_image pairs"
        );
    }
    let mut missing = Vec::new();
    let edit = |object: &mut Value| edit(object, &images).map(|errors| missing.extend(errors));
    let code = change.run(session, &resources, "image updated", edit).await?;
    Ok(code.max(objects::outcome(&missing)))
}

/// Sets the images of the containers that exist. Returns an error for each of the others.
pub fn edit(object: &mut Value, images: &[String]) -> anyhow::Result<Vec<anyhow::Error>> {
    let mut missing = Vec::new();
    for pair in images {
        let Some((name, image)) = pair.split_once('=') else {
            anyhow::bail!("invalid image format: {pair}");
        };
        let mut found = containers(object, "*")?;
        found.retain(|container| name == "*" || container["name"] == name);
        if found.is_empty() {
            missing.push(anyhow::anyhow!("unable to find container named {name:?}"));
        }
        for container in found {
            container["image"] = json!(image);
        }
    }
    Ok(missing)
}
