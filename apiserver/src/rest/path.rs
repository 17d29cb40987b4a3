//! What a path is about. Pure.

use percent_encoding::percent_decode_str;
use skiff_client::Target;
use skiff_proto::Resource;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Path {
    /// `/api/v1/namespaces/default/pods/web/log`
    Objects(Target),
    Discovery(Level),
    /// Health, version, metrics, or nothing that is known.
    Server,
}

/// What discovery is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Level {
    /// `/api`: the group without a name
    Legacy,
    /// `/apis`
    Groups,
    /// `/apis/apps`
    Group(String),
    /// `/api/v1`, `/apis/apps/v1`
    Version { group: String, version: String },
}

/// What `/api/v1/namespaces/NAME/...` may end with and still be about the namespace itself.
const OF_NAMESPACES: [&str; 7] =
    ["status", "finalize", "history", "connections", "usage", "volumes", "copies"];

impl Path {
    pub fn parse(path: &str) -> Self {
        let parts = path.split('/').filter(|part| !part.is_empty());
        let parts = parts.map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned());
        let parts: Vec<String> = parts.collect();
        let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
        let version = |group: &str, version: &str| {
            let (group, version) = (group.to_owned(), version.to_owned());
            Self::Discovery(Level::Version { group, version })
        };
        match parts.as_slice() {
            ["api"] => Self::Discovery(Level::Legacy),
            ["apis"] => Self::Discovery(Level::Groups),
            ["apis", group] => Self::Discovery(Level::Group((*group).to_owned())),
            ["api", v] => version("", v),
            ["apis", group, v] => version(group, v),
            ["api", version, rest @ ..] => Self::Objects(target("", version, rest)),
            ["apis", group, version, rest @ ..] => Self::Objects(target(group, version, rest)),
            _ => Self::Server,
        }
    }

    /// What `/api/v1/watch/...` is about: the older way to say `?watch=1`.
    pub fn watched(&self) -> Option<Target> {
        let Self::Objects(Target { resource, namespace, name, subresource }) = self else {
            return None;
        };
        if resource.plural != "watch" || !namespace.is_empty() || name.is_empty() {
            return None;
        }
        let rest = std::iter::once(&**name).chain(subresource.split_terminator('/'));
        let watched = target(&resource.group, &resource.version, &rest.collect::<Vec<_>>());
        watched.subresource.is_empty().then_some(watched)
    }
}

fn target(group: &str, version: &str, rest: &[&str]) -> Target {
    let (namespace, rest) = match rest {
        // A custom resource can have the name of one of skiff's own subresources.
        ["namespaces", _, subresource]
            if OF_NAMESPACES[..if group.is_empty() { OF_NAMESPACES.len() } else { 2 }]
                .contains(subresource) =>
        {
            ("", rest)
        }
        ["namespaces", namespace, rest @ ..] if !rest.is_empty() => (*namespace, rest),
        _ => ("", rest),
    };
    let plural = rest.first().copied().unwrap_or_default();
    let resource = match skiff_kinds::find(group, version, plural) {
        Some(kind) if !version.is_empty() => kind.resource.clone(),
        _ => Resource {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            plural: plural.to_owned().into(),
        },
    };
    Target {
        resource,
        namespace: namespace.to_owned(),
        name: rest.get(1).copied().unwrap_or_default().to_owned(),
        subresource: rest.get(2..).unwrap_or_default().join("/"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_proto::resource::{DEPLOYMENTS, NAMESPACES, PODS};

    #[test]
    fn objects() {
        let log = Target::one(&PODS, "a", "web").subresource("log");
        let finalize = Target::one(&NAMESPACES, "", "a").subresource("finalize");
        let custom = Resource::new("example.org", "v1", "widgets");
        for (path, target) in [
            ("/api/v1/pods", Target::all(&PODS, "")),
            ("/api/v1/namespaces/a/pods/", Target::all(&PODS, "a")),
            ("/api/v1/namespaces/a/pods/web/log", log),
            ("/api/v1/namespaces", Target::all(&NAMESPACES, "")),
            ("/api/v1/namespaces/a", Target::one(&NAMESPACES, "", "a")),
            ("/api/v1/namespaces/a/finalize", finalize),
            ("/apis/apps/v1/namespaces/a/deployments/w", Target::one(&DEPLOYMENTS, "a", "w")),
            ("/apis/example.org/v1/widgets/a%3Ab", Target::one(&custom, "", "a:b")),
        ] {
            assert_eq!(Path::parse(path), Path::Objects(target), "{path}");
        }
    }

    #[test]
    fn the_older_way_to_watch() {
        for (path, watched) in [
            ("/api/v1/watch/pods", Some(Target::all(&PODS, ""))),
            ("/api/v1/watch/namespaces/a/pods/web", Some(Target::one(&PODS, "a", "web"))),
            ("/api/v1/watch/namespaces/a/pods/web/exec", None),
            ("/api/v1/namespaces/a/watch/pods", None),
        ] {
            assert_eq!(Path::parse(path).watched(), watched, "{path}");
        }
    }

    #[test]
    fn everything_else() {
        let version = |group: &str| Level::Version { group: group.into(), version: "v1".into() };
        for (path, level) in [
            ("/api", Level::Legacy),
            ("/apis/", Level::Groups),
            ("/apis/apps", Level::Group("apps".into())),
            ("/api/v1", version("")),
            ("/apis/apps/v1", version("apps")),
        ] {
            assert_eq!(Path::parse(path), Path::Discovery(level), "{path}");
        }
        for path in ["/", "/healthz", "/version/", "/no/such/thing"] {
            assert_eq!(Path::parse(path), Path::Server, "{path}");
        }
    }
}
