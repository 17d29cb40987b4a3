//! Sends every resource, subresource, verb and encoding that discovery lists, and compares the
//! responses with those of kube-apiserver. See `wire/README.md`.

mod plan;
mod recording;
mod recreate;
mod response;

use std::fmt::Write;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::SendRequest;
use serde_json::{Value, json};
use skiff_client::grpc::{Server as Endpoint, dialer_speaking};
use skiff_kinds::protobuf::wire::{self, Envelope, Wire};
use skiff_kinds::protobuf::write::{self, Document};
use skiff_kinds::tree::to_yaml;
use skiff_test_support::wait;

use crate::access::with_tokens;
use crate::custom::served;
use crate::grpc::TlsServer;
use plan::{PROTOBUF, Step, Subject};
use recording::Section;
use response::{Lines, Response};

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/api/wire");
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const JSON: &str = "application/json";

fn read(file: &str) -> String {
    std::fs::read_to_string(format!("{DIRECTORY}/{file}")).unwrap()
}

/// With `RECORD_FROM`, it first replaces the recording.
#[tokio::test]
async fn responses_match_those_of_kube_apiserver() {
    let server = TlsServer::with(with_tokens()).await;
    let mut skiff = Client::new(server.endpoint("admin", Some("system:masters")), None);
    skiff.prepare().await;
    served(&server.server, "samples.upstream.test", true).await;
    let subjects = plan::subjects(&skiff.groups().await);
    if let Ok(url) = std::env::var("RECORD_FROM") {
        skiff.connection = None;
        record(url, &subjects).await;
    }

    let recorded = recording::load();
    let mut differences = Differences::parse(&read("differences.txt"));
    differences.compare(&recorded[0], &skiff.discovery().await);
    for subject in &subjects {
        let theirs = recorded.iter().find(|section| section.name == subject.title);
        let theirs = theirs.unwrap_or_else(|| panic!("{} is not recorded", subject.title));
        differences.compare(theirs, &skiff.run(subject, theirs.captured.clone()).await);
    }
    assert_eq!(recorded.len(), subjects.len() + 1, "a recorded resource is no longer served");
    let unused = differences.listed.iter().filter(|listed| !listed.used);
    let unused: Vec<_> =
        unused.map(|listed| format!("{} => {}", listed.request, listed.line)).collect();
    assert!(
        differences.unlisted.is_empty() && unused.is_empty(),
        "only kube-apiserver has -, only skiff has +:\n{}\nremove from differences.txt: {unused:#?}",
        differences.unlisted
    );
}

async fn record(url: String, subjects: &[Subject]) {
    let variable = |name: &str| std::env::var(name).unwrap_or_else(|_| panic!("set {name}"));
    let ca_pem = std::fs::read_to_string(variable("RECORD_CA")).unwrap();
    let (cert_pem, key_pem, tls_name) = (String::new(), String::new(), "kubernetes".into());
    let endpoint = Endpoint { url, ca_pem, cert_pem, key_pem, tls_name };
    let mut client = Client::new(endpoint, Some(variable("RECORD_TOKEN")));
    client.prepare().await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let mut sections = vec![client.discovery().await];
    for subject in subjects {
        let captured = client.capture(subject).await;
        sections.push(client.run(subject, captured).await);
    }
    recording::save(&sections);
}

struct Client {
    endpoint: Endpoint,
    /// Only kube-apiserver gets a token.
    token: Option<String>,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl Client {
    fn new(endpoint: Endpoint, token: Option<String>) -> Self {
        Self { endpoint, token, connection: None }
    }

    async fn send(
        &mut self,
        method: &str,
        path: &str,
        [content_type, accept]: [&str; 2],
        body: Vec<u8>,
    ) -> Response {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let dialer = dialer_speaking("http/1.1", &self.endpoint).unwrap();
                skiff_kit::http::connect(dialer.dial().await.unwrap().into_inner()).await.unwrap()
            }
        };
        let token = self.token.as_ref().map(|token| format!("Bearer {token}")).unwrap_or_default();
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in [
            ("host", "kubernetes"),
            ("user-agent", "wire"),
            ("authorization", token.as_str()),
            ("content-type", content_type),
            ("accept", accept),
        ] {
            if !value.is_empty() {
                request = request.header(name, value);
            }
        }
        let sent = connection.send_request(request.body(Full::new(body.into())).unwrap()).await;
        let (head, mut stream) = sent.unwrap().into_parts();
        let is_watch = path.contains("watch=1") && head.status.is_success();
        let mut response = Response { head, body: Vec::new(), is_watch };
        // The object, and the bookmark that follows the initial events.
        let events = if path.contains("sendInitialEvents") { 2 } else { 1 };
        while let Some(frame) = stream.frame().await {
            response.body.extend(frame.unwrap().into_data().unwrap_or_default());
            if is_watch && response.events().len() >= events {
                return response;
            }
        }
        self.connection = connection.ready().await.ok().map(|()| connection);
        response
    }

    async fn get(&mut self, path: &str, accept: &str) -> Value {
        let response = self.send("GET", path, ["", accept], Vec::new()).await;
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    /// Creates a CRD, and the account that pods need.
    async fn prepare(&mut self) {
        let mut crd = plan::documents("../upstream/sample.yaml").remove(0);
        crd["spec"]["versions"][0]["subresources"]["scale"] =
            json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
        for (path, object) in [
            ("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd),
            (
                "/api/v1/namespaces/default/serviceaccounts",
                json!({"metadata": {"name": "default"}}),
            ),
        ] {
            self.send("POST", path, [JSON, JSON], object.to_string().into()).await;
        }
    }

    /// The groups of aggregated discovery.
    async fn groups(&mut self) -> Vec<Value> {
        let (core, named) =
            (self.get("/api", AGGREGATED).await, self.get("/apis", AGGREGATED).await);
        plan::items(&core["items"]).chain(plan::items(&named["items"])).cloned().collect()
    }

    /// The entries of both forms of discovery.
    async fn discovery(&mut self) -> Section {
        let (mut aggregated, mut plain) = (Lines::new(), Lines::new());
        for (api_version, version) in plan::versions(&self.groups().await) {
            let list = self.get(&plan::root(&api_version), JSON).await;
            for (entries, lines) in
                [(&version["resources"], &mut aggregated), (&list["resources"], &mut plain)]
            {
                plan::items(entries).for_each(|entry| discovery_lines(&api_version, entry, lines));
            }
        }
        let responses = vec![("aggregated".into(), aggregated), ("plain".into(), plain)];
        Section { name: "discovery".into(), captured: Vec::new(), responses }
    }

    /// The object as Go encodes it in protobuf, without the metadata that the server has set.
    async fn capture(&mut self, subject: &Subject) -> Vec<u8> {
        const SET_BY_SERVER: [u64; 5] = [5, 6, 7, 8, 17];
        let (path, object) =
            (format!("{}?dryRun=All", subject.collection), subject.object.to_string());
        let response = self.send("POST", &path, [JSON, PROTOBUF], object.into()).await;
        let Some(envelope) = Envelope::read(&response.body).filter(|sent| sent.kind != "Status")
        else {
            return encode_protobuf(&subject.object);
        };
        let put = |out: &mut Vec<u8>, (number, value): (u64, Wire<'_>)| match value {
            Wire::Bytes(bytes) => wire::put_bytes(out, number, bytes),
            Wire::Number(value) => wire::put_number(out, number, value),
            _ => panic!("field {number} is a float"),
        };
        let mut raw = Vec::new();
        for field in wire::fields(envelope.raw).unwrap() {
            match field {
                (1, Wire::Bytes(metadata)) => wire::nested(&mut raw, 1, |out| {
                    let fields = wire::fields(metadata).unwrap().into_iter();
                    fields
                        .filter(|(number, _)| !SET_BY_SERVER.contains(number))
                        .for_each(|field| put(out, field));
                }),
                other => put(&mut raw, other),
            }
        }
        [wire::envelope(envelope.api_version, envelope.kind, raw.len()), raw].concat()
    }

    async fn run(&mut self, subject: &Subject, captured: Vec<u8>) -> Section {
        let mut responses = Vec::new();
        for step in &subject.steps {
            let body = self.body(subject, step).await;
            for content_type in &step.content_types {
                let body = match (content_type.as_str(), &body) {
                    (_, Value::Null) => Vec::new(),
                    ("captured", _) => captured.clone(),
                    ("protobuf", body) => encode_protobuf(body),
                    ("yaml", body) => to_yaml(body).unwrap().into(),
                    (_, body) => body.to_string().into(),
                };
                for accept in &step.accepts {
                    let types = [plan::media_type(content_type), plan::media_type(accept)];
                    let response = self
                        .send(&step.method, &step.path, [&types[0], &types[1]], body.clone())
                        .await;
                    responses
                        .push((format!("{} {content_type} {accept}", step.name), response.lines()));
                }
            }
            if step.name == "store POST" {
                self.wait_for_controllers(subject).await;
            }
        }
        Section { name: subject.title.clone(), captured, responses }
    }

    async fn body(&mut self, subject: &Subject, step: &Step) -> Value {
        let (mut body, object) = (Value::Null, &subject.object);
        for part in &step.parts {
            let part = match part.as_str() {
                "object" => object.clone(),
                "current" => self.get(step.path.split('?').next().unwrap(), JSON).await,
                "identity" => json!({"apiVersion": object["apiVersion"], "kind": object["kind"],
                    "metadata": {"name": object["metadata"]["name"]}}),
                "status" if step.path.contains("/status") && !subject.status.is_null() => {
                    json!({"status": subject.status})
                }
                "status" => json!({}),
                text => serde_json::from_str(text).unwrap(),
            };
            json_patch::merge(&mut body, &part);
        }
        body
    }

    async fn wait_for_controllers(&mut self, subject: &Subject) {
        if self.token.is_some() {
            return tokio::time::sleep(Duration::from_millis(300)).await;
        }
        let name = subject.object["metadata"]["name"].as_str().unwrap();
        let path = format!("{}/{name}", subject.collection);
        let what = format!("{path} has {}", subject.wait);
        wait::until(&what, async || self.get(&path, JSON).await.pointer(&subject.wait).is_some())
            .await;
    }
}

fn discovery_lines(parent: &str, entry: &Value, lines: &mut Lines) {
    let name = ["name", "resource", "subresource"].into_iter().find_map(|key| entry[key].as_str());
    let path = format!("{parent}/{}", name.unwrap());
    for (key, value) in entry.as_object().unwrap() {
        match (key.as_str(), value) {
            ("subresources", Value::Array(list)) if !list.is_empty() => {
                list.iter().for_each(|subresource| discovery_lines(&path, subresource, lines));
            }
            (_, Value::Object(fields)) => {
                lines.extend(
                    fields.iter().map(|(inner, value)| format!("{path} {key}.{inner}: {value}")),
                );
            }
            _ => _ = lines.insert(format!("{path} {key}: {value}")),
        }
    }
}

/// A kind that has no message gets an empty one.
fn encode_protobuf(object: &Value) -> Vec<u8> {
    let text = |key: &str| object[key].as_str().unwrap_or_default();
    let (api_version, kind, json) = (text("apiVersion"), text("kind"), object.to_string());
    let encoded = write::one(Document { api_version, kind, json: json.as_bytes() });
    encoded.unwrap_or_else(|| wire::envelope(api_version, kind, 0))
}

/// A line of `differences.txt`.
struct Listed {
    request: String,
    line: String,
    used: bool,
}

struct Differences {
    listed: Vec<Listed>,
    unlisted: String,
}

impl Differences {
    fn parse(text: &str) -> Self {
        let entries = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let listed = entries.map(|entry| {
            let (request, line) = entry.split_once(" => ").expect(entry);
            Listed { request: request.into(), line: line.into(), used: false }
        });
        Self { listed: listed.collect(), unlisted: String::new() }
    }

    fn compare(&mut self, theirs: &Section, ours: &Section) {
        let names = |section: &Section| {
            section.responses.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>()
        };
        assert_eq!(
            names(theirs),
            names(ours),
            "the requests for {} have changed: record again",
            ours.name
        );
        for ((name, expected), (_, actual)) in theirs.responses.iter().zip(&ours.responses) {
            let request = format!("{} {name}", ours.name);
            // If the status code differs, so does everything else.
            let codes = [expected, actual]
                .map(|lines| lines.iter().find_map(|line| line.parse::<u16>().ok()));
            let changes = match codes {
                [Some(theirs), Some(ours)] if theirs != ours => {
                    vec![format!("- {theirs} + {ours}")]
                }
                _ => recording::changes(expected, actual),
            };
            for line in changes {
                let mut listed = self.listed.iter_mut();
                match listed.find(|listed| {
                    matches(&listed.line, &line) && matches(&listed.request, &request)
                }) {
                    Some(listed) => listed.used = true,
                    None => writeln!(self.unlisted, "{request} => {line}").unwrap(),
                }
            }
        }
    }
}

/// In a pattern, `*` stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('*') else { return pattern == text };
    let (middle, suffix) = pattern.rsplit_once('*').unwrap_or(("", pattern));
    let mut rest = text.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix));
    for part in middle.split('*') {
        rest = rest.and_then(|rest| rest.split_once(part)).map(|(_, rest)| rest);
    }
    rest.is_some()
}
