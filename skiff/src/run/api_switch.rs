//! Moves components from one API to another while they run, and releases the first.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt;
use skiff_client::api::*;
use skiff_proto::Object;
use tokio::sync::watch;

/// An API that `switch` replaces.
pub struct Switchable(watch::Sender<Arc<dyn Api>>);

impl Switchable {
    pub fn new(api: Arc<dyn Api>) -> Arc<Self> {
        Arc::new(Self(watch::Sender::new(api)))
    }

    /// Open watches end, so that their clients resume them at `api`.
    pub fn switch(&self, api: Arc<dyn Api>) {
        self.0.send_replace(api);
    }

    fn current(&self) -> Arc<dyn Api> {
        self.0.borrow().clone()
    }
}

#[async_trait]
impl Api for Switchable {
    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream> {
        let mut switches = self.0.subscribe();
        let events = self.current().watch(target, options).await?;
        Ok(Box::pin(events.take_until(async move { switches.changed().await })))
    }

    fn history_id(&self) -> u64 {
        self.current().history_id()
    }

    async fn version(&self) -> Result<VersionInfo> {
        self.current().version().await
    }

    async fn discover(&self) -> Result<Vec<ResourceInfo>> {
        self.current().discover().await
    }

    async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        self.current().get(target).await
    }

    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List> {
        self.current().list(target, options).await
    }

    async fn create(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        self.current().create(target, json, options).await
    }

    async fn update(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        self.current().update(target, json, options).await
    }

    async fn patch(
        &self,
        target: &Target,
        patch: Patch,
        options: &WriteOptions,
    ) -> Result<Written> {
        self.current().patch(target, patch, options).await
    }

    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted> {
        self.current().delete(target, options).await
    }

    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>> {
        self.current().delete_collection(target, list, options).await
    }

    async fn logs(&self, target: &Target, options: &LogOptions) -> Result<ByteStream> {
        self.current().logs(target, options).await
    }

    async fn exec(
        &self,
        target: &Target,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        self.current().exec(target, options, input).await
    }

    async fn attach(
        &self,
        target: &Target,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        self.current().attach(target, options, input).await
    }

    async fn port_forward(
        &self,
        target: &Target,
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream> {
        self.current().port_forward(target, port, input).await
    }
}
