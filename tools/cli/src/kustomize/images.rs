//! Images by name, and numbers of replicas.

use anyhow::bail;
use regex::Regex;
use serde_json::{Value, json};

use super::fields::FieldSpec;
use super::kustomization::{Image, Replicas};
use super::resource::Resource;

pub fn replicas(
    rule: &Replicas,
    specs: &[FieldSpec],
    resources: &mut [Resource],
) -> anyhow::Result<()> {
    let mut found = false;
    for spec in specs {
        for resource in resources.iter_mut() {
            if resource.is_known_as(|id| id.name == rule.name && spec.gvk().selects(id.gvk())) {
                spec.set(&mut resource.object, |_| json!(rule.count))?;
                found = true;
            }
        }
    }
    if !found {
        bail!("resource with name {} does not match a config with replicas", rule.name);
    }
    Ok(())
}

/// A rule, and the images that it is about.
struct Rule<'a> {
    new: &'a Image,
    pattern: Regex,
}

impl<'a> Rule<'a> {
    /// The name is a regular expression for the whole image; tag and digest may be left out.
    fn new(new: &'a Image) -> anyhow::Result<Self> {
        let whole = |name: &str| Regex::new(&format!("^{name}(:[^/@]*)?(@.*)?$"));
        // Go takes the braces of `{{image}}` as they stand.
        let pattern = whole(&new.name).or_else(|_| whole(&regex::escape(&new.name)))?;
        Ok(Self { new, pattern })
    }
}

pub fn image(rule: &Image, specs: &[FieldSpec], resources: &mut [Resource]) -> anyhow::Result<()> {
    let rule = &Rule::new(rule)?;
    for resource in resources.iter_mut().filter(|one| one.id().kind != "CustomResourceDefinition") {
        containers(&mut resource.object, rule);
        for spec in specs {
            spec.visit(&mut resource.object, None, &mut |image| {
                anyhow::ensure!(!image.is_object() && !image.is_array(), "expected a scalar");
                change(image, rule);
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Wherever there are containers: custom kinds have them, too.
fn containers(value: &mut Value, rule: &Rule<'_>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| containers(item, rule)),
        Value::Object(fields) => {
            for (key, value) in fields {
                if matches!(key.as_str(), "containers" | "initContainers") {
                    let list = value.as_array_mut().into_iter().flatten();
                    list.filter_map(|container| container.get_mut("image"))
                        .for_each(|image| change(image, rule));
                }
                containers(value, rule);
            }
        }
        _ => {}
    }
}

fn change(image: &mut Value, rule: &Rule<'_>) {
    let changed = image.as_str().and_then(|image| changed(image, rule));
    if let Some(changed) = changed {
        *image = changed.into();
    }
}

/// `None`: it is another image.
fn changed(image: &str, Rule { new: rule, pattern }: &Rule<'_>) -> Option<String> {
    let (rest, digest) = image.split_once('@').unwrap_or((image, ""));
    // A colon before the last slash is that of a registry's port.
    let colon = rest.rfind(':').filter(|at| !rest[*at..].contains('/'));
    let (name, tag) = colon.map_or((rest, ""), |at| (&rest[..at], &rest[at + 1..]));
    if !pattern.is_match(image) {
        return None;
    }
    let name = if rule.new_name.is_empty() { name } else { &rule.new_name };
    let (tag, digest) = match (rule.new_tag.as_str(), rule.digest.as_str()) {
        ("", "") if !rule.tag_suffix.is_empty() => (format!("{tag}{}", rule.tag_suffix), ""),
        ("", "") => (tag.to_owned(), digest),
        (new_tag, digest) => (new_tag.to_owned(), digest),
    };
    let tag = if tag.is_empty() { tag } else { format!(":{tag}") };
    let digest = if digest.is_empty() { String::new() } else { format!("@{digest}") };
    Some(format!("{name}{tag}{digest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_tags_and_digests() {
        let rule = |name: &str, new_name: &str, new_tag: &str, digest: &str| Image {
            name: name.into(),
            new_name: new_name.into(),
            new_tag: new_tag.into(),
            digest: digest.into(),
            ..Image::default()
        };
        for (image, rule, expected) in [
            ("nginx", rule("nginx", "", "2", ""), Some("nginx:2")),
            ("nginx:1", rule("nginx", "r:5000/web", "", ""), Some("r:5000/web:1")),
            ("r:5000/web:1", rule("r:5000/web", "", "2", ""), Some("r:5000/web:2")),
            ("r:5000/web", rule("r", "", "2", ""), None),
            ("web:1@sha256:a", rule("web", "", "2", ""), Some("web:2")),
            ("web:1", rule("web", "", "", "sha256:b"), Some("web@sha256:b")),
            ("nginx:1", rule("nginx:1", "", "2", ""), Some("nginx:2")),
            ("nginx:12", rule("nginx:1", "", "2", ""), None),
            ("nginx-x:1", rule("nginx.*", "", "2", ""), Some("nginx-x:2")),
            ("{{web}}", rule("{{web}}", "web", "", ""), Some("web")),
        ] {
            let rule = Rule::new(&rule).expect("a rule");
            assert_eq!(changed(image, &rule).as_deref(), expected, "{image}");
        }
    }
}
