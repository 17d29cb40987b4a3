//! What is known of one request, and the stages at which it is logged.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_proto::status::cause;
use skiff_proto::{Object, Status};

use super::Log;
use super::event::{Event, ObjectRef, micro_time, user_info};
use super::policy::{Attributes, Decision, Level, Stage};
use crate::authn::User;
use crate::context::RequestContext;

/// A larger response is left out of the event.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
const LONG_RUNNING_SUBRESOURCES: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];
const DECISION: &str = "authorization.k8s.io/decision";
const STALE_TOKEN: &str = "authentication.k8s.io/stale-token";
const TRUNCATED: &str = "audit.k8s.io/truncated";
/// A webhook's patch holds parts of the object, which may be a Secret.
const WEBHOOK_PATCH_PREFIX: &str = "patch.webhook.admission.k8s.io/";
const PROTOCOL: &str = "skiff.io/protocol";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Rest,
    Grpc,
    InProcess,
}

/// Where a request comes from.
pub struct Origin {
    pub id: String,
    pub protocol: Protocol,
    pub source_ips: Vec<IpAddr>,
    pub user_agent: String,
}

/// A long-running or abandoned request is complete when its record is dropped, so whatever serves
/// its stream must hold the record.
pub struct Record {
    log: Arc<Log>,
    origin: Origin,
    received: SystemTime,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    verb: String,
    uri: String,
    object: Option<ObjectRef>,
    is_long_running: bool,
    user: Option<Arc<User>>,
    stale_token: Option<String>,
    context: Option<Arc<RequestContext>>,
    /// Set once the policy is evaluated. The fields above do not change the decision after that.
    decision: Option<Decision>,
    body: Option<Body>,
    request_object: Option<Value>,
    response_object: Option<Value>,
    status: Option<Value>,
    is_truncated: bool,
    has_responded: bool,
    is_complete: bool,
}

enum Body {
    Object(Bytes),
    Patch(Bytes),
}

impl Record {
    pub fn new(log: Arc<Log>, origin: Origin) -> Self {
        Self { log, origin, received: SystemTime::now(), state: Mutex::default() }
    }

    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Says what is requested. It has no effect after [`Self::receive`].
    pub fn describe(&self, verb: &str, uri: String, object: Option<ObjectRef>) {
        let mut state = self.state.lock();
        if state.decision.is_none() {
            let streams = |o: &ObjectRef| LONG_RUNNING_SUBRESOURCES.contains(&&*o.subresource);
            state.is_long_running = verb == "watch" || object.as_ref().is_some_and(streams);
            (state.verb, state.uri, state.object) = (verb.to_owned(), uri, object);
        }
    }

    pub fn set_long_running(&self) {
        self.state.lock().is_long_running = true;
    }

    /// The authenticated user, before impersonation.
    pub fn set_user(&self, user: &Arc<User>) {
        self.state.lock().user = Some(user.clone());
    }

    pub fn set_stale_token(&self, annotation: Option<String>) {
        self.state.lock().stale_token = annotation;
    }

    /// The context whose annotations are logged. A `user` other than the very one given to
    /// [`Self::set_user`] is logged as impersonated.
    pub fn context(&self, user: Arc<User>) -> Arc<RequestContext> {
        let context = Arc::new(RequestContext::audited(user, self.origin.id.clone()));
        self.state.lock().context = Some(context.clone());
        context
    }

    /// Evaluates the policy and logs `RequestReceived`, unless that has happened.
    pub fn receive(&self) {
        self.evaluate(&mut self.state.lock());
    }

    pub fn set_request_object(&self, json: &Bytes) {
        self.state.lock().body = Some(Body::Object(json.clone()));
    }

    pub fn set_patch(&self, json: &Bytes) {
        self.state.lock().body = Some(Body::Patch(json.clone()));
    }

    pub fn set_response_object(&self, code: u16, object: &Object) {
        let mut state = self.state.lock();
        state.status = Some(json!({"metadata": {}, "code": code}));
        if state.level() == Level::RequestResponse {
            state.response_object = Some(state.parse(&object.json.bytes()));
        }
    }

    /// `head` gives the list's fields other than `items`.
    pub fn set_response_list(&self, items: &[Arc<Object>], head: impl FnOnce() -> Value) {
        let mut state = self.state.lock();
        if state.level() < Level::RequestResponse {
            return;
        }
        if items.iter().map(|item| item.json.len()).sum::<usize>() > MAX_RESPONSE_BYTES {
            state.is_truncated = true;
            return;
        }
        let mut list = head();
        list["items"] = items.iter().map(|item| state.parse(&item.json.bytes())).collect();
        state.response_object = Some(list);
    }

    /// For a response that is a Status instead of an object.
    pub fn set_response_status(&self, status: &Status) {
        self.state.lock().set_status(status);
    }

    /// The response begins with this failure, or with this HTTP code. Without either, the code is
    /// that of the response object. Returns whether the request keeps running.
    pub fn respond(&self, failure: Option<&Status>, code: Option<u16>) -> bool {
        let mut state = self.state.lock();
        self.evaluate(&mut state);
        state.has_responded = true;
        if let Some(failure) = failure {
            state.set_status(failure);
        }
        let status = state.status.get_or_insert_with(|| json!({"metadata": {}, "code": 200}));
        if let Some(code) = code {
            status["code"] = code.into();
        }
        state.read_body();
        let stage = if failure.is_some_and(|status| status.has_cause(cause::PANIC)) {
            Stage::Panic
        } else if state.user.is_none() || state.is_long_running {
            // As in kube-apiserver, this is the only stage of a failed authentication.
            Stage::ResponseStarted
        } else {
            Stage::ResponseComplete
        };
        self.emit(&state, stage);
        state.is_complete = stage != Stage::ResponseStarted || state.user.is_none();
        !state.is_complete
    }

    fn evaluate(&self, state: &mut State) {
        if state.decision.is_some() {
            return;
        }
        let path = state.uri.split('?').next().unwrap_or_default();
        let (user, object) = (state.user.as_deref(), state.object.as_ref());
        let attributes = Attributes { user, verb: &state.verb, path, object };
        state.decision = Some(self.log.policy.evaluate(&attributes));
        if state.user.is_some() {
            self.emit(state, Stage::RequestReceived);
        }
    }

    fn emit(&self, state: &State, stage: Stage) {
        let Some(decision) = &state.decision else { return };
        if decision.level == Level::None || decision.omit_stages.contains(&stage) {
            return;
        }
        let mut annotations = state.context.as_ref().map(|c| c.annotations()).unwrap_or_default();
        if decision.level < Level::Request {
            annotations.retain(|key, _| !key.starts_with(WEBHOOK_PATCH_PREFIX));
        }
        let mut annotate = |key: &str, value: &str| annotations.insert(key.into(), value.into());
        match self.origin.protocol {
            Protocol::Rest => None,
            Protocol::Grpc => annotate(PROTOCOL, "grpc"),
            Protocol::InProcess => annotate(PROTOCOL, "in-process"),
        };
        if let Some(text) = &state.stale_token {
            annotate(STALE_TOKEN, text);
        }
        if state.is_truncated {
            annotate(TRUNCATED, "true");
        }
        let acting = state.context.as_ref().map(|context| &context.user);
        let is_other = |acting: &&Arc<User>| {
            state.user.as_ref().is_some_and(|user| !Arc::ptr_eq(user, acting))
        };
        let time = if stage == Stage::RequestReceived { self.received } else { SystemTime::now() };
        let event = Event {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            level: decision.level,
            audit_id: &self.origin.id,
            stage,
            request_uri: &state.uri,
            verb: &state.verb,
            user: state.user.as_deref().map_or_else(|| json!({}), user_info),
            impersonated_user: acting.filter(is_other).map(|user| user_info(user)),
            source_ips: &self.origin.source_ips,
            user_agent: &self.origin.user_agent,
            object_ref: state.object.as_ref(),
            response_status: state.status.as_ref(),
            request_object: state.request_object.as_ref(),
            response_object: state.response_object.as_ref(),
            request_received_timestamp: micro_time(self.received),
            stage_timestamp: micro_time(time),
            annotations,
        };
        if let Ok(mut line) = serde_json::to_vec(&event) {
            line.push(b'\n');
            self.log.writer.send(line);
        }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if state.is_complete {
            return;
        }
        if !state.has_responded {
            self.evaluate(&mut state);
            state.read_body();
            state.status = Some(json!({"metadata": {}, "status": "Success",
                "message": "Connection closed early", "code": 200}));
        }
        self.emit(&state, Stage::ResponseComplete);
    }
}

impl State {
    fn level(&self) -> Level {
        self.decision.as_ref().map_or(Level::None, |decision| decision.level)
    }

    fn parse(&self, json: &[u8]) -> Value {
        let mut object = json_or_text(json);
        if self.decision.as_ref().is_some_and(|decision| decision.omit_managed_fields)
            && let Some(Value::Object(metadata)) = object.get_mut("metadata")
        {
            metadata.remove("managedFields");
        }
        object
    }

    /// The body of an unauthorized request is not logged: any user could fill the log with those.
    fn read_body(&mut self) {
        let Some(body) = self.body.take().filter(|_| self.level() > Level::None) else { return };
        let annotations = self.context.as_ref().map(|c| c.annotations()).unwrap_or_default();
        if annotations.get(DECISION).is_none_or(|decision| decision != "allow") {
            return;
        }
        let is_logged = self.level() >= Level::Request;
        match body {
            Body::Object(json) => {
                let object = self.parse(&json);
                if let Some(reference) = &mut self.object {
                    reference.complete(&object["metadata"]);
                }
                self.request_object = is_logged.then_some(object);
            }
            Body::Patch(json) => self.request_object = is_logged.then(|| json_or_text(&json)),
        }
    }

    fn set_status(&mut self, status: &Status) {
        let Ok(Value::Object(mut fields)) = serde_json::to_value(status) else { return };
        fields.retain(|_, value| *value != "");
        let is_logged = self.level() == Level::RequestResponse;
        self.response_object = is_logged.then(|| fields.clone().into());
        fields.retain(|key, _| key != "kind" && key != "apiVersion");
        self.status = Some(fields.into());
    }
}

/// The API accepts some JSON that serde rejects. A client must not be able to hide a body that way.
fn json_or_text(json: &[u8]) -> Value {
    let text = String::from_utf8_lossy(json);
    serde_json::from_str(&text).unwrap_or_else(|_| Value::String(text.into_owned()))
}
