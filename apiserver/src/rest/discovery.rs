//! Which kinds there are: group by group, or all in one document for clients that know it. Made
//! when asked; a client that has the same already is told so by its tag.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use skiff_kinds::custom::definition::version_order;
use skiff_kinds::reviews::{self, Review};
use skiff_kinds::{Catalog, KindRef, measured};
use skiff_proto::Resource;
use skiff_proto::model::ApiService;
use tonic::body::Body;

use super::path::Level;
use super::{Answer, Asked, accept, aggregated, not_found, reply};
use crate::core::Core;

const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

pub async fn answer(asked: Asked, level: &Level) -> Answer {
    let kinds = kinds(&asked.core.catalog());
    let is_own = |group: &str, version: &str| {
        let mut resources = kinds.iter().map(Served::resource);
        resources.any(|own| own.group == group && own.version == version)
    };
    if let Level::Version { group, version } = level
        && !is_own(group, version)
    {
        let (group, version) = (group.clone().into(), version.clone().into());
        let of = Resource { group, version, plural: "".into() };
        let by = asked.core.egress().extension(&of).await?.ok_or_else(not_found)?;
        return aggregated::pass_on(asked, by).await;
    }
    let Asked { core, user, request } = asked;
    let header = |name| {
        let value = request.headers().get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default().to_owned()
    };
    let (accepted, known) = (header(header::ACCEPT), header(header::IF_NONE_MATCH));
    drop(request);
    let others = match level {
        Level::Groups | Level::Group(_) => core.egress().extensions().await?,
        Level::Legacy | Level::Version { .. } => Vec::new(),
    };
    let in_one = accept::prefers(&accepted, "APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2");
    let document = match level {
        Level::Legacy if in_one => all(kinds.iter().filter(|kind| group(kind).is_empty())),
        Level::Groups if in_one => {
            let mut document = all(kinds.iter().filter(|kind| !group(kind).is_empty()));
            if let Some(groups) = document["items"].as_array_mut() {
                aggregated::discovery::add_discovered(&core, &user, groups, &others).await;
            }
            document
        }
        Level::Legacy => legacy(&core),
        Level::Groups => {
            let groups = groups(&kinds, &others);
            json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
        }
        Level::Group(name) => {
            let mut found = groups(&kinds, &others).into_iter();
            let mut document = found.find(|group| group["name"] == **name).ok_or_else(not_found)?;
            document["kind"] = "APIGroup".into();
            document["apiVersion"] = "v1".into();
            document
        }
        Level::Version { group, version } => {
            resources(&kinds, group, version).ok_or_else(not_found)?
        }
    };
    let in_one = in_one && matches!(level, Level::Legacy | Level::Groups);
    let content_type = if in_one { AGGREGATED } else { "application/json" };
    Ok(tagged(content_type, document.to_string(), &known))
}

/// The document, or 304 for a client that has it.
fn tagged(content_type: &'static str, document: String, known: &str) -> Response<Body> {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&document);
    let tag = format!("\"{hash:016X}\"");
    let mut response = match known.contains(&tag) {
        true => reply::whole(StatusCode::NOT_MODIFIED, content_type, ""),
        false => reply::whole(StatusCode::OK, content_type, document),
    };
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    if let Ok(tag) = HeaderValue::from_str(&tag) {
        headers.insert(header::ETAG, tag);
    }
    response
}

/// What a client can ask for.
#[derive(Clone)]
enum Served {
    Stored(KindRef),
    Measured(KindRef),
    Review(&'static Review),
}

impl Served {
    /// None for a review, which has neither short names nor categories nor subresources.
    fn kind(&self) -> Option<&KindRef> {
        match self {
            Self::Stored(kind) | Self::Measured(kind) => Some(kind),
            Self::Review(_) => None,
        }
    }

    fn resource(&self) -> &Resource {
        match self {
            Self::Stored(kind) | Self::Measured(kind) => kind.resource(),
            Self::Review(review) => &review.resource,
        }
    }

    fn name(&self) -> &str {
        match self {
            Self::Stored(kind) | Self::Measured(kind) => kind.name(),
            Self::Review(review) => review.kind,
        }
    }

    fn singular(&self) -> String {
        match self {
            Self::Stored(kind) | Self::Measured(kind) => kind.singular().to_owned(),
            Self::Review(review) => review.kind.to_lowercase(),
        }
    }

    fn namespaced(&self) -> bool {
        match self {
            Self::Stored(kind) | Self::Measured(kind) => kind.namespaced(),
            Self::Review(review) => review.namespaced,
        }
    }

    fn verbs(&self) -> &'static [&'static str] {
        match self {
            Self::Stored(kind) => kind.verbs(),
            Self::Measured(_) => measured::VERBS,
            Self::Review(_) => &["create"],
        }
    }

    fn subresources(&self) -> impl Iterator<Item = Subresource> {
        let kind = self.kind().into_iter();
        kind.flat_map(|kind| kind.subresources().iter().map(|name| Subresource::of(kind, name)))
    }
}

/// What is measured comes last: pods are pods before they are metrics.
fn kinds(catalog: &Catalog) -> Vec<Served> {
    let reviews = reviews::REVIEWS.into_iter().map(Served::Review);
    let measured = measured::KINDS.into_iter().map(KindRef::Builtin).map(Served::Measured);
    catalog.kinds().map(Served::Stored).chain(reviews).chain(measured).collect()
}

/// The discovery paths of the groups and versions that this server serves itself.
pub fn paths(catalog: &Catalog) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for kind in kinds(catalog) {
        let Resource { group, version, .. } = kind.resource();
        let parent = if group.is_empty() { "/api".to_owned() } else { format!("/apis/{group}") };
        paths.insert(format!("{parent}/{version}"));
        paths.insert(parent);
    }
    paths
}

fn group(kind: &Served) -> &str {
    &kind.resource().group
}

/// The groups beside the core one, in the order of their first kinds.
fn names(kinds: &[Served]) -> Vec<&str> {
    let mut names: Vec<&str> = Vec::new();
    for name in kinds.iter().map(group) {
        if !name.is_empty() && !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

/// The versions of a group, the preferred one first. Its CRDs may each have different ones.
fn versions<'a>(kinds: impl Iterator<Item = &'a Served>) -> Vec<&'a str> {
    let mut versions: Vec<&str> = Vec::new();
    for kind in kinds {
        let version: &str = &kind.resource().version;
        if !versions.contains(&version) {
            versions.push(version);
        }
    }
    versions.sort_by(|a, b| version_order::compare(b, a));
    versions
}

/// Of this server and of others.
fn groups(kinds: &[Served], others: &[ApiService]) -> Vec<Value> {
    let mut groups: Vec<Value> = names(kinds).iter().map(|name| of_group(kinds, name)).collect();
    aggregated::discovery::add_groups(&mut groups, others);
    groups
}

fn legacy(core: &Core) -> Value {
    let advertised = core.config().advertise;
    let address = advertised.map(|(ip, port)| std::net::SocketAddr::new(ip, port).to_string());
    let told = address.map(|address| json!({"clientCIDR": "0.0.0.0/0", "serverAddress": address}));
    json!({"kind": "APIVersions", "versions": ["v1"],
        "serverAddressByClientCIDRs": told.into_iter().collect::<Vec<_>>()})
}

fn of_group(kinds: &[Served], name: &str) -> Value {
    let of = kinds.iter().filter(|kind| group(kind) == name);
    let versions: Vec<Value> = versions(of)
        .into_iter()
        .map(|version| json!({"groupVersion": format!("{name}/{version}"), "version": version}))
        .collect();
    json!({"name": name, "preferredVersion": versions.first(), "versions": versions})
}

/// `APIResourceList`; `None`: nothing has this version.
fn resources(kinds: &[Served], name: &str, version: &str) -> Option<Value> {
    let mut resources = Vec::new();
    for kind in kinds.iter().filter(|kind| group(kind) == name) {
        let resource = kind.resource();
        if resource.version != version {
            continue;
        }
        let mut entry = json!({
            "name": &*resource.plural,
            "singularName": kind.singular(),
            "namespaced": kind.namespaced(),
            "kind": kind.name(),
            "verbs": kind.verbs(),
            "shortNames": kind.kind().map(KindRef::short_names).unwrap_or_default(),
            "categories": kind.kind().map(KindRef::categories).unwrap_or_default(),
        });
        if let Served::Stored(stored) = kind {
            entry["storageVersionHash"] = storage_version_hash(stored).into();
        }
        resources.push(without_empty_lists(entry));
        for subresource in kind.subresources() {
            let mut told = json!({
                "name": format!("{}/{}", resource.plural, subresource.name),
                "singularName": "",
                "namespaced": kind.namespaced(),
                "kind": subresource.kind,
                "verbs": subresource.verbs,
            });
            if (subresource.group.as_str(), subresource.version.as_str()) != (name, version) {
                told["group"] = subresource.group.into();
                told["version"] = subresource.version.into();
            }
            resources.push(told);
        }
    }
    let group_version =
        if name.is_empty() { version.to_owned() } else { format!("{name}/{version}") };
    (!resources.is_empty()).then(|| {
        json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version,
            "resources": resources})
    })
}

/// Changes with the storage version, so that migration tools know when to rewrite objects.
fn storage_version_hash(kind: &KindRef) -> String {
    let (group, version) = match kind {
        KindRef::Custom(kind) => (&*kind.resource.group, &*kind.storage_version().name),
        KindRef::Builtin(own) => {
            let mut versions = skiff_kinds::kinds().iter().filter(|other| other.kind == own.kind);
            let stored = versions.find(|other| other.rules.conversion.is_none()).unwrap_or(own);
            (&*stored.resource.group, &*stored.resource.version)
        }
    };
    let stored = format!("{group}/{version}/{}", kind.name());
    STANDARD.encode(&digest(&SHA256, stored.as_bytes()).as_ref()[..8])
}

/// `APIGroupDiscoveryList`
fn all<'a>(kinds: impl Iterator<Item = &'a Served>) -> Value {
    let kinds: Vec<Served> = kinds.cloned().collect();
    let mut groups = names(&kinds);
    if groups.is_empty() {
        groups.push("");
    }
    let items = groups.into_iter().map(|name| {
        let of = || kinds.iter().filter(move |kind| group(kind) == name);
        let versions = versions(of()).into_iter().map(|version| {
            let of = of().filter(|kind| kind.resource().version == version);
            json!({"version": version, "freshness": "Current",
                "resources": of.map(discovered).collect::<Vec<_>>()})
        });
        json!({"metadata": {"name": name, "creationTimestamp": null},
            "versions": versions.collect::<Vec<_>>()})
    });
    json!({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2",
        "metadata": {}, "items": items.collect::<Vec<_>>()})
}

fn discovered(kind: &Served) -> Value {
    let resource = kind.resource();
    let subresources = kind.subresources().map(|subresource| {
        json!({"subresource": subresource.name, "verbs": subresource.verbs,
            "responseKind": {"group": subresource.group, "version": subresource.version, "kind": subresource.kind}})
    });
    without_empty_lists(json!({
        "resource": &*resource.plural,
        "responseKind": {"group": &*resource.group, "version": &*resource.version, "kind": kind.name()},
        "scope": if kind.namespaced() { "Namespaced" } else { "Cluster" },
        "singularResource": kind.singular(),
        "verbs": kind.verbs(),
        "shortNames": kind.kind().map(KindRef::short_names).unwrap_or_default(),
        "categories": kind.kind().map(KindRef::categories).unwrap_or_default(),
        "subresources": subresources.collect::<Vec<_>>(),
    }))
}

fn without_empty_lists(mut entry: Value) -> Value {
    if let Some(fields) = entry.as_object_mut() {
        fields.retain(|_, value| value.as_array().is_none_or(|list| !list.is_empty()));
    }
    entry
}

/// A subresource as discovery tells it.
struct Subresource {
    name: &'static str,
    group: String,
    version: String,
    kind: String,
    verbs: &'static [&'static str],
}

impl Subresource {
    fn of(kind: &KindRef, name: &'static str) -> Self {
        const CHANGES: &[&str] = &["get", "patch", "update"];
        const STREAMS: &[&str] = &["create", "get"];
        let (own, resource) = (kind.name(), kind.resource());
        let (kind, verbs) = match name {
            "scale" => ("Scale".to_owned(), CHANGES),
            "binding" => ("Binding".to_owned(), &["create"][..]),
            "eviction" => ("Eviction".to_owned(), &["create"][..]),
            "token" => ("TokenRequest".to_owned(), &["create"][..]),
            "log" => (own.to_owned(), &["get"][..]),
            "finalize" => (own.to_owned(), &["update"][..]),
            "exec" => (format!("{own}ExecOptions"), STREAMS),
            "attach" => (format!("{own}AttachOptions"), STREAMS),
            "portforward" => (format!("{own}PortForwardOptions"), STREAMS),
            "proxy" => {
                (format!("{own}ProxyOptions"), &["create", "delete", "get", "patch", "update"][..])
            }
            _ => (own.to_owned(), CHANGES),
        };
        let (group, version) = match name {
            "scale" => ("autoscaling", "v1"),
            "eviction" => ("policy", "v1"),
            "token" => ("authentication.k8s.io", "v1"),
            _ => (&*resource.group, &*resource.version),
        };
        Self { name, group: group.to_owned(), version: version.to_owned(), kind, verbs }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployments_as_every_client_finds_them() {
        let kinds = kinds(&Catalog::default());
        let list = resources(&kinds, "apps", "v1").expect("served");
        let named = |name: &str| {
            let all = list["resources"].as_array().expect("resources").iter();
            all.clone().find(|resource| resource["name"] == name).cloned().unwrap_or_default()
        };
        assert_eq!(named("deployments")["shortNames"], json!(["deploy"]));
        assert_eq!(
            named("deployments/scale"),
            json!({"name": "deployments/scale", "singularName": "", "namespaced": true, "kind": "Scale",
                "group": "autoscaling", "version": "v1", "verbs": ["get", "patch", "update"]})
        );
        assert_eq!(resources(&kinds, "apps", "v2"), None);
        let all = all(kinds.iter().filter(|kind| group(kind) == "apps"));
        let version = &all["items"][0]["versions"][0];
        assert_eq!(
            (&all["items"][0]["metadata"]["name"], &version["version"]),
            (&json!("apps"), &json!("v1"))
        );
        assert_eq!(version["resources"][0]["responseKind"]["kind"], "Deployment");
    }

    #[test]
    fn questions_are_found_though_nothing_of_them_is_stored() {
        let kinds = kinds(&Catalog::default());
        let review = json!({"name": "localsubjectaccessreviews", "namespaced": true,
            "singularName": "localsubjectaccessreview", "kind": "LocalSubjectAccessReview",
            "verbs": ["create"]});
        let list = resources(&kinds, "authorization.k8s.io", "v1").expect("served");
        assert!(list["resources"].as_array().is_some_and(|all| all.contains(&review)), "{list}");
        let all = all(kinds.iter());
        let groups = all["items"].as_array().expect("groups").iter();
        let found =
            groups.clone().find(|group| group["metadata"]["name"] == "authentication.k8s.io");
        let resources = &found.expect("listed")["versions"][0]["resources"];
        let told = |at: usize| (&resources[at]["resource"], &resources[at]["verbs"]);
        assert_eq!(told(0), (&json!("tokenreviews"), &json!(["create"])));
        assert_eq!(told(1), (&json!("selfsubjectreviews"), &json!(["create"])));
    }

    #[test]
    fn a_tag_saves_the_document() {
        let first = tagged("application/json", "{}".to_owned(), "");
        let tag = first.headers()[header::ETAG].to_str().expect("a text").to_owned();
        assert_eq!(first.status(), 200);
        let ask = |document: &str| tagged("application/json", document.to_owned(), &tag).status();
        assert_eq!((ask("{}"), ask("{ }")), (StatusCode::NOT_MODIFIED, StatusCode::OK));
    }
}
