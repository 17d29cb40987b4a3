//! The audit record of a REST or gRPC request, from its head to the end of its response.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{HeaderName, HeaderValue, USER_AGENT};
use http::{HeaderMap, Method, Request, Response};
use http_body_util::BodyExt;
use skiff_kit::connections::Connection;
use skiff_proto::Status;
use tonic::body::Body;

use crate::audit::{Origin, Protocol, Record};
use crate::authn::User;
use crate::core::Core;
use crate::grpc;
use crate::metrics::Verb;
use crate::registry::audited;
use crate::rest::RequestInfo;

const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
const MAX_ID_BYTES: usize = 128;
const MAX_USER_AGENT_CHARS: usize = 1024;
const MAX_FORWARDED_ADDRESSES: usize = 32;

/// Puts a record in the request's extensions if auditing is on. `rest` is `None` for gRPC.
pub fn begin<B>(
    core: &Core,
    request: &mut Request<B>,
    rest: Option<&RequestInfo>,
) -> Option<Arc<Record>> {
    let log = core.config().audit.clone()?;
    let (method, headers) = (request.method(), request.headers());
    let id = Some(text(headers, AUDIT_ID.as_str()));
    let id = id.filter(|id| (1..=MAX_ID_BYTES).contains(&id.len()));
    let peer = request.extensions().get::<Arc<Connection>>().map(|connection| connection.address);
    let origin = Origin {
        id: id.map_or_else(|| uuid::Uuid::new_v4().to_string(), str::to_owned),
        protocol: if rest.is_some() { Protocol::Rest } else { Protocol::Grpc },
        source_ips: source_ips(headers, peer),
        user_agent: user_agent(headers),
    };
    let record = Arc::new(Record::new(log, origin));
    let uri = request.uri().path_and_query().map(ToString::to_string).unwrap_or_default();
    match rest.and_then(|info| Some((info, info.target()?))) {
        Some((info, target)) => {
            let verb = resource_verb(info.verb, method);
            let object = audited::object_ref(core.storage(), verb, target, info.field_selector());
            record.describe(verb, uri, Some(object));
        }
        None => record.describe(&method.as_str().to_ascii_lowercase(), uri, None),
    }
    if rest.is_none() && grpc::is_long_running(request.uri().path()) {
        record.set_long_running();
    }
    request.extensions_mut().insert(record.clone());
    Some(record)
}

pub fn authenticated(record: &Record, user: &Arc<User>, path: &str) {
    record.set_user(user);
    // The resource of a call to the gRPC API is in its message, which is not read yet.
    if record.origin().protocol == Protocol::Rest || !grpc::is_api_call(path) {
        record.receive();
    }
}

pub fn finish(record: Arc<Record>, mut response: Response<Body>) -> Response<Body> {
    if let Ok(id) = HeaderValue::from_bytes(record.origin().id.as_bytes()) {
        response.headers_mut().insert(AUDIT_ID, id);
    }
    let keeps_running = if record.origin().protocol == Protocol::Rest {
        record.respond(response.extensions().get::<Status>(), Some(response.status().as_u16()))
    } else {
        let status = tonic::Status::from_header_map(response.headers());
        let failure = status.filter(|status| status.code() != tonic::Code::Ok).map(Status::from);
        record.respond(failure.as_ref(), None)
    };
    if !keeps_running {
        return response;
    }
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let _held = &record;
            frame
        }))
    })
}

fn resource_verb(verb: Verb, method: &Method) -> &'static str {
    match (verb, method.as_str()) {
        (Verb::Watch, _) => "watch",
        (Verb::List, _) => "list",
        (Verb::DeleteCollection, _) => "deletecollection",
        (_, "GET" | "HEAD") => "get",
        (_, "POST") => "create",
        (_, "PUT") => "update",
        (_, "PATCH") => "patch",
        (_, "DELETE") => "delete",
        _ => "",
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn user_agent(headers: &HeaderMap) -> String {
    let bytes = headers.get(USER_AGENT).map(HeaderValue::as_bytes).unwrap_or_default();
    let agent = String::from_utf8_lossy(bytes);
    match agent.char_indices().nth(MAX_USER_AGENT_CHARS) {
        Some((end, _)) => format!("{}...TRUNCATED", &agent[..end]),
        None => agent.into_owned(),
    }
}

/// Only the last address is verified. The client can set the others.
fn source_ips(headers: &HeaderMap, peer: Option<IpAddr>) -> Vec<IpAddr> {
    let parse = |text: &str| text.trim().parse::<IpAddr>().ok();
    let forwarded = text(headers, "x-forwarded-for").split(',').filter_map(parse);
    let mut addresses: Vec<IpAddr> = forwarded.take(MAX_FORWARDED_ADDRESSES).collect();
    let real = parse(text(headers, "x-real-ip")).filter(|real| !addresses.contains(real));
    addresses.extend(real);
    let peer = peer.filter(|peer| addresses.last() != Some(peer));
    addresses.extend(peer);
    addresses
}
