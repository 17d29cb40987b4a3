//! What a request asks for, read once from its method, path and query. Flow control, metrics and
//! the handlers all go by this reading, so no request counts as one thing and runs as another. Pure.

use http::{Method, Request, header};
use skiff_client::Target;

use super::path::Path;
use super::query::Query;
use super::{body, node_images, node_page, node_volumes, objects, proxy, stream};
use crate::authz::{self, Attributes};
use crate::flowcontrol::Seat;
use crate::metrics::{Labels, Verb};

/// Paths beside the objects that metrics tell apart.
const PAGES: [&str; 8] =
    ["/api", "/apis", "/healthz", "/livez", "/metrics", "/openapi", "/readyz", "/version"];

/// Upstream's name for the same.
#[derive(Debug)]
pub struct RequestInfo {
    pub(super) path: Path,
    pub(super) query: Query,
    pub verb: Verb,
}

impl RequestInfo {
    pub fn of<B>(request: &Request<B>) -> Self {
        let path = Path::parse(request.uri().path());
        let query = Query::parse(request.uri().query());
        if let Some(target) = path.watched().filter(|_| request.method() == Method::GET) {
            return Self { path: Path::Objects(target), query, verb: Verb::Watch };
        }
        let target = match &path {
            Path::Objects(target) => Some(target),
            Path::Discovery(_) | Path::Server => None,
        };
        let collection = target.is_some_and(|target| target.name.is_empty());
        let watchable = target.is_some_and(|target| target.subresource.is_empty());
        let verb = match *request.method() {
            _ if target.is_some_and(connects) => Verb::Connect,
            Method::GET | Method::HEAD if watchable && query.flag("watch") => Verb::Watch,
            Method::GET | Method::HEAD if collection => Verb::List,
            Method::GET | Method::HEAD => Verb::Get,
            Method::POST => Verb::Post,
            Method::PUT => Verb::Put,
            Method::PATCH if applies(request) => Verb::Apply,
            Method::PATCH => Verb::Patch,
            Method::DELETE if collection => Verb::DeleteCollection,
            Method::DELETE => Verb::Delete,
            _ => Verb::Other,
        };
        Self { path, query, verb }
    }

    /// `None` for a non-resource request.
    pub fn target(&self) -> Option<&Target> {
        if let Path::Objects(target) = &self.path { Some(target) } else { None }
    }

    pub fn field_selector(&self) -> &str {
        self.query.text("fieldSelector")
    }

    /// For how long the request counts against its user's share.
    pub fn seat(&self) -> Seat {
        match (self.verb, &self.path) {
            (Verb::Connect, _) => Seat::None,
            (Verb::Watch, _) => Seat::UntilAnswered,
            (Verb::Get, Path::Objects(target))
                if target.subresource == "log" && self.query.flag("follow") =>
            {
                Seat::UntilAnswered
            }
            _ => Seat::UntilRead,
        }
    }

    /// The request as FlowSchemas see it. `path` is that of its URI.
    pub fn flow_attributes<'a>(&'a self, path: &'a str) -> authz::Request<'a> {
        let Path::Objects(target) = &self.path else {
            let verb = match self.verb {
                Verb::Post => "post",
                Verb::Put => "put",
                other => rule_verb(other),
            };
            return authz::Request::Path { verb, path };
        };
        authz::Request::Resource(Attributes {
            subresource: &target.subresource,
            namespace: &target.namespace,
            name: &target.name,
            ..Attributes::of(rule_verb(self.verb), &target.resource)
        })
    }

    /// `path`: as the request has it.
    pub fn labels(&self, path: &str) -> Labels {
        let labels = Labels::rest(self.verb);
        if let Path::Objects(target) = &self.path {
            let labels = labels.of(target.resource.clone(), &target.subresource);
            return labels.in_namespace(&target.namespace);
        }
        let first = path.split('/').nth(1);
        let page = PAGES.into_iter().find(|page| page.strip_prefix('/') == first);
        Labels { subresource: page.unwrap_or_default(), ..labels }
    }
}

fn rule_verb(verb: Verb) -> &'static str {
    match verb {
        Verb::Get => "get",
        Verb::List => "list",
        Verb::Watch => "watch",
        Verb::Post => "create",
        Verb::Put => "update",
        Verb::Patch | Verb::Apply => "patch",
        Verb::Delete => "delete",
        Verb::DeleteCollection => "deletecollection",
        Verb::Connect | Verb::Other => "",
    }
}

/// Whether the request leads to a pod or a node, past the objects.
fn connects(target: &Target) -> bool {
    stream::is_meant(target)
        || proxy::is_meant(target)
        || node_page::is_meant(target)
        || node_images::is_meant(target)
        || node_volumes::is_meant(target)
}

fn applies<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    kind.is_some_and(|kind| body::media_type(kind) == objects::APPLY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_lasts_gives_up_its_seat() {
        use Seat::{None, UntilAnswered, UntilRead};
        for (asked, verb, seat) in [
            ("GET /api/v1/pods", Verb::List, UntilRead),
            ("GET /api/v1/pods?watch=1", Verb::Watch, UntilAnswered),
            ("GET /api/v1/pods?w%61tch", Verb::Watch, UntilAnswered),
            ("GET /api/v1/watch/namespaces/a/pods", Verb::Watch, UntilAnswered),
            ("GET /api/v1/nodes/a?watch=1", Verb::Watch, UntilAnswered),
            ("GET /api/v1/namespaces/a/pods/b/log?follow=1", Verb::Get, UntilAnswered),
            ("GET /api/v1/namespaces/a/pods/b/log", Verb::Get, UntilRead),
            ("POST /api/v1/namespaces/a/pods/b/exec", Verb::Connect, None),
            ("PUT /api/v1/namespaces/a/services/b/proxy/c", Verb::Connect, None),
            ("GET /api/v1/nodes/a/proxy/logs/", Verb::Connect, None),
            ("POST /api/v1/nodes/a/images", Verb::Connect, None),
            // These only look as if they lasted.
            ("GET /api/v1/pods?watch=false", Verb::List, UntilRead),
            ("GET /api/v1/pods?follow=1", Verb::List, UntilRead),
            ("GET /api/v1/namespaces/watch/pods", Verb::List, UntilRead),
            ("GET /api/v1/namespaces/proxy/pods/proxy", Verb::Get, UntilRead),
            ("GET /api/v1/nodes/a/status?watch=1", Verb::Get, UntilRead),
            ("GET /openapi/v2?watch=1", Verb::Get, UntilRead),
            ("POST /api/v1/namespaces/a/pods?watch=1", Verb::Post, UntilRead),
            ("POST /api/v1/namespaces/a/secrets/b/proxy", Verb::Post, UntilRead),
            ("PUT /api/v1/namespaces/a/pods/b/log?follow=1", Verb::Put, UntilRead),
            ("DELETE /api/v1/namespaces/a/pods?watch=1", Verb::DeleteCollection, UntilRead),
            ("BREW /api/v1/pods?watch=1", Verb::Other, UntilRead),
        ] {
            let (method, uri) = asked.split_once(' ').expect("a method and a path");
            for header in ["x-nothing", "upgrade"] {
                let request = Request::builder().method(method).uri(uri).header(header, "h2c");
                let info = RequestInfo::of(&request.body(()).expect("a request"));
                assert_eq!((info.verb, info.seat()), (verb, seat), "{asked} with {header}");
            }
        }
    }
}
