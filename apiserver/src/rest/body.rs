//! What a client sends, as JSON.

use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use skiff_kinds::protobuf;
use skiff_kinds::size::MAX_BYTES;
use skiff_kinds::tree;
use skiff_kit::fair::Slots;
use skiff_proto::Status;
use skiff_proto::status::reason;
use tokio::sync::oneshot;

use super::reply::PROTOBUF;
use crate::authn::User;

/// As upstream gives a whole request.
const PATIENCE: Duration = Duration::from_secs(60);

/// Texts of YAML that are read at a time. One tenant gets two.
static YAML_READERS: LazyLock<Slots> = LazyLock::new(|| Slots::new(3));
/// The kernel gives only what is used of it.
const YAML_STACK_BYTES: usize = 64 << 20;

/// What is read of a body that is too large, so that its client comes to read the answer.
const MAX_DISCARDED_BYTES: usize = 128 << 20;

/// The whole body; of one over the limit no more than that is kept.
pub async fn read(mut body: Incoming) -> Result<Bytes, Status> {
    let collecting = Limited::new(&mut body, MAX_BYTES).collect();
    let collected = tokio::time::timeout(PATIENCE, collecting)
        .await
        .map_err(|_| Status::new(reason::TIMEOUT, "timed out reading the request body"))?;
    match collected {
        Ok(whole) => Ok(whole.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            // Too late is as good as done: the answer is the same.
            let _ = tokio::time::timeout(PATIENCE, discard(body)).await;
            Err(Status::request_too_large(MAX_BYTES))
        }
        Err(error) => Err(Status::bad_request(format!("reading the request's body: {error}"))),
    }
}

async fn discard(mut body: Incoming) {
    let mut left = MAX_DISCARDED_BYTES;
    while left > 0
        && let Some(Ok(frame)) = body.frame().await
    {
        left = left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
    }
}

/// A request's body as JSON.
#[derive(Debug)]
pub struct Converted {
    pub json: Bytes,
    /// A message for each duplicate key of a YAML body. They do not survive the conversion.
    pub duplicates: Vec<String>,
}

/// An object in the format that its content type names; none names JSON.
pub async fn to_json(content_type: &str, body: Bytes, user: &User) -> Result<Converted, Status> {
    match media_type(content_type) {
        "" | "application/json" => Ok(Converted { json: body, duplicates: Vec::new() }),
        "application/yaml" => from_yaml(body, user).await,
        PROTOBUF => {
            let object = protobuf::read(&body)?.ok_or_else(|| unreadable_protobuf(&body))?;
            Ok(Converted { json: object.to_string().into(), duplicates: Vec::new() })
        }
        _ => Err(unsupported(&["application/json", "application/yaml", PROTOBUF])),
    }
}

fn unreadable_protobuf(body: &[u8]) -> Status {
    match protobuf::wire::Envelope::read(body) {
        Some(sent) if protobuf::write::is_known(sent.api_version, sent.kind) => {
            let kind = sent.kind;
            Status::bad_request(format!(
                "the protobuf of the {kind} is malformed or nested too deeply"
            ))
        }
        _ => unsupported(&["application/json", "application/yaml"]),
    }
}

/// `application/json; charset=utf-8` without what follows.
pub fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

/// On a thread of its own: a text of a few bytes may be nested deeply, or repeat itself by its anchors.
pub async fn from_yaml(body: Bytes, user: &User) -> Result<Converted, Status> {
    let (read, answer) = oneshot::channel();
    let slot = YAML_READERS.acquire(user.tenant()).await;
    std::thread::Builder::new()
        .name("yaml".into())
        .stack_size(YAML_STACK_BYTES)
        .spawn(move || {
            // The thread keeps the slot even if the client disconnects.
            let _slot = slot;
            read.send(yaml(&body))
        })
        .map_err(|error| Status::internal(format!("starting a thread to read YAML: {error}")))?;
    answer
        .await
        .map_err(|_| Status::bad_request("the YAML in the request's body cannot be read"))?
}

fn yaml(body: &[u8]) -> Result<Converted, Status> {
    let broken = |why: String| Status::bad_request(format!("error converting YAML to JSON: {why}"));
    // Like kube-apiserver, this reads UTF-16 and rejects invalid UTF-8 even in a comment.
    let text = skiff_kit::text::decode(body, skiff_kit::text::Format::Verbatim);
    let text = text.map_err(|error| broken(error.to_string()))?;
    let (value, duplicates) = tree::from_yaml_of_request(&text).map_err(broken)?;
    Ok(Converted { json: value.to_string().into(), duplicates })
}

pub fn unsupported(accepted: &[&str]) -> Status {
    let message = format!(
        "the body of the request was in an unknown format - accepted media types include: {}",
        accepted.join(", ")
    );
    Status::new(("UnsupportedMediaType", 415), message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn formats() {
        let read = async |kind, text: &'static str| {
            to_json(kind, Bytes::from_static(text.as_bytes()), &User::server())
                .await
                .map(|converted| converted.json)
        };
        assert_eq!(
            read("application/yaml", "a: [yes, 1]").await,
            Ok(Bytes::from("{\"a\":[true,1]}"))
        );
        assert_eq!(read("application/json; charset=utf-8", "{}").await, Ok(Bytes::from("{}")));
        assert_eq!(read("application/yaml", "a: [").await.map_err(|status| status.code), Err(400));
        let refused = read("application/vnd.kubernetes.protobuf", "").await.expect_err("refused");
        assert_eq!((refused.code, refused.reason.as_str()), (415, "UnsupportedMediaType"));
        let deep = "? ".repeat(95).leak();
        assert!(read("application/yaml", deep).await.is_err(), "no map is a key");
    }

    #[test]
    fn yaml_bodies_may_be_utf16() {
        let body: Vec<u8> = "\u{feff}a: ø\r\n".encode_utf16().flat_map(u16::to_be_bytes).collect();
        assert_eq!(yaml(&body).map(|converted| converted.json), Ok(Bytes::from(r#"{"a":"ø"}"#)));
        let rejected =
            yaml(b"a: 1\nb: \xf8\n").map(|converted| converted.json).expect_err("not UTF-8");
        assert!(rejected.message.contains("line 2 is not valid UTF-8"), "{}", rejected.message);
    }

    #[tokio::test]
    async fn one_user_does_not_occupy_every_yaml_reader() {
        let greedy = User::new("greedy", &[]);
        let _held = [YAML_READERS.acquire("greedy").await, YAML_READERS.acquire("greedy").await];
        let mut waiting = std::pin::pin!(from_yaml("a: 1".into(), &greedy));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        let json = from_yaml("a: 1".into(), &User::new("other", &[])).await;
        assert_eq!(json.expect("is read").json, r#"{"a":1}"#);
        assert!(futures_util::poll!(&mut waiting).is_pending());
    }
}
