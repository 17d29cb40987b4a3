//! A watch as text: one event a line, `{"type":"ADDED","object":{...}}`; or in protobuf, each event
//! after its length. What is there already when the client reads goes out together. Over a
//! WebSocket each event is a message of its own.

use std::convert::Infallible;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::{Request, Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use serde_json::json;
use skiff_client::upgraded::{self, Gone, Sender};
use skiff_client::{WatchEvent, WatchStream};
use skiff_kinds::protobuf::write::{self as protobuf, Document};
use skiff_proto::{Object, Status};
use tonic::body::Body;

use super::accept::Format;
use super::stream::upgrade::Upgrade;
use super::stream::{Bound, switch};
use super::view::View;
use super::{Answer, reply};
use crate::core::Core;

/// Apart from the streams to pods, so that who may only watch cannot use those up.
static WEB_SOCKETS: Bound = Bound::new("watches over WebSocket");

/// The length before an event in protobuf.
const LENGTH_BYTES: usize = 4;
/// Lines are put together up to about this.
const CHUNK_BYTES: usize = 64 << 10;
/// Tells an informer that it has seen every object that existed.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

struct Lines {
    events: WatchStream,
    view: View,
    /// No table was sent yet.
    first: bool,
}

pub fn answer(events: WatchStream, view: View) -> Response<Body> {
    let kind = match view.format {
        Format::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
        _ => "application/json",
    };
    let lines = Lines { events, view, first: true };
    let frames = stream::unfold((Some(lines), 0), |(lines, expected_bytes)| async move {
        let (text, lines) = next(lines?, expected_bytes).await?;
        // The next chunk is probably similar, and growing its buffer would copy it several times.
        let state = (lines, text.len().min(CHUNK_BYTES) * 5 / 4);
        Some((Ok::<_, Infallible>(Frame::data(Bytes::from(text))), state))
    });
    reply::with_head(StatusCode::OK, kind, Body::new(StreamBody::new(frames)))
}

pub fn over_web_socket(
    core: &Core,
    upgrade: &Upgrade,
    request: Request<Incoming>,
    events: WatchStream,
    view: View,
) -> Answer {
    let (lines, wire) = (Lines { events, view, first: true }, upgrade.wire);
    switch(core, &WEB_SOCKETS, upgrade, request, move |io| async move {
        let (sender, mut receiver) = upgraded::open(io, wire);
        // A client has nothing to say, but its pings are answered and its leaving is noticed.
        let listen = async { while let Ok(Some(_)) = receiver.next().await {} };
        tokio::select! {
            () = listen => return,
            _ = send_each(lines, sender) => {}
        }
        receiver.linger().await;
    })
}

/// As upstream: JSON in text messages; protobuf in binary ones, which need no length.
async fn send_each(mut lines: Lines, sender: Sender) -> Result<(), Gone> {
    while let Some(event) = lines.events.next().await {
        let (failed, mut message) = (event.is_err(), Vec::new());
        lines.view.now = SystemTime::now();
        lines.write(&mut message, event);
        match lines.view.format {
            _ if message.is_empty() => {}
            Format::Protobuf => sender.send(&[&message[LENGTH_BYTES..]]).await?,
            _ => sender.send_text(&message).await?,
        }
        if failed {
            break;
        }
    }
    Ok(())
}

/// The next lines, and what the watch goes on with unless it has ended.
async fn next(mut lines: Lines, expected_bytes: usize) -> Option<(Vec<u8>, Option<Lines>)> {
    let mut event = lines.events.next().await?;
    let mut text = Vec::with_capacity(expected_bytes);
    lines.view.now = SystemTime::now();
    loop {
        let failed = event.is_err();
        lines.write(&mut text, event);
        if failed {
            return Some((text, None));
        }
        if text.len() >= CHUNK_BYTES {
            return Some((text, Some(lines)));
        }
        match lines.events.next().now_or_never() {
            Some(Some(another)) => event = another,
            Some(None) => return Some((text, None)),
            None => return Some((text, Some(lines))),
        }
    }
}

impl Lines {
    fn write(&mut self, text: &mut Vec<u8>, event: Result<WatchEvent, Status>) {
        let (kind, object) = match event {
            Ok(WatchEvent::Added(object)) => ("ADDED", object),
            Ok(WatchEvent::Modified(object)) => ("MODIFIED", object),
            Ok(WatchEvent::Deleted(object)) => ("DELETED", object),
            Ok(WatchEvent::Bookmark { resource_version, initial_events_end }) => {
                match self.bookmark(&resource_version, initial_events_end) {
                    Some(object) => ("BOOKMARK", object.into()),
                    None => return,
                }
            }
            Err(status) if self.view.format == Format::Protobuf => {
                let json = json!(status).to_string();
                let status = Document { api_version: "v1", kind: "Status", json: json.as_bytes() };
                let message = status.encode().unwrap_or_default();
                return protobuf::put_event(text, "ERROR", ("v1", "Status"), &message);
            }
            Err(status) => {
                let line = json!({"type": "ERROR", "object": status});
                text.extend_from_slice(line.to_string().as_bytes());
                return text.push(b'\n');
            }
        };
        if self.view.format == Format::Protobuf {
            let Some(message) = self.view.message(&object) else { return };
            return protobuf::put_event(text, kind, self.view.type_of(&object), &message);
        }
        // Room for the whole line, in one allocation.
        text.reserve(object.json.len() + 32);
        for part in ["{\"type\":\"", kind, "\",\"object\":"] {
            text.extend_from_slice(part.as_bytes());
        }
        for piece in self.view.event(&object, self.first).items {
            text.extend_from_slice(piece.bytes().trim_ascii_end());
        }
        text.extend_from_slice(b"}\n");
        self.first = false;
    }

    /// An object of the kind that has nothing but a version.
    fn bookmark(&self, version: &str, initial_events_end: bool) -> Option<Object> {
        let mut metadata = json!({"resourceVersion": version});
        if initial_events_end {
            metadata["annotations"] = json!({INITIAL_EVENTS_END: "true"});
        }
        let kind = &self.view.kind;
        let object = json!({
            "apiVersion": kind.resource().api_version(), "kind": kind.name(), "metadata": metadata,
        });
        Object::from_json(object.to_string().into()).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http_body_util::BodyExt;
    use serde_json::Value;
    use skiff_kinds::KindRef;
    use skiff_proto::resource::CONFIG_MAPS;

    use super::*;
    use crate::rest::accept::{META_V1, Shape};
    use crate::rest::view::Include;

    async fn lines(shape: Shape, events: Vec<Result<WatchEvent, Status>>) -> Vec<Value> {
        let kind = KindRef::builtin(&CONFIG_MAPS).expect("a kind");
        let view = View {
            kind,
            format: Format::Json,
            shape,
            meta_version: META_V1,
            include: Include::Nothing,
            now: SystemTime::UNIX_EPOCH,
        };
        let body = answer(Box::pin(stream::iter(events)), view).into_body();
        let text = body.collect().await.expect("a body").to_bytes();
        let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        lines.map(|line| serde_json::from_slice(line).expect("JSON")).collect()
    }

    fn object(name: &str) -> Arc<Object> {
        let json = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
        Arc::new(Object::from_json(json.to_string().into()).expect("an object"))
    }

    #[tokio::test]
    async fn every_event_is_a_line_and_a_failure_the_last() {
        let bookmark =
            WatchEvent::Bookmark { resource_version: "7".into(), initial_events_end: true };
        let events = vec![
            Ok(WatchEvent::Added(object("a"))),
            Ok(bookmark),
            Err(Status::expired("too old")),
            Ok(WatchEvent::Deleted(object("a"))),
        ];
        let lines = lines(Shape::Whole, events).await;
        let kinds: Vec<&str> = lines.iter().filter_map(|line| line["type"].as_str()).collect();
        assert_eq!(kinds, ["ADDED", "BOOKMARK", "ERROR"]);
        assert_eq!(lines[0]["object"]["metadata"]["name"], "a");
        let metadata = &lines[1]["object"]["metadata"];
        assert_eq!(metadata["annotations"], json!({INITIAL_EVENTS_END: "true"}));
        assert_eq!(
            (&lines[2]["object"]["code"], &lines[2]["object"]["kind"]),
            (&json!(410), &json!("Status"))
        );
    }

    #[tokio::test]
    async fn only_the_first_table_names_its_columns() {
        let events =
            vec![Ok(WatchEvent::Added(object("a"))), Ok(WatchEvent::Modified(object("b")))];
        let lines = lines(Shape::Table, events).await;
        let columns = |at: usize| lines[at]["object"]["columnDefinitions"].as_array().map(Vec::len);
        assert_eq!((columns(0), columns(1)), (Some(3), None));
        assert_eq!(lines[1]["object"]["rows"][0]["cells"][0], "b");
    }

    #[tokio::test]
    async fn events_in_protobuf_stand_after_their_length() {
        let kind = KindRef::builtin(&CONFIG_MAPS).expect("a kind");
        let (shape, include) = (Shape::Whole, Include::Nothing);
        let now = SystemTime::UNIX_EPOCH;
        let view =
            View { kind, format: Format::Protobuf, shape, meta_version: META_V1, include, now };
        let events = vec![Ok(WatchEvent::Added(object("a"))), Err(Status::expired("too old"))];
        let answer = answer(Box::pin(stream::iter(events)), view);
        let kind = answer.headers()["content-type"].to_str().expect("a text").to_owned();
        assert_eq!(kind, "application/vnd.kubernetes.protobuf;stream=watch");
        let body = answer.into_body().collect().await.expect("a body").to_bytes();
        let (mut rest, mut seen) = (&body[..], Vec::new());
        while let Some((length, after)) = rest.split_first_chunk::<4>() {
            let (event, after) = after.split_at(u32::from_be_bytes(*length) as usize);
            seen.push(String::from_utf8_lossy(event).into_owned());
            rest = after;
        }
        assert_eq!(seen.len(), 2);
        assert!(seen[0].contains("ADDED") && seen[0].contains("ConfigMap"));
        assert!(seen[1].contains("ERROR") && seen[1].contains("Expired"));
    }
}
