//! The `Api` of any Kubernetes server, by the REST API that all of them have.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::stream;
use skiff_proto::{Object, Status};

use super::path::{self, Query};
use super::streams::Streams;
use super::{Answer, Rest, discovery, read};
use crate::api::*;
use crate::grpc::{ConnectError, Said, Server, narrow};

const JSON: &str = "application/json";
/// One event: the largest object that any store takes, and room.
const MAX_EVENT_BYTES: usize = 16 << 20;
const CREATED: u16 = 201;

#[derive(Debug, Clone)]
pub struct RestApi {
    rest: Rest,
    streams: Streams,
}

impl RestApi {
    /// Connects when the first request comes.
    pub fn new(server: &Server, said: &Said) -> std::result::Result<Arc<Self>, ConnectError> {
        Rest::new(server, said).map(Self::on)
    }

    pub fn on(rest: Rest) -> Arc<Self> {
        Arc::new(Self { streams: Streams(rest.transport.clone()), rest })
    }

    async fn write(&self, method: &str, path: &str, content: &str, body: Bytes) -> Result<Written> {
        let answer = self.rest.send(method, path, content, body).await?.checked().await?;
        let (created, warnings) = (answer.code == CREATED, answer.warnings.clone());
        Ok(Written { object: read::object(answer.whole().await?)?, warnings, created })
    }
}

#[async_trait]
impl Api for RestApi {
    async fn version(&self) -> Result<VersionInfo> {
        let told = read::value(&self.rest.get("/version").await?)?;
        let text = |key: &str| told[key].as_str().unwrap_or_default().to_owned();
        let version = text("gitVersion");
        Ok(VersionInfo { kubernetes_version: version.clone(), version, platform: text("platform") })
    }

    async fn discover(&self) -> Result<Vec<ResourceInfo>> {
        discovery::kinds(&self.rest).await
    }

    async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        read::object(self.rest.get(&path::of(target, &Query::new())).await?)
    }

    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List> {
        let mut options = options.clone();
        let place = collection(target, &mut options.fields);
        read::list(&self.rest.get(&path::of(&place, &path::listing(&options))).await?)
    }

    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream> {
        let mut options = options.clone();
        let place = collection(target, &mut options.fields);
        let path = path::of(&place, &path::watching(&options));
        let answer = self.rest.send("GET", &path, "", Bytes::new()).await?.checked().await?;
        let events = Events { answer, held: BytesMut::new(), ended: false };
        Ok(Box::pin(stream::unfold(events, |mut events| async {
            Some((events.next().await?, events))
        })))
    }

    async fn create(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        let mut place = target.clone();
        if place.subresource.is_empty() {
            // The object itself says how it is called.
            place.name.clear();
        }
        let path = path::of(&place, &path::writing(options));
        let mut written = self.write("POST", &path, JSON, json).await?;
        if target.subresource == "binding" {
            // The server answers with a word, not with the pod.
            written.object = self.get(&target.clone().subresource("")).await?;
        }
        Ok(written)
    }

    async fn update(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        self.write("PUT", &path::of(target, &path::writing(options)), JSON, json).await
    }

    async fn patch(
        &self,
        target: &Target,
        patch: Patch,
        options: &WriteOptions,
    ) -> Result<Written> {
        let mut query = path::writing(options);
        let (content, body) = match patch {
            Patch::Json(json) => ("application/json-patch+json", json),
            Patch::Merge(json) => ("application/merge-patch+json", json),
            Patch::Strategic(json) => ("application/strategic-merge-patch+json", json),
            Patch::Apply { json, force } => {
                query.push(("force", path::flag(force)));
                ("application/apply-patch+yaml", json)
            }
        };
        self.write("PATCH", &path::of(target, &query), content, body).await
    }

    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted> {
        let body = path::deleting(options).to_string().into();
        let path = path::of(target, &Query::new());
        read::deleted(target, self.rest.ask("DELETE", &path, JSON, body).await?)
    }

    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>> {
        let mut list = list.clone();
        let place = collection(target, &mut list.fields);
        let path = path::of(&place, &path::listing(&list));
        let body = path::deleting(options).to_string().into();
        Ok(read::list(&self.rest.ask("DELETE", &path, JSON, body).await?)?.items)
    }

    async fn logs(&self, target: &Target, options: &LogOptions) -> Result<ByteStream> {
        let path = path::of(&target.clone().subresource("log"), &path::logging(options));
        let answer = self.rest.send("GET", &path, "", Bytes::new()).await?.checked().await?;
        Ok(Box::pin(stream::unfold(answer, |mut answer| async {
            Some((answer.chunk().await?, answer))
        })))
    }

    async fn exec(
        &self,
        target: &Target,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let mut query = terminal(&options.container, options.stdin, options.tty);
        query.extend(options.command.iter().map(|word| ("command", word.clone())));
        let path = path::of(&target.clone().subresource("exec"), &query);
        self.streams.command(&path, input).await
    }

    async fn attach(
        &self,
        target: &Target,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let query = terminal(&options.container, options.stdin, options.tty);
        let path = path::of(&target.clone().subresource("attach"), &query);
        self.streams.command(&path, input).await
    }

    async fn port_forward(
        &self,
        target: &Target,
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream> {
        let query = vec![("ports", port.to_string())];
        let path = path::of(&target.clone().subresource("portforward"), &query);
        self.streams.port(&path, input).await
    }
}

/// Where a list or a watch of `target` asks. One with a name is of one object.
fn collection(target: &Target, fields: &mut skiff_proto::FieldSelector) -> Target {
    narrow(fields, &target.name);
    Target { name: String::new(), ..target.clone() }
}

fn terminal(container: &str, stdin: bool, tty: bool) -> Query {
    vec![
        ("container", container.to_owned()),
        ("stdin", path::flag(stdin)),
        ("stdout", path::flag(true)),
        // A terminal has one output.
        ("stderr", path::flag(!tty)),
        ("tty", path::flag(tty)),
    ]
}

/// A watch: one event a line.
struct Events {
    answer: Answer,
    held: BytesMut,
    ended: bool,
}

impl Events {
    async fn next(&mut self) -> Option<Result<WatchEvent>> {
        if self.ended {
            return None;
        }
        let event = match self.line().await? {
            Ok(line) => read::event(&line),
            Err(status) => Err(status),
        };
        self.ended = event.is_err();
        Some(event)
    }

    async fn line(&mut self) -> Option<Result<BytesMut>> {
        let mut seen = 0;
        loop {
            if let Some(end) = self.held[seen..].iter().position(|byte| *byte == b'\n') {
                return Some(Ok(self.held.split_to(seen + end + 1)));
            }
            seen = self.held.len();
            if seen > MAX_EVENT_BYTES {
                return Some(Err(Status::request_too_large(MAX_EVENT_BYTES)));
            }
            match self.answer.chunk().await? {
                Ok(chunk) => self.held.extend_from_slice(&chunk),
                Err(status) => return Some(Err(status)),
            }
        }
    }
}
