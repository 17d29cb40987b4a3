//! `set env --list --resolve`: what variables are that come from other objects, from the pod
//! template's own fields, or from what a container may use.

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use skiff_client::Target;
use skiff_proto::Quantity;
use skiff_proto::resource::{CONFIG_MAPS, SECRETS};

use crate::connect::Session;
use crate::manifest::text;

/// `from` is a variable's `valueFrom`, `object` what the container belongs to.
pub async fn value(
    session: &Session,
    from: &Value,
    object: &Value,
    container: &Value,
) -> anyhow::Result<String> {
    let (source, of) =
        from.as_object().and_then(|from| from.iter().next()).context("invalid valueFrom")?;
    let (name, key) = (text(of, &["name"]), text(of, &["key"]));
    match source.as_str() {
        "secretKeyRef" => {
            let secret = fetched(session, &Target::one(&SECRETS, &session.namespace, name)).await?;
            let data = secret["data"][key].as_str();
            let data = data.with_context(|| format!("key {key} not found in secret {name}"))?;
            Ok(String::from_utf8_lossy(&STANDARD.decode(data)?).into_owned())
        }
        "configMapKeyRef" => {
            let map =
                fetched(session, &Target::one(&CONFIG_MAPS, &session.namespace, name)).await?;
            let value = map["data"][key].as_str().map(str::to_owned);
            value.with_context(|| format!("key {key} not found in config map {name}"))
        }
        "fieldRef" => field(object, text(of, &["fieldPath"])),
        "resourceFieldRef" => resource(of, container),
        _ => bail!("invalid valueFrom"),
    }
}

async fn fetched(session: &Session, target: &Target) -> anyhow::Result<Value> {
    Ok(session.api.get(target).await?.parse()?)
}

/// Of the metadata alone: nothing here runs.
fn field(object: &Value, path: &str) -> anyhow::Result<String> {
    let meta = &object["metadata"];
    if let Some((map, key)) = path.strip_suffix("']").and_then(|path| path.split_once("['")) {
        return match map {
            "metadata.annotations" => Ok(text(meta, &["annotations", key]).to_owned()),
            "metadata.labels" => Ok(text(meta, &["labels", key]).to_owned()),
            _ => bail!("fieldPath {path:?} does not support subscript"),
        };
    }
    match path {
        "metadata.name" | "metadata.namespace" | "metadata.uid" => {
            Ok(text(object, &path.split('.').collect::<Vec<_>>()).to_owned())
        }
        "metadata.annotations" | "metadata.labels" => {
            let pairs = meta[&path["metadata.".len()..]].as_object().into_iter().flatten();
            let lines: Vec<String> = pairs.map(|(key, value)| format!("{key}={value}")).collect();
            Ok(lines.join("\n"))
        }
        _ => bail!("unsupported fieldPath: {path}"),
    }
}

/// In units of the divisor, rounded up.
fn resource(of: &Value, container: &Value) -> anyhow::Result<String> {
    let name = text(of, &["resource"]);
    let known = name.split_once('.').filter(|(kind, name)| {
        matches!(*kind, "limits" | "requests")
            && (matches!(*name, "cpu" | "memory" | "ephemeral-storage")
                || name.starts_with("hugepages-"))
    });
    let Some((kind, resource)) = known else { bail!("Unsupported container resource : {name}") };
    let amount =
        |value: &Value| value.as_str().and_then(Quantity::parse).unwrap_or_default().nanos();
    let divisor = match amount(&of["divisor"]) {
        0 => Quantity::from_value(1).nanos(),
        divisor => divisor,
    };
    let amount = amount(&container["resources"][kind][resource]);
    Ok((amount / divisor + i128::from(amount % divisor > 0)).to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_and_resources_as_kubectl_has_them() {
        let object = json!({"metadata": {"name": "web", "labels": {"a": "b", "c": "d"}}});
        let field = |path: &str| field(&object, path).map_err(|why| why.to_string());
        assert_eq!(field("metadata.name").as_deref(), Ok("web"));
        assert_eq!(field("metadata.labels['c']").as_deref(), Ok("d"));
        assert_eq!(field("metadata.labels").as_deref(), Ok("a=\"b\"\nc=\"d\""));
        assert_eq!(field("status.podIP"), Err("unsupported fieldPath: status.podIP".to_owned()));
        let container = json!({"resources": {"limits": {"cpu": "1500m", "memory": "64Mi"}}});
        let resource = |of: Value| resource(&of, &container).map_err(|why| why.to_string());
        assert_eq!(resource(json!({"resource": "limits.cpu"})).as_deref(), Ok("2"));
        let memory = json!({"resource": "limits.memory", "divisor": "1Mi"});
        assert_eq!(resource(memory).as_deref(), Ok("64"));
        assert!(resource(json!({"resource": "limits.gpu"})).is_err());
    }
}
