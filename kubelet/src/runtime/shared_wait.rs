//! Lets any number of clients wait for a container's exit with one call to its shim.
//!
//! A shim is not told when a caller gives up, so it keeps each call until the container exits.

use std::collections::HashMap;
use std::sync::Arc;

use containerd_client::services::v1 as api;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tonic::Status;

use super::connection::{Connection, ignore_not_found};

type Exit = Shared<BoxFuture<'static, Result<(), Status>>>;

#[derive(Default)]
pub(super) struct SharedWaits {
    /// The pending calls, by container ID.
    calls: Arc<Mutex<HashMap<String, Exit>>>,
}

impl SharedWaits {
    /// Completes when the container has exited, or if it has no task.
    pub fn wait(&self, connection: &Connection, id: &str) -> Exit {
        let mut calls = self.calls.lock();
        calls.entry(id.to_owned()).or_insert_with(|| self.start(connection, id)).clone()
    }

    fn start(&self, connection: &Connection, id: &str) -> Exit {
        let connection = connection.clone();
        let calls = self.calls.clone();
        let id = id.to_owned();
        let call = skiff_kit::spawn(async move {
            let request = api::WaitRequest { container_id: id.clone(), exec_id: String::new() };
            let result = connection.tasks().wait(connection.request(request)).await;
            calls.lock().remove(&id);
            ignore_not_found(result)
        });
        let exit = async { call.await.map_err(|error| Status::internal(error.to_string()))? };
        exit.boxed().shared()
    }
}
