//! Reads what cells are made of. Half of a pod is about its containers' environment, probes and
//! volumes, which no cell shows: they are passed over, since a table may have thousands of rows.

use serde_json::{Map, Value};
use skiff_proto::json::{Next, Reader, Syntax};

/// An object without what no cell of a built-in kind shows.
pub fn read(json: &[u8]) -> Result<Value, Syntax> {
    let text = std::str::from_utf8(json).map_err(|error| error.to_string())?;
    seen(&[], &mut Reader::new(text))
}

/// What is not shown of the value of `key`, or of the elements in it. These keys hold nothing that
/// users name themselves: a label may be called `env`.
fn unseen_below(key: &str) -> &'static [&'static str] {
    match key {
        "metadata" => &["generation", "managedFields", "resourceVersion", "uid"],
        "spec" => &[
            "affinity",
            "dnsPolicy",
            "enableServiceLinks",
            "preemptionPolicy",
            "priority",
            "schedulerName",
            "securityContext",
            "serviceAccount",
            "serviceAccountName",
            "terminationGracePeriodSeconds",
            "tolerations",
            "topologySpreadConstraints",
            "volumes",
        ],
        "status" => &["hostIPs", "images", "podIPs", "qosClass"],
        "containerStatuses" | "initContainerStatuses" => {
            &["allocatedResources", "containerID", "image", "imageID", "resources", "volumeMounts"]
        }
        "containers" | "initContainers" => &[
            "args",
            "command",
            "env",
            "envFrom",
            "lifecycle",
            "livenessProbe",
            "ports",
            "readinessProbe",
            "resources",
            "securityContext",
            "startupProbe",
            "volumeMounts",
        ],
        _ => &[],
    }
}

/// The next value of the text without the members of these names, and theirs.
fn seen(unseen: &[&str], text: &mut Reader<'_>) -> Result<Value, Syntax> {
    let mut first = true;
    match text.peek()? {
        Next::Object => {
            let mut object = Map::new();
            text.enter()?;
            while let Some(key) = text.key(first)? {
                first = false;
                if unseen.contains(&&*key) {
                    text.skip()?;
                    continue;
                }
                let value = seen(unseen_below(&key), text)?;
                object.insert(key.into_owned(), value);
            }
            Ok(object.into())
        }
        Next::Array => {
            let mut elements = Vec::new();
            text.enter()?;
            while text.element(first)? {
                first = false;
                elements.push(seen(unseen, text)?);
            }
            Ok(elements.into())
        }
        Next::String => Ok(text.string()?.into_owned().into()),
        Next::Number | Next::Bool | Next::Null => text.any(),
    }
}
