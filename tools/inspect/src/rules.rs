//! The rules of roles, a line for each thing that they are about. Pure.

use serde_json::Value;

pub const HEADER: [&str; 4] = ["Resources", "Non-Resource URLs", "Resource Names", "Verbs"];

/// What one line is about; its verbs are those of all rules about the same.
#[derive(Debug, Default, PartialEq)]
struct Line {
    group: Option<String>,
    resource: String,
    url: Option<String>,
    name: Option<String>,
    verbs: Vec<String>,
}

fn texts(value: &Value) -> Vec<String> {
    let list = value.as_array().into_iter().flatten();
    list.filter_map(Value::as_str).map(str::to_owned).collect()
}

fn bracketed(text: &Option<String>) -> String {
    format!("[{}]", text.as_deref().unwrap_or_default())
}

impl Line {
    /// kubectl's order is that of this text.
    fn key(&self) -> String {
        let resource = Some(self.resource.clone());
        let parts = [&self.group, &resource, &self.name, &self.url].map(bracketed);
        format!("[{}],{}", self.verbs.join(" "), parts.join(","))
    }

    /// `pods/log`, `deployments.apps/scale`
    fn cells(&self) -> Vec<String> {
        let (resource, part) = match self.resource.split_once('/') {
            Some((resource, part)) => (resource, format!("/{part}")),
            None => (self.resource.as_str(), String::new()),
        };
        let group = self.group.as_ref().filter(|group| !group.is_empty());
        let group = group.map(|group| format!(".{group}")).unwrap_or_default();
        let verbs = format!("[{}]", self.verbs.join(" "));
        vec![format!("{resource}{group}{part}"), bracketed(&self.url), bracketed(&self.name), verbs]
    }
}

pub fn rows(rules: &Value) -> Vec<Vec<String>> {
    let mut lines: Vec<Line> = Vec::new();
    for rule in rules.as_array().into_iter().flatten() {
        let verbs = texts(&rule["verbs"]);
        let names = match texts(&rule["resourceNames"]) {
            names if names.is_empty() => vec![None],
            names => names.into_iter().map(Some).collect(),
        };
        for group in texts(&rule["apiGroups"]) {
            for resource in texts(&rule["resources"]) {
                for name in &names {
                    let (group, name) = (Some(group.clone()), name.clone());
                    let resource = resource.clone();
                    add(&mut lines, Line { group, resource, name, ..Line::default() }, &verbs);
                }
            }
        }
        for url in texts(&rule["nonResourceURLs"]) {
            // Each verb by itself.
            for verb in &verbs {
                let (url, verbs) = (Some(url.clone()), vec![verb.clone()]);
                lines.push(Line { url, verbs, ..Line::default() });
            }
        }
    }
    lines.sort_by_cached_key(Line::key);
    lines.iter().map(Line::cells).collect()
}

fn add(lines: &mut Vec<Line>, line: Line, verbs: &[String]) {
    let about = |one: &Line| {
        (&one.group, &one.resource, &one.name) == (&line.group, &line.resource, &line.name)
    };
    let at = lines.iter().position(about).unwrap_or(lines.len());
    if at == lines.len() {
        lines.push(line);
    }
    let known = &mut lines[at].verbs;
    known.extend(verbs.iter().filter(|verb| !known.contains(verb)).cloned().collect::<Vec<_>>());
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_thing_has_a_line() {
        let rules = json!([
            {"verbs": ["get", "list"], "apiGroups": ["", "apps"], "resources": ["pods", "x/scale"]},
            {"verbs": ["list", "watch"], "apiGroups": [""], "resources": ["pods"]},
            {"verbs": ["get"], "apiGroups": [""], "resources": ["pods"], "resourceNames": ["web"]},
            {"verbs": ["get"], "nonResourceURLs": ["/healthz"]},
        ]);
        let told: Vec<String> = rows(&rules).iter().map(|row| row.join(" ")).collect();
        assert_eq!(
            told,
            [
                "pods [] [] [get list watch]",
                "x/scale [] [] [get list]",
                "pods.apps [] [] [get list]",
                "x.apps/scale [] [] [get list]",
                " [/healthz] [] [get]",
                "pods [] [web] [get]",
            ]
        );
    }
}
