//! `/api/v1/namespaces/NS/{pods,services}/[SCHEME:]NAME[:PORT]/proxy/...`: requests that are passed on
//! to a pod or to an endpoint of a service, WebSockets too. What shows who the client is to the
//! cluster stays here. Redirects and links in HTML are rewritten to lead through the proxy.

#[cfg(test)]
mod fuzz;
mod html;
mod links;
mod response;

use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use skiff_client::Target;
use skiff_kit::fair::Slot;
use skiff_kit::tls;
use skiff_proto::Status;
use skiff_proto::resource::{PODS, SERVICES};
use tokio_rustls::TlsConnector;
use tonic::body::Body;

use super::{Answer, Asked, method_not_allowed, not_found};
use crate::audit::Record;
use crate::core::Core;
use crate::egress::backend::{self, Backend, Io, unreachable};
use links::Links;
use skiff_kit::connections::Connection;

const PROXY: &str = "proxy";
/// "", api, v1, namespaces, NS, pods, NAME, proxy
const PLACE_PARTS: usize = 8;

/// Of one connection alone; each side says its own.
const HOP_BY_HOP: [HeaderName; 7] = [
    header::CONNECTION,
    HeaderName::from_static("keep-alive"),
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
];

pub fn is_meant(target: &Target) -> bool {
    let named = target.resource == PODS || target.resource == SERVICES;
    named && target.subresource.split('/').next() == Some(PROXY)
}

pub async fn answer(asked: Asked, target: Target) -> Answer {
    let caller = asked.caller();
    let user = asked.user.clone();
    let Asked { core, mut request, .. } = asked;
    let verb = match *request.method() {
        Method::GET | Method::HEAD => "get",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        // As upstream it has no verb, so only a rule for all verbs allows it.
        Method::OPTIONS => "",
        _ => return Err(method_not_allowed()),
    };
    let (place, page) = split(request.uri().path(), PLACE_PARTS).ok_or_else(not_found)?;
    let (place, page) = (place.to_owned(), page.to_owned());
    if page.is_empty() && verb == "get" {
        return redirect(&place, request.uri().query());
    }
    let target = target.subresource(PROXY);
    let room = backend::room(&user)?;
    let Backend { io, https, address } = caller.backend(verb, &target, &page).await?;
    let io = if https { encrypted(io).await? } else { io };
    let client = upgrading(&mut request);
    let is_upgrade = client.is_some();
    let request = passed_on(request, &place, &page)?;
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let links = Links { host: host.unwrap_or_default().to_owned(), address, prefix: place };
    let response = exchange(&core, io, request.map(Body::new), client, room).await?;
    check_upgrade(is_upgrade, response.status(), ("", 500))?;
    Ok(response::rewrite(response.map(Body::new), links))
}

/// The client's half of a connection that is to speak another protocol.
pub fn upgrading(request: &mut Request<Incoming>) -> Option<OnUpgrade> {
    is_upgrade(request.headers()).then(|| hyper::upgrade::on(request))
}

fn is_upgrade(headers: &HeaderMap) -> bool {
    let mut options = headers.get_all(header::CONNECTION).iter().flat_map(HeaderValue::to_str);
    headers.contains_key(header::UPGRADE)
        && options.any(|option| option.to_ascii_lowercase().contains("upgrade"))
}

/// An upgrade succeeds or fails. Any other response, such as a redirect, becomes the error `reason`.
pub fn check_upgrade(
    is_upgrade: bool,
    code: StatusCode,
    reason: (&str, u16),
) -> Result<(), Status> {
    if is_upgrade && (code.is_success() || code.is_redirection()) {
        let message = format!("invalid upgrade response: status code {}", code.as_u16());
        return Err(Status::new(reason, message));
    }
    Ok(())
}

/// Replaces a redirect, which clients would follow with their credentials (CVE-2022-3172).
pub fn reject_redirect(response: Response<Body>) -> Response<Body> {
    if !response.status().is_redirection() || !response.headers().contains_key(header::LOCATION) {
        return response;
    }
    let message = "the backend attempted to redirect this request, which is not permitted";
    let mut response = Response::new(Body::new(message.to_owned()));
    *response.status_mut() = StatusCode::BAD_GATEWAY;
    response
}

/// Brings the answer, and carries on whatever protocol both sides agree on.
pub async fn exchange(
    core: &Core,
    io: Box<dyn Io>,
    request: Request<Body>,
    client: Option<OnUpgrade>,
    room: Slot,
) -> Result<Response<Incoming>, Status> {
    let audit = request.extensions().get::<Arc<Record>>().cloned();
    let client_failed = super::client_socket::failed(&request);
    let mut response = core.egress().send(io, request, room).await?;
    let switches = switches(client.is_some(), response.status())?;
    if let (Some(client), true) = (client, switches) {
        let server = hyper::upgrade::on(&mut response);
        let shutdown = core.config().shutdown.clone();
        skiff_kit::spawn(shutdown.run_until_cancelled_owned(async move {
            let _held = audit;
            let (Ok(client), Ok(server)) = tokio::join!(client, server) else { return };
            let (mut client, mut server) = (TokioIo::new(client), TokioIo::new(server));
            // Whoever breaks off ends it.
            tokio::select! {
                _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
                () = client_failed => {}
            }
        }));
    } else {
        HOP_BY_HOP.iter().for_each(|name| drop(response.headers_mut().remove(name)));
    }
    Ok(response)
}

/// Whether both sides speak another protocol from here on. HTTP/2 has no such answer, so a client that
/// did not ask must not get it.
fn switches(asked: bool, status: StatusCode) -> Result<bool, Status> {
    match status {
        StatusCode::SWITCHING_PROTOCOLS if asked => Ok(true),
        StatusCode::SWITCHING_PROTOCOLS => {
            Err(unreachable("the backend switched protocols without an upgrade request"))
        }
        _ => Ok(false),
    }
}

/// What stands before the page, and the page: `…/proxy` and `/index.html`.
pub fn split(path: &str, place_parts: usize) -> Option<(&str, &str)> {
    let before: usize = path.split('/').take(place_parts).map(|part| part.len() + 1).sum();
    let (place, page) = path.split_at_checked(before - 1)?;
    place.ends_with("/proxy").then_some((place, page))
}

/// Links of a page are relative to it, so its address has to end with a slash.
fn redirect(place: &str, query: Option<&str>) -> Answer {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    let to =
        HeaderValue::try_from(format!("{place}/{query}").into_bytes()).map_err(Status::internal)?;
    response.headers_mut().insert(header::LOCATION, to);
    Ok(response)
}

/// The request as the pod gets it.
pub fn passed_on<B>(request: Request<B>, place: &str, page: &str) -> Result<Request<B>, Status> {
    let (mut parts, body) = request.into_parts();
    let host = parts.uri.authority().map(|authority| authority.to_string());
    let query = parts.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let page = if page.is_empty() { "/" } else { page };
    parts.uri = Uri::try_from(format!("{page}{query}"))
        .map_err(|why| Status::bad_request(why.to_string()))?;
    parts.version = http::Version::HTTP_11;
    let headers = &mut parts.headers;
    let upgrade = is_upgrade(headers);
    HOP_BY_HOP.iter().for_each(|name| drop(headers.remove(name)));
    if upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    let secret = |name: &HeaderName| {
        *name == header::AUTHORIZATION || name.as_str().starts_with("impersonate-")
    };
    let secrets: Vec<HeaderName> = headers.keys().filter(|name| secret(name)).cloned().collect();
    secrets.iter().for_each(|name| drop(headers.remove(name)));
    let mut set = |name: HeaderName, value: String| {
        HeaderValue::try_from(value.into_bytes()).map(|value| headers.insert(name, value)).is_ok()
    };
    if let Some(host) = host {
        set(header::HOST, host);
    }
    set(HeaderName::from_static("x-forwarded-proto"), "https".to_owned());
    set(HeaderName::from_static("x-forwarded-uri"), format!("{place}{page}"));
    if let Some(client) = parts.extensions.get::<Arc<Connection>>() {
        set(HeaderName::from_static("x-forwarded-for"), client.address.to_string());
    }
    Ok(Request::from_parts(parts, body))
}

/// Pods have certificates of anybody's: who they are the cluster's network says.
async fn encrypted(io: Box<dyn Io>) -> Result<Box<dyn Io>, Status> {
    let config = tls::unverified::client().map_err(Status::internal)?;
    let name = ServerName::try_from("localhost").map_err(Status::internal)?;
    let connected = TlsConnector::from(Arc::new(config)).connect(name, io).await;
    Ok(Box::new(connected.map_err(unreachable)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLACE: &str = "/api/v1/namespaces/proxy/services/web:80/proxy";

    #[test]
    fn the_page_is_what_follows_the_subresource() {
        for page in ["", "/", "/a/proxy/b", "//x%2Fy"] {
            assert_eq!(split(&format!("{PLACE}{page}"), PLACE_PARTS), Some((PLACE, page)));
        }
        assert_eq!(split("/api/v1//namespaces/a/pods/b/proxy/", PLACE_PARTS), None);
        assert_eq!(split("/api/v1", PLACE_PARTS), None);
    }

    #[test]
    fn only_who_asked_for_another_protocol_gets_one() {
        let switching = StatusCode::SWITCHING_PROTOCOLS;
        assert_eq!(switches(true, switching).map_err(|status| status.message), Ok(true));
        assert_eq!(switches(true, StatusCode::OK).map_err(|status| status.message), Ok(false));
        let refused = switches(false, switching).expect_err("nobody asked");
        assert_eq!(
            refused.message,
            "error trying to reach service: the backend switched protocols without an upgrade request"
        );
    }

    #[test]
    fn the_pod_learns_no_secret_of_the_client() {
        let request = Request::get(format!("https://cluster:6443{PLACE}/a?b=c"))
            .header("Authorization", "Bearer secret")
            .header("Impersonate-User", "root")
            .header("Connection", "keep-alive")
            .header("Accept", "text/html")
            .body(())
            .expect("a request");
        let request = passed_on(request, PLACE, "/a").expect("a request");
        assert_eq!(request.uri(), "/a?b=c");
        let header = |name: &str| request.headers().get(name).and_then(|v| v.to_str().ok());
        assert_eq!(header("host"), Some("cluster:6443"));
        assert_eq!(header("accept"), Some("text/html"));
        assert_eq!(header("x-forwarded-uri"), Some(&*format!("{PLACE}/a")));
        for name in ["authorization", "impersonate-user", "connection"] {
            assert_eq!(header(name), None, "{name}");
        }
    }
}
