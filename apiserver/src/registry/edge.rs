//! The edge of one request: a panic in it is that request's own failure. It is told with what
//! was asked and of which object, and everything else goes on.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use skiff_client::{
    Api, AttachOptions, ByteStream, DeleteOptions, Deleted, ExecInputStream, ExecOptions,
    ExecOutputStream, List, ListOptions, LogOptions, Patch, PortInputStream, ResourceInfo, Result,
    SharedImage, Target, VersionInfo, WatchOptions, WatchStream, WriteOptions, Written,
};
use skiff_kit::panics::{self, Panicked};
use skiff_proto::resource::NODES;
use skiff_proto::{Object, Status};
use tracing::Instrument;

use super::Caller;

/// The API in one user's hands, each request by itself.
#[derive(Clone)]
pub struct Edge {
    caller: Caller,
}

impl Edge {
    pub fn new(caller: Caller) -> Self {
        Self { caller }
    }

    /// See `Caller::check_port_forward`.
    pub async fn check_port_forward(&self, pod: &Target) -> Result<()> {
        request("forward ports of", pod, self.caller.check_port_forward(pod)).await
    }
}

/// What a request is about: `pods/default/web`, `pods/default/web/log`.
struct About<'a>(&'a Target);

impl fmt::Display for About<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target { resource, namespace, name, subresource } = self.0;
        f.write_str(&resource.plural)?;
        for part in [namespace, name, subresource].into_iter().filter(|part| !part.is_empty()) {
            write!(f, "/{part}")?;
        }
        Ok(())
    }
}

/// What the client is told. The place in the source is for the log alone.
fn failed(verb: &str, target: &Target, panicked: &Panicked) -> Status {
    panicked.tell("apiserver", format_args!("{verb} {}", About(target)));
    Status::panicked(format!(
        "this request caused the API server to panic ({verb} {}: {}); its log has the details",
        About(target),
        panicked.message
    ))
}

async fn request<T>(
    verb: &str,
    target: &Target,
    work: impl Future<Output = Result<T>> + Send,
) -> Result<T> {
    let work = async {
        panics::drill("apiserver", About(target));
        let result = work.await;
        log_result(result.as_ref().err());
        result
    };
    // An enabled span formats its fields even if nothing is logged, so this one is off by default.
    // A line that a request logs at a higher level must name its object itself.
    let span = tracing::debug_span!("request", verb = %verb, object = %About(target));
    panics::caught(work)
        .instrument(span)
        .await
        .unwrap_or_else(|panicked| Err(failed(verb, target, &panicked)))
}

/// The message of a failure is left out, because it may quote a Secret.
fn log_result(failure: Option<&Status>) {
    match failure {
        None => tracing::debug!("request succeeded"),
        Some(status) => tracing::debug!(code = status.code, "request failed"),
    }
}

/// An answer that goes on. After a panic it ends with the failure.
struct Answer<T> {
    verb: &'static str,
    target: Target,
    /// `None`: it has ended.
    inner: Option<Pin<Box<dyn Stream<Item = Result<T>> + Send>>>,
}

fn answer<T: 'static>(
    verb: &'static str,
    target: &Target,
    inner: Pin<Box<dyn Stream<Item = Result<T>> + Send>>,
) -> Pin<Box<dyn Stream<Item = Result<T>> + Send>> {
    Box::pin(Answer { verb, target: target.clone(), inner: Some(inner) })
}

impl<T> Stream for Answer<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(inner) = &mut self.inner else { return Poll::Ready(None) };
        match panics::catch(|| inner.poll_next_unpin(context)) {
            Ok(polled) => polled,
            Err(panicked) => {
                let inner = self.inner.take();
                drop(panics::catch(|| drop(inner)));
                Poll::Ready(Some(Err(failed(self.verb, &self.target, &panicked))))
            }
        }
    }
}

#[async_trait]
impl Api for Edge {
    fn as_service_account(&self, namespace: &str, name: &str) -> Option<Arc<dyn Api>> {
        self.caller.as_service_account(namespace, name)
    }

    async fn version(&self) -> Result<VersionInfo> {
        self.caller.version().await
    }

    async fn discover(&self) -> Result<Vec<ResourceInfo>> {
        self.caller.discover().await
    }

    async fn get(&self, target: &Target) -> Result<Arc<Object>> {
        request("get", target, self.caller.get(target)).await
    }

    async fn list(&self, target: &Target, options: &ListOptions) -> Result<List> {
        request("list", target, self.caller.list(target, options)).await
    }

    async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<WatchStream> {
        let events = request("watch", target, self.caller.watch(target, options)).await?;
        Ok(answer("watch", target, events))
    }

    async fn create(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        request("create", target, self.caller.create(target, json, options)).await
    }

    async fn update(
        &self,
        target: &Target,
        json: Bytes,
        options: &WriteOptions,
    ) -> Result<Written> {
        request("update", target, self.caller.update(target, json, options)).await
    }

    async fn patch(
        &self,
        target: &Target,
        patch: Patch,
        options: &WriteOptions,
    ) -> Result<Written> {
        request("patch", target, self.caller.patch(target, patch, options)).await
    }

    async fn delete(&self, target: &Target, options: &DeleteOptions) -> Result<Deleted> {
        request("delete", target, self.caller.delete(target, options)).await
    }

    async fn delete_collection(
        &self,
        target: &Target,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<Vec<Arc<Object>>> {
        let work = self.caller.delete_collection(target, list, options);
        request("deletecollection", target, work).await
    }

    async fn shared_image(&self, node: &str, image: &str) -> Result<SharedImage> {
        let target = Target::one(&NODES, "", node);
        request("copy an image to", &target, self.caller.shared_image(node, image)).await
    }

    async fn logs(&self, target: &Target, options: &LogOptions) -> Result<ByteStream> {
        let bytes = request("read logs of", target, self.caller.logs(target, options)).await?;
        Ok(answer("read logs of", target, bytes))
    }

    async fn exec(
        &self,
        target: &Target,
        options: &ExecOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let output = request("exec in", target, self.caller.exec(target, options, input)).await?;
        Ok(answer("exec in", target, output))
    }

    async fn attach(
        &self,
        target: &Target,
        options: &AttachOptions,
        input: ExecInputStream,
    ) -> Result<ExecOutputStream> {
        let attached = self.caller.attach(target, options, input);
        let output = request("attach to", target, attached).await?;
        Ok(answer("attach to", target, output))
    }

    async fn port_forward(
        &self,
        target: &Target,
        port: u16,
        input: PortInputStream,
    ) -> Result<ByteStream> {
        let forwarded = self.caller.port_forward(target, port, input);
        let output = request("forward a port of", target, forwarded).await?;
        Ok(answer("forward a port of", target, output))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use skiff_proto::resource::PODS;

    use super::*;

    fn web() -> Target {
        Target::one(&PODS, "default", "web")
    }

    #[tokio::test]
    async fn a_panic_is_the_failure_of_its_request() {
        let none: Option<u8> = std::hint::black_box(None);
        let failed = request("get", &web(), async { Ok(none.expect("a byte")) }).await;
        let status = failed.expect_err("it panics");
        assert_eq!((status.reason.as_str(), status.code), ("InternalError", 500));
        assert_eq!(
            status.message,
            "Internal error occurred: this request caused the API server to panic (get pods/default/web: a byte); its log has the details"
        );
        assert_eq!(request("get", &web(), async { Ok(7) }).await, Ok(7));
    }

    #[tokio::test]
    async fn an_answer_that_panics_ends_with_the_failure() {
        let items = stream::iter(0..3).map(|n| if n < 1 { Ok(n) } else { panic!("no {n}") });
        let mut answer = answer("watch", &web(), Box::pin(items));
        assert_eq!(answer.next().await, Some(Ok(0)));
        let last = answer.next().await.expect("an end that is told").expect_err("a failure");
        assert!(last.message.contains("watch pods/default/web: no 1"), "{last}");
        assert_eq!(answer.next().await, None);
    }
}
