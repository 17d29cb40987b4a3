//! The port to the API server. The server's core implements it for components in its own
//! process (no sockets, shared bytes), `grpc::GrpcApi` for all others; components cannot
//! tell which they have.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::Stream;
pub use skiff_proto::FieldValidation;
use skiff_proto::{FieldSelector, Object, Resource, Selector, Status};

pub type Result<T> = std::result::Result<T, Status>;

/// What a request is about. `namespace` is empty for cluster-scoped objects and for all namespaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    pub resource: Resource,
    pub namespace: String,
    /// Empty for create and for collections.
    pub name: String,
    /// `status`, `scale`, `binding`, `eviction`, or empty.
    pub subresource: String,
}

impl Target {
    /// A collection: where to create, list or watch.
    pub fn all(resource: &Resource, namespace: &str) -> Self {
        Self::one(resource, namespace, "")
    }

    pub fn one(resource: &Resource, namespace: &str, name: &str) -> Self {
        Self {
            resource: resource.clone(),
            namespace: namespace.into(),
            name: name.into(),
            subresource: String::new(),
        }
    }

    pub fn of(resource: &Resource, object: &Object) -> Self {
        Self::one(resource, object.namespace(), object.name())
    }

    pub fn subresource(mut self, subresource: &str) -> Self {
        self.subresource = subresource.into();
        self
    }
}

/// How a resourceVersion is meant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum VersionMatch {
    /// At least that version; exactly that one when there is a limit.
    #[default]
    Unset,
    Exact,
    NotOlderThan,
}

#[derive(Debug, Clone, Default)]
pub struct ListOptions {
    pub labels: Selector,
    pub fields: FieldSelector,
    /// 0: no limit.
    pub limit: i64,
    pub continue_token: String,
    /// Empty: the most recent state. `0`: whatever the watch cache has.
    pub resource_version: String,
    pub resource_version_match: VersionMatch,
}

#[derive(Debug, Clone, Default)]
pub struct List {
    pub items: Vec<Arc<Object>>,
    pub resource_version: String,
    /// Empty: complete.
    pub continue_token: String,
    pub remaining_item_count: Option<i64>,
}

#[derive(Debug, Clone, Default)]
pub struct WatchOptions {
    pub labels: Selector,
    pub fields: FieldSelector,
    /// Empty or `0`: begins with an Added for every object that exists.
    pub resource_version: String,
    pub resource_version_match: VersionMatch,
    pub allow_bookmarks: bool,
    /// Whether it begins with an Added for every object that exists, whatever the version. Goes
    /// with `VersionMatch::NotOlderThan`.
    pub send_initial_events: Option<bool>,
    /// It ends after this without an error.
    pub timeout: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum WatchEvent {
    Added(Arc<Object>),
    Modified(Arc<Object>),
    /// The object as it was last, with the resourceVersion of its removal. Also sent when it
    /// no longer matches the selector.
    Deleted(Arc<Object>),
    /// Everything up to this resourceVersion has been delivered.
    Bookmark {
        resource_version: String,
        /// Every object that existed has been sent.
        initial_events_end: bool,
    },
}

/// Ends after an error. `Expired` (410) means: list again.
pub type WatchStream = Pin<Box<dyn Stream<Item = Result<WatchEvent>> + Send>>;

#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    pub dry_run: bool,
    pub field_validation: FieldValidation,
    /// Who writes, such as `kubectl-edit`.
    pub field_manager: String,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Patch {
    Json(Bytes),
    Merge(Bytes),
    Strategic(Bytes),
    /// The fields that the field manager wants, as JSON. `force` takes them from others.
    Apply {
        json: Bytes,
        force: bool,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Propagation {
    /// What the kind does when nobody says: background.
    #[default]
    Default,
    Background,
    Foreground,
    Orphan,
}

#[derive(Debug, Clone, Default)]
pub struct DeleteOptions {
    pub grace_period_seconds: Option<i64>,
    pub propagation: Propagation,
    /// Preconditions; empty: none.
    pub uid: String,
    pub resource_version: String,
    pub dry_run: bool,
}

/// What a write left behind.
#[derive(Debug, Clone, PartialEq)]
pub struct Written {
    pub object: Arc<Object>,
    /// What the writer is to be told: fields that were dropped, versions that will go.
    pub warnings: Vec<String>,
    /// It was not there before.
    pub created: bool,
}

/// What a delete left behind.
#[derive(Debug, Clone)]
pub enum Deleted {
    Gone(Arc<Object>),
    /// It waits for its grace period or its finalizers.
    Terminating(Arc<Object>),
}

#[derive(Debug, Clone, Default)]
pub struct LogOptions {
    /// Empty: the only container.
    pub container: String,
    pub follow: bool,
    pub previous: bool,
    pub timestamps: bool,
    pub tail_lines: Option<i64>,
    pub since_seconds: Option<i64>,
    /// RFC 3339; empty: none.
    pub since_time: String,
    pub limit_bytes: Option<i64>,
}

pub type ByteStream = Pin<Box<dyn Stream<Item = Result<Bytes>> + Send>>;

#[derive(Debug, Clone, Default)]
pub struct ExecOptions {
    pub container: String,
    pub command: Vec<String>,
    pub stdin: bool,
    pub tty: bool,
}

#[derive(Debug, Clone, Default)]
pub struct AttachOptions {
    pub container: String,
    pub stdin: bool,
    pub tty: bool,
}

#[derive(Debug, Clone)]
pub enum ExecInput {
    Stdin(Bytes),
    CloseStdin,
    Resize { width: u16, height: u16 },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecOutput {
    Stdout(Bytes),
    Stderr(Bytes),
    /// Last.
    Exit(i32),
}

pub type ExecInputStream = Pin<Box<dyn Stream<Item = ExecInput> + Send>>;
pub type ExecOutputStream = Pin<Box<dyn Stream<Item = Result<ExecOutput>> + Send>>;
/// What is sent to a port; its end is the end of this half of the connection.
pub type PortInputStream = Pin<Box<dyn Stream<Item = Bytes> + Send>>;

/// One kind served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceInfo {
    pub resource: Resource,
    pub kind: String,
    pub singular: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    pub namespaced: bool,
    pub verbs: Vec<String>,
    pub subresources: Vec<String>,
    /// What a table shows after the name; none: who prints knows the kind's own.
    pub columns: Vec<PrinterColumn>,
}

/// One column of a table of custom objects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrinterColumn {
    pub name: String,
    /// `integer`, `number`, `string`, `boolean`, `date`
    pub type_: String,
    /// `.spec.replicas`
    pub json_path: String,
    /// Above 0: in wide tables only.
    pub priority: i32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VersionInfo {
    pub version: String,
    pub kubernetes_version: String,
    pub platform: String,
}

/// An OCI archive in the body, with the headers [`IMAGE_SOURCE_HEADER`] and [`IMAGE_DIGEST_HEADER`].
pub type SharedImage = http::Response<tonic::body::Body>;
/// The name of the node that sends a [`SharedImage`].
pub const IMAGE_SOURCE_HEADER: &str = "skiff-source-node";
/// The digest of a [`SharedImage`]'s manifest or index.
pub const IMAGE_DIGEST_HEADER: &str = "skiff-image-digest";

/// The Kubernetes API. Meaning, defaults and failures are upstream's.
#[async_trait]
pub trait Api: Send + Sync + 'static {
    async fn version(&self) -> Result<VersionInfo>;
    async fn discover(&self) -> Result<Vec<ResourceInfo>>;

    async fn get(&self, target: &Target) -> Result<Arc<Object>>;
    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List>;
    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream>;

    /// A number that changes whenever earlier resourceVersions may have lost their meaning, as when
    /// the server may have been reverted to a VM snapshot. Watchers then list again.
    fn history_id(&self) -> u64 {
        0
    }

    /// The same API, in the same leader term, acting as a service account. `None` if this
    /// implementation cannot impersonate.
    fn as_service_account(&self, _namespace: &str, _name: &str) -> Option<Arc<dyn Api>> {
        None
    }

    /// `json` is the object; with a subresource (`binding`, `eviction`) its own body.
    async fn create(&self, target: &Target, json: Bytes, options: &WriteOptions)
    -> Result<Written>;
    async fn update(&self, target: &Target, json: Bytes, options: &WriteOptions)
    -> Result<Written>;
    async fn patch(&self, target: &Target, patch: Patch, options: &WriteOptions)
    -> Result<Written>;
    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted>;
    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>>;

    /// Downloads for `node` an image that was imported on another node. NotFound if none shares it.
    async fn shared_image(&self, _node: &str, _image: &str) -> Result<SharedImage> {
        Err(Status::not_served())
    }

    async fn logs(&self, target: &Target, options: &LogOptions) -> Result<ByteStream>;
    async fn exec(
        &self,
        target: &Target,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream>;
    /// Input and output of what a container runs, from now on. Ends with `Exit(0)` when it does.
    async fn attach(
        &self,
        target: &Target,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream>;
    /// One connection to a TCP port of a pod, as from within it.
    async fn port_forward(
        &self,
        target: &Target,
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream>;
}
