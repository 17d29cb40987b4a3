//! Follows one collection through disconnects and expiry: list once, then watch, and list
//! again only when the server says that history is gone.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::{Object, Status};

use crate::api::{Api, ListOptions, Target, WatchEvent, WatchOptions, WatchStream};

/// What the follower learns.
#[derive(Debug, Clone)]
pub enum Step {
    /// The whole collection, replacing what was known.
    Listed(Vec<Arc<Object>>),
    Event(WatchEvent),
}

/// A follower of one collection. `next` never ends and never fails, and a panic on the
/// way is no end of it: it retries with backoff.
pub struct Watcher {
    api: Arc<dyn Api>,
    target: Target,
    selection: ListOptions,
    resource_version: Option<String>,
    /// The API's `history_id` at the last list.
    history_id: u64,
    stream: Option<WatchStream>,
    backoff: Backoff,
    is_optional: bool,
    /// An empty list was returned because the resource is not served.
    is_missing: bool,
}

impl Watcher {
    /// Of `selection` the label and field selectors are used.
    pub fn new(api: Arc<dyn Api>, target: Target, selection: ListOptions) -> Self {
        let backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
        let (resource_version, stream, is_optional, is_missing) = Default::default();
        Self {
            api,
            target,
            selection,
            resource_version,
            history_id: 0,
            stream,
            backoff,
            is_optional,
            is_missing,
        }
    }

    /// If `is_optional`, the collection is empty while the server does not serve its resource.
    pub(crate) fn optional(self, is_optional: bool) -> Self {
        Self { is_optional, ..self }
    }

    /// Cancel-safe between steps.
    pub async fn next(&mut self) -> Step {
        loop {
            // In the server's own process this runs its code as well.
            match panics::caught(self.step()).await {
                Ok(Ok(Some(step))) => {
                    self.backoff.reset();
                    self.is_missing = false;
                    return step;
                }
                Ok(Ok(None)) => self.stream = None,
                Ok(Err(status))
                    if self.is_optional && !self.is_missing && status.is_not_found() =>
                {
                    self.list_again();
                    self.is_missing = true;
                    return Step::Listed(Vec::new());
                }
                Ok(Err(status)) => self.fail(status).await,
                Err(panicked) => {
                    panicked.tell("watch", &self.target.resource);
                    self.list_again();
                    self.fail(Status::internal(&panicked)).await;
                }
            }
        }
    }

    /// What was missed shows in a new list.
    fn list_again(&mut self) {
        self.stream = None;
        self.resource_version = None;
    }

    async fn step(&mut self) -> Result<Option<Step>, Status> {
        let Some(version) = self.resource_version.clone() else {
            panics::drill("watch", &self.target.resource);
            let list = self.api.list(&self.target, &self.selection).await?;
            self.resource_version = Some(list.resource_version);
            self.history_id = self.api.history_id();
            return Ok(Some(Step::Listed(list.items)));
        };
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let options = WatchOptions {
                    labels: self.selection.labels.clone(),
                    fields: self.selection.fields.clone(),
                    resource_version: version,
                    allow_bookmarks: true,
                    ..WatchOptions::default()
                };
                let stream = self.api.watch(&self.target, &options).await?;
                if self.api.history_id() != self.history_id {
                    self.list_again();
                    return Ok(None);
                }
                self.stream.insert(stream)
            }
        };
        let Some(event) = stream.next().await.transpose()? else {
            return Ok(None);
        };
        self.resource_version = Some(match &event {
            WatchEvent::Added(o) | WatchEvent::Modified(o) | WatchEvent::Deleted(o) => {
                o.resource_version().to_owned()
            }
            WatchEvent::Bookmark { resource_version, .. } => resource_version.clone(),
        });
        Ok(Some(Step::Event(event)))
    }

    async fn fail(&mut self, status: Status) {
        self.stream = None;
        if status.is_expired() {
            self.list_again();
            return;
        }
        let wait = self.backoff.next();
        let resource = &self.target.resource;
        // Whoever watches a kind learns elsewhere that its definition is gone.
        match status.is_not_found() || status.is_unavailable() {
            true => tracing::debug!(%resource, ?wait, "cannot watch yet, retrying: {status}"),
            false => tracing::warn!(%resource, ?wait, "watch failed, trying again: {status}"),
        }
        tokio::time::sleep(wait).await;
    }
}
