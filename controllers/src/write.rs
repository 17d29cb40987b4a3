//! Writes to the API with the operation and object kept for the error. Objects are edited
//! as JSON, so that fields unknown to the typed models survive.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::{
    Api, DeleteOptions, Deleted, FieldValidation, ListOptions, Target, WriteOptions,
};
use skiff_proto::phrases::apiserver::is_namespace_terminating;
use skiff_proto::resource::PODS;
use skiff_proto::{LabelSelector, Model, Object, ObjectKey, Resource, Selector, Status};

/// What kept a reconcile from finishing. It is tried again.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("cannot {operation} {resource} {object}")]
    Api {
        operation: &'static str,
        resource: Resource,
        object: String,
        #[source]
        status: Box<Status>,
    },
    #[error("{resource} {object} cannot be read as JSON")]
    Json {
        resource: Resource,
        object: String,
        #[source]
        error: serde_json::Error,
    },
    #[error("selector of {object}")]
    Selector {
        object: ObjectKey,
        #[source]
        error: skiff_proto::selector::SelectorError,
    },
    /// The reconcile panicked.
    #[error(transparent)]
    Panic(Box<skiff_kit::panics::Panicked>),
    /// Something else has to happen first. Its event brings the key back; the retry is for
    /// an event that a broken watch has swallowed.
    #[error("waiting for {0}")]
    Waiting(String),
}

pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    pub fn status(&self) -> Option<&Status> {
        match self {
            Self::Api { status, .. } => Some(status),
            _ => None,
        }
    }

    pub fn is_not_found(&self) -> bool {
        self.status().is_some_and(Status::is_not_found)
    }

    pub fn is_already_exists(&self) -> bool {
        self.status().is_some_and(Status::is_already_exists)
    }

    /// Others wrote first, or the cache is behind: worth a retry, not a warning.
    pub fn is_race(&self) -> bool {
        match self {
            Self::Api { status, .. } => {
                status.is_conflict() || status.is_not_found() || status.is_already_exists()
            }
            Self::Waiting(_) => true,
            _ => false,
        }
    }

    /// Creating in a namespace that is going away fails for good.
    pub fn is_namespace_terminating(&self) -> bool {
        self.status().is_some_and(is_namespace_terminating)
    }
}

/// An error with its sources in one line.
pub struct Chain<'a>(pub &'a dyn std::error::Error);

impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        let mut next = self.0.source();
        while let Some(source) = next {
            write!(f, ": {source}")?;
            next = source.source();
        }
        Ok(())
    }
}

/// The API as controllers write to it.
#[derive(Clone)]
pub struct Writer {
    pub api: Arc<dyn Api>,
}

impl Writer {
    pub fn new(api: Arc<dyn Api>) -> Self {
        Self { api }
    }

    pub async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        self.api.get(target).await.map_err(|status| failed("get", target, status))
    }

    /// `None` when it is not there.
    pub async fn find(&self, target: &Target) -> Result<Option<Arc<Object>>> {
        match self.api.get(target).await {
            Ok(object) => Ok(Some(object)),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(failed("get", target, status)),
        }
    }

    /// All objects of a namespace, or of the cluster, as they are now.
    pub async fn list(&self, all: &Target) -> Result<Vec<Arc<Object>>> {
        let listed = self.api.list(all, &ListOptions::default()).await;
        listed.map(|list| list.items).map_err(|status| failed("list", all, status))
    }

    pub async fn create(
        &self,
        resource: &Resource,
        namespace: &str,
        object: &Value,
    ) -> Result<Arc<Object>> {
        let target = Target::all(resource, namespace);
        let json = Bytes::from(object.to_string());
        let (api, to) = (self.api.clone(), target.clone());
        let created = apart(async move { api.create(&to, json, &lenient()).await }).await;
        created.map(|written| written.object).map_err(|status| {
            let mut named = target.clone();
            let meta = &object["metadata"];
            let name = meta["name"].as_str().or(meta["generateName"].as_str());
            named.name = name.unwrap_or_default().to_owned();
            failed("create", &named, status)
        })
    }

    /// Edits the object as it was observed; a conflict means that others were faster.
    pub fn update(
        &self,
        resource: &Resource,
        observed: &Object,
        edit: impl FnOnce(&mut Value),
    ) -> BoxFuture<'_, Result<Arc<Object>>> {
        self.update_at(Target::of(resource, observed), observed, edit)
    }

    pub fn update_status(
        &self,
        resource: &Resource,
        observed: &Object,
        edit: impl FnOnce(&mut Value),
    ) -> BoxFuture<'_, Result<Arc<Object>>> {
        let target = Target::of(resource, observed).subresource("status");
        self.update_at(target, observed, edit)
    }

    /// Replaces the whole status.
    pub fn set_status(
        &self,
        resource: &Resource,
        observed: &Object,
        status: &impl Serialize,
    ) -> BoxFuture<'_, Result<Arc<Object>>> {
        self.update_status(resource, observed, |value| value["status"] = json!(status))
    }

    pub fn update_at(
        &self,
        target: Target,
        observed: &Object,
        edit: impl FnOnce(&mut Value),
    ) -> BoxFuture<'_, Result<Arc<Object>>> {
        let mut edited = parse(&target.resource, observed);
        if let Ok(value) = &mut edited {
            edit(value);
        }
        self.put(target, edited).boxed()
    }

    /// Apart from the edit, which would have it compiled for each that there is.
    async fn put(&self, target: Target, edited: Result<Value>) -> Result<Arc<Object>> {
        let json = Bytes::from(edited?.to_string());
        let (api, to) = (self.api.clone(), target.clone());
        // As in Kubernetes, all controllers are one field manager, whatever their accounts are.
        let options = WriteOptions { field_manager: "kube-controller-manager".into(), ..lenient() };
        let updated = apart(async move { api.update(&to, json, &options).await }).await;
        updated.map(|written| written.object).map_err(|status| failed("update", &target, status))
    }

    /// Has a pod go if its budgets let it, as `drain` does.
    pub async fn evict(&self, pod: &Object) -> Result<()> {
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"name": pod.name(), "namespace": pod.namespace()},
            "deleteOptions": {"preconditions": {"uid": pod.uid()}}});
        let target = Target::of(&PODS, pod).subresource("eviction");
        let body = Bytes::from(eviction.to_string());
        let evicted = self.api.create(&target, body, &WriteOptions::default()).await;
        evicted.map(drop).map_err(|status| failed("evict", &target, status))
    }

    /// A token of the account that lasts as long as the Secret.
    pub async fn lasting_token(&self, account: &Target, secret: &Object) -> Result<String> {
        // The most that may be asked for: 136 years.
        const SECONDS: i64 = 1 << 32;
        let bound = json!({"apiVersion": "v1", "kind": "Secret", "name": secret.name(), "uid": secret.uid()});
        let request = json!({"spec": {"boundObjectRef": bound, "expirationSeconds": SECONDS}});
        let target = account.clone().subresource("token");
        let body = Bytes::from(request.to_string());
        let answer = self.api.create(&target, body, &WriteOptions::default()).await;
        let answer = answer.map_err(|status| failed("request a token for", &target, status))?;
        let answer: Value = parse(&account.resource, &answer.object)?;
        Ok(answer["status"]["token"].as_str().unwrap_or_default().to_owned())
    }

    /// `delete` with the default options.
    pub async fn delete_object(&self, resource: &Resource, object: &Object) -> Result<()> {
        let target = Target::of(resource, object);
        self.delete(&target, object.uid(), DeleteOptions::default()).await.map(drop)
    }

    /// Deletes exactly this object: one of the same name that came later stays.
    /// `None` when it was gone already.
    pub async fn delete(
        &self,
        target: &Target,
        uid: &str,
        options: DeleteOptions,
    ) -> Result<Option<Deleted>> {
        let options = DeleteOptions { uid: uid.into(), ..options };
        let (api, to) = (self.api.clone(), target.clone());
        match apart(async move { api.delete(&to, &options).await }).await {
            Ok(deleted) => Ok(Some(deleted)),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(failed("delete", target, status)),
        }
    }
}

pub fn parse<T: Model>(resource: &Resource, object: &Object) -> Result<T> {
    object.parse().map_err(|error| Failure::Json {
        resource: resource.clone(),
        object: object.key().to_string(),
        error,
    })
}

/// Parses an object, and keeps it beside its value.
pub fn parse_entry<T: Model>(resource: &Resource, object: Arc<Object>) -> Result<Entry<T>> {
    Ok(Entry { value: Arc::new(parse(resource, &object)?), object })
}

/// Compiles the selector of a workload.
pub fn compile(selector: &LabelSelector, workload: &ObjectKey) -> Result<Selector> {
    selector.compile().map_err(|error| Failure::Selector { object: workload.clone(), error })
}

/// Does a call in a task of its own: of the many that a controller makes at once each processor does some.
async fn apart<T: Send + 'static>(call: impl Future<Output = T> + Send + 'static) -> T {
    match skiff_kit::spawn(call).await {
        Ok(done) => done,
        Err(ended) if ended.is_panic() => std::panic::resume_unwind(ended.into_panic()),
        // The runtime ends, and nobody is left to hear of it.
        Err(_) => std::future::pending().await,
    }
}

/// An object that was stored by a newer server may have fields unknown to this one: that
/// must not keep its other fields from being written.
fn lenient() -> WriteOptions {
    WriteOptions { field_validation: FieldValidation::Ignore, ..WriteOptions::default() }
}

pub fn failed(operation: &'static str, target: &Target, status: Status) -> Failure {
    let object = ObjectKey::new(&*target.namespace, &*target.name).to_string();
    let resource = target.resource.clone();
    Failure::Api { operation, resource, object, status: Box::new(status) }
}

/// Sets `metadata.<field>.<key>`, making the maps on the way.
pub fn set_meta(object: &mut Value, field: &str, key: &str, value: &str) {
    object["metadata"][field][key] = Value::from(value);
}

/// Drops one finalizer.
pub fn remove_finalizer(object: &mut Value, finalizer: &str) {
    let finalizers = object.pointer_mut("/metadata/finalizers").and_then(Value::as_array_mut);
    if let Some(finalizers) = finalizers {
        finalizers.retain(|f| f != finalizer);
    }
}

pub fn add_finalizer(object: &mut Value, finalizer: &str) {
    push(&mut object["metadata"]["finalizers"], finalizer.into());
}

/// Appends to a list that may be absent.
pub fn push(list: &mut Value, item: Value) {
    match list.as_array_mut() {
        Some(list) => list.push(item),
        None => *list = json!([item]),
    }
}

pub fn drop_annotation(object: &mut Value, key: &str) {
    let annotations = object.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut);
    if let Some(annotations) = annotations {
        annotations.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_operation_and_the_object() {
        let target = Target::one(&skiff_proto::resource::PODS, "shop", "web-1");
        let status = Status::not_found(&target.resource, "web-1");
        let failure = failed("delete", &target, status);
        assert_eq!(
            Chain(&failure).to_string(),
            r#"cannot delete v1/pods shop/web-1: pods "web-1" not found"#
        );
        assert!(failure.is_race());
    }

    #[test]
    fn a_terminating_namespace_is_recognised() {
        let pods = skiff_proto::resource::PODS;
        let why = "unable to create new content in namespace shop because it is being terminated";
        let status = Status::forbidden(&pods, "web-1", why);
        assert!(failed("create", &Target::all(&pods, "shop"), status).is_namespace_terminating());
    }

    #[test]
    fn metadata_is_edited_in_place() {
        let mut object = json!({"metadata": {"finalizers": ["a", "b"]}});
        set_meta(&mut object, "annotations", "k", "v");
        remove_finalizer(&mut object, "a");
        assert_eq!(object, json!({"metadata": {"finalizers": ["b"], "annotations": {"k": "v"}}}));
    }
}
