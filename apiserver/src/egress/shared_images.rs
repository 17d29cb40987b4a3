//! Finds a node that has imported an image, and relays its archive to a node that needs it.
//!
//! A source decides what a tag means for the pods of other nodes. So a node is a source only by a label
//! that an agent cannot set, and the image lists in the Nodes' status are not used.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use skiff_client::{IMAGE_DIGEST_HEADER, IMAGE_SOURCE_HEADER, SharedImage};
use skiff_proto::Status;
use skiff_proto::model::Node;
use skiff_proto::resource::NODES;
use skiff_proto::status::{reason, with_causes};
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::ServiceExt;

use super::Egress;

const SOURCE_LABEL: &str = "node-restriction.kubernetes.io/image-source";
const SERVER_LABEL: &str = "node-role.kubernetes.io/control-plane";
const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";
const MAX_SOURCES: usize = 32;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Each buffers a few megabytes.
const MAX_TRANSFERS: usize = 8;

static TRANSFERS: Semaphore = Semaphore::const_new(MAX_TRANSFERS);

/// A source, and the digest of its image if it has one of that name.
type Offer = (String, Result<Option<String>, Status>);

impl Egress {
    pub async fn shared_image(&self, receiver: &str, image: &str) -> Result<SharedImage, Status> {
        let path = &format!("/images/{}", utf8_percent_encode(image, NON_ALPHANUMERIC));
        let offers = self.image_sources(receiver).await?.into_iter().map(|node| async move {
            let response = send(&node, self.connection(&node).await, Method::HEAD, path).await;
            (node, response.map(|response| digest_of(&response)))
        });
        // At random, so that the load is spread and a retry can avoid a slow node.
        let (source, digest) = choose(join_all(offers).await, rand::random::<u16>().into())?;
        let permit = TRANSFERS.try_acquire().map_err(|_| {
            Status::new(
                reason::TOO_MANY_REQUESTS,
                format!("the server is already relaying {MAX_TRANSFERS} images"),
            )
        })?;
        // On the shared connection, slow receivers would stall the source's logs and exec.
        let response = send(&source, self.new_connection(&source).await, Method::GET, path).await?;
        if digest_of(&response).as_ref() != Some(&digest) {
            return Err(Status::unavailable(format!("the image has changed on node {source}")));
        }
        let archive = response.into_body().map_frame(move |frame| {
            let _held = &permit;
            frame
        });
        Response::builder()
            .header(http::header::CONTENT_TYPE, "application/x-tar")
            .header(IMAGE_SOURCE_HEADER, source)
            .header(IMAGE_DIGEST_HEADER, digest)
            .body(Body::new(archive))
            .map_err(Status::internal)
    }

    async fn image_sources(&self, receiver: &str) -> Result<Vec<String>, Status> {
        let nodes = self.storage.list_cached(&self.storage.kind(&NODES)?, "").await?;
        let own = nodes.iter().find(|node| node.name() == receiver);
        let own = own.ok_or_else(|| Status::not_found(&NODES, receiver))?;
        let sources = nodes.iter().filter(|node| {
            node.name() != receiver
                && is_source(node.labels(), own.labels())
                && node.parse::<Node>().is_ok_and(|node| node.is_ready())
        });
        Ok(sources.take(MAX_SOURCES).map(|node| node.name().to_owned()).collect())
    }
}

fn is_source(labels: &BTreeMap<String, String>, receiver: &BTreeMap<String, String>) -> bool {
    labels.get(SOURCE_LABEL).map_or(labels.contains_key(SERVER_LABEL), |value| value == "true")
        && labels.get(ARCHITECTURE_LABEL) == receiver.get(ARCHITECTURE_LABEL)
}

/// Returns a node and its digest. A node that failed matters only if no other has the image.
fn choose(offers: Vec<Offer>, random: usize) -> Result<(String, String), Status> {
    let mut holders = Vec::new();
    let mut failure = Status::new(reason::NOT_FOUND, "no node shares the image");
    for (node, offer) in offers {
        match offer {
            Ok(digest) => holders.extend(digest.map(|digest| (node, digest))),
            Err(status) => failure = status,
        }
    }
    let (first, digest) = holders.first().ok_or(failure)?;
    if let Some((second, _)) = holders.iter().find(|(_, other)| other != digest) {
        let message = format!(
            "nodes {first} and {second} have different images of this name: import it again with --all-nodes"
        );
        return Err(Status::new(reason::CONFLICT, message));
    }
    Ok(holders.swap_remove(random % holders.len()))
}

/// A kubelet responds with 404 if it does not share the image, or is of an earlier release.
async fn send(
    node: &str,
    connection: Result<Channel, Status>,
    method: Method,
    path: &str,
) -> Result<Response<Body>, Status> {
    let failed = |why: &str| Status::unavailable(format!("node {node}: {why}"));
    let request = Request::builder().method(method).uri(path).body(Body::empty());
    let request = request.map_err(|error| Status::bad_request(error.to_string()))?;
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, connection?.oneshot(request)).await;
    let response = response.map_err(|_| failed("timed out"))?;
    let response =
        response.map_err(|error| failed(&with_causes(&error.to_string(), Some(&error))))?;
    match response.status() {
        StatusCode::OK | StatusCode::NOT_FOUND => Ok(response),
        code => Err(failed(&code.to_string())),
    }
}

fn digest_of(response: &Response<Body>) -> Option<String> {
    response.headers().get(IMAGE_DIGEST_HEADER).map(HeaderValue::to_str)?.ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_and_labeled_agents_of_the_same_architecture_are_sources() {
        let check = |labels: &[(&str, &str)]| {
            let receiver = BTreeMap::from([(ARCHITECTURE_LABEL.to_owned(), "arm64".to_owned())]);
            let mut source = receiver.clone();
            source.extend(labels.iter().map(|&(key, value)| (key.into(), value.into())));
            is_source(&source, &receiver)
        };
        assert!(check(&[(SERVER_LABEL, "true")]) && check(&[(SOURCE_LABEL, "true")]));
        assert!(!check(&[]));
        assert!(!check(&[(SERVER_LABEL, "true"), (SOURCE_LABEL, "false")]));
        assert!(!check(&[(SERVER_LABEL, "true"), (ARCHITECTURE_LABEL, "amd64")]));
    }

    #[test]
    fn the_sources_that_respond_must_agree() {
        let has = |node: &str, digest: &str| (node.to_owned(), Ok(Some(digest.to_owned())));
        let lacks = || ("c".to_owned(), Ok(None));
        let dead = || ("d".to_owned(), Err(Status::unavailable("timed out")));
        for (random, node) in [(0, "a"), (3, "b")] {
            let chosen = choose(vec![dead(), has("a", "1"), lacks(), has("b", "1")], random);
            assert_eq!(chosen.expect("a source"), (node.into(), "1".into()));
        }
        let code = |offers| choose(offers, 0).expect_err("no source").code;
        assert_eq!(code(vec![has("a", "1"), has("b", "2")]), 409);
        assert_eq!(code(vec![dead(), lacks()]), 503);
        assert_eq!(code(vec![lacks()]), 404);
    }
}
