//! Lifecycle hooks: after a container's start, before its stop.

use std::time::Duration;

use skiff_proto::model::{Container, HttpGetAction, LifecycleHandler, Pod};

use super::context::{about_container, about_pod, full_name};
use super::terminate::bounded_grace;
use super::worker::Worker;
use crate::ports::RuntimeError;
use crate::probe::ask::{self, TargetError};
use crate::probe::http::{self, Get, GetError, RequestError};
use crate::probe::url::Url;
use crate::status::Waiting;

const USER_AGENT: &str = "kube-lifecycle/1.36";
/// A hook has no timeout of its own. The pod's termination or its grace period ends it.
const NO_TIMEOUT: Duration = Duration::from_secs(u32::MAX as u64);

/// Events leave this out, because a command's output may contain secrets.
#[derive(Debug, thiserror::Error)]
enum HookError {
    #[error("invalid handler: only exec, httpGet and sleep can run as hooks")]
    Handler,
    #[error("command '{command}' exited with {code}, message: {output:?}")]
    Exited { command: String, code: i32, output: String },
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl Worker {
    /// A failed hook ends the container, which then follows its restart policy.
    pub async fn post_start(&self, pod: &Pod, container: &Container, id: &str) {
        let hook = container.lifecycle.as_ref().and_then(|l| l.post_start.as_ref());
        let Some(hook) = hook else { return };
        let ran = tokio::select! {
            ran = self.ending.run_until_cancelled(self.run_hook(pod, container, id, hook)) => ran,
            () = self.handle.farewell.begun() => None,
        };
        let Some(Err(why)) = ran else { return };
        let message = self.describe_failure(container, hook, &why);
        tracing::warn!("postStart hook failed: {message}");
        let about = about_container(pod, container);
        self.ctx.recorder.warning(&about, "FailedPostStartHook", "PostStartHook failed");
        let waiting = Waiting::new("PostStartHookError", message);
        self.memory().waiting.insert(container.name.clone(), waiting);
        let grace = bounded_grace(pod.spec.termination_grace_period_seconds.unwrap_or(30));
        let killed = self.end_container(pod, container, id, "FailedPostStartHook", grace);
        if let Some(Err(why)) = self.ending.run_until_cancelled(killed).await {
            tracing::warn!(
                container = id,
                "failed to stop the container after its postStart hook failed: {why}"
            );
        }
    }

    /// Runs for at most `grace`; failures are told and change nothing.
    pub async fn pre_stop(&self, pod: &Pod, container: &Container, id: &str, grace: Duration) {
        let hook = container.lifecycle.as_ref().and_then(|l| l.pre_stop.as_ref());
        let Some(hook) = hook else { return };
        let about = about_container(pod, container);
        match tokio::time::timeout(grace, self.run_hook(pod, container, id, hook)).await {
            Ok(Ok(())) => {}
            Ok(Err(why)) => {
                let message = self.describe_failure(container, hook, &why);
                tracing::warn!("preStop hook failed: {message}");
                self.ctx.recorder.warning(&about, "FailedPreStopHook", "PreStopHook failed");
            }
            Err(_) => {
                tracing::debug!(container = id, "preStop hook took the whole grace period");
            }
        }
    }

    async fn run_hook(
        &self,
        pod: &Pod,
        container: &Container,
        id: &str,
        hook: &LifecycleHandler,
    ) -> Result<(), HookError> {
        if let Some(exec) = &hook.exec {
            match ask::exec(&*self.ctx.runtime, id, &exec.command).await? {
                (0, _) => Ok(()),
                (code, output) => {
                    Err(HookError::Exited { command: exec.command.join(" "), code, output })
                }
            }
        } else if let Some(action) = &hook.http_get {
            Box::pin(self.run_http_hook(pod, container, action)).await
        } else if let Some(sleep) = &hook.sleep {
            tokio::time::sleep(bounded_grace(sleep.seconds)).await;
            Ok(())
        } else {
            // As upstream: a hook over TCP passes validation and fails when it is to run.
            Err(HookError::Handler)
        }
    }

    /// Any response is a success, whatever its status. If an HTTPS request reaches a plain HTTP
    /// server, it is repeated over HTTP without its credentials.
    async fn run_http_hook(
        &self,
        pod: &Pod,
        container: &Container,
        action: &HttpGetAction,
    ) -> Result<(), HookError> {
        let url = ask::url(container, action, self.facts(pod).pod_ips.first().copied())?;
        let get = Get { url: &url, headers: &action.http_headers, user_agent: USER_AGENT };
        let Err(error) = http::get(&get, NO_TIMEOUT).await else { return Ok(()) };
        if !matches!(error.why, GetError::PlainHttp) {
            return Err(error.into());
        }
        let url = Url { tls: false, ..url };
        let mut headers = action.http_headers.clone();
        headers.retain(|header| !header.name.eq_ignore_ascii_case("authorization"));
        let get = Get { url: &url, headers: &headers, user_agent: USER_AGENT };
        http::get(&get, NO_TIMEOUT).await.map_err(|_| error)?;
        let message = format!(
            "request to HTTPS lifecycle hook {} got HTTP response, retry with HTTP succeeded",
            url.authority()
        );
        self.ctx.recorder.warning(&about_pod(pod), "LifecycleHTTPFallback", message);
        Ok(())
    }

    fn describe_failure(
        &self,
        container: &Container,
        hook: &LifecycleHandler,
        error: &HookError,
    ) -> String {
        let hook = match (&hook.exec, &hook.http_get) {
            (Some(exec), _) => format!("Exec lifecycle hook ([{}])", exec.command.join(" ")),
            (None, Some(action)) => format!("HTTP lifecycle hook ({})", action.path),
            (None, None) => "Lifecycle hook".to_owned(),
        };
        let (container, pod) = (&container.name, full_name(&self.pod_ref));
        format!("{hook} for Container {container:?} in Pod {pod:?} failed - error: {error}")
    }
}
