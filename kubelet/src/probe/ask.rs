//! Asks a container once: over HTTP, TCP, gRPC, or by a command inside it.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use skiff_proto::IntOrString;
use skiff_proto::model::{Container, GrpcAction, HttpGetAction, Probe, TcpSocketAction};
use tokio::sync::mpsc;

use super::http::{self, Get};
use super::url::Url;
use crate::pod::env::{MAX_BYTES, expand};
use crate::ports::{ExecIo, ExecPurpose, Runtime, RuntimeError};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    Success,
    /// A success that gets an Event.
    Warning(String),
    Failure(String),
    /// The question could not be put; it counts for nothing.
    Unknown(String),
}

impl Answer {
    pub fn success(&self) -> Option<bool> {
        match self {
            Self::Success | Self::Warning(_) => Some(true),
            Self::Failure(_) => Some(false),
            Self::Unknown(_) => None,
        }
    }
}

/// Chunks of a command's output waiting to be read; the reader only appends them.
const OUTPUT_CHUNKS: usize = 16;
/// Upstream's bound on what of a probe's output is read and told.
const OUTPUT_MAX_BYTES: usize = 10 * 1024;
/// A health check's answer is a number; its headers hold the reason of a refusal.
const GRPC_ANSWER_MAX_BYTES: usize = 4 << 10;
const GRPC_HEADERS_MAX_BYTES: u32 = 16 << 10;

const USER_AGENT: &str = "kube-probe/1.36";
/// A probe that cannot be run is tried this often before the period counts as unknown.
const MAX_ATTEMPTS: usize = 3;
/// Extra time for a busy runtime to start an exec probe. It is below the runtime's own limit, whose
/// error would not count as a failure.
const EXEC_START_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn ask(
    runtime: &dyn Runtime,
    container: &Container,
    id: &str,
    probe: &Probe,
    address: Option<IpAddr>,
    timeout: Duration,
) -> Answer {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let answer = if let Some(action) = &probe.exec {
            exec_probe(runtime, container, id, &action.command, timeout).await
        } else if let Some(action) = &probe.http_get {
            http_get(container, action, address, timeout).await
        } else if let Some(action) = &probe.tcp_socket {
            tcp(container, action, address, timeout).await
        } else if let Some(action) = &probe.grpc {
            grpc(action, address, timeout).await
        } else {
            Answer::Unknown("missing probe handler".into())
        };
        if answer.success().is_some() || attempts == MAX_ATTEMPTS {
            return answer;
        }
    }
}

/// A port by number, or by the name a container gave it.
pub fn port(container: &Container, port: &IntOrString) -> Option<u16> {
    let number = match port {
        IntOrString::Int(number) => u16::try_from(*number).ok()?,
        IntOrString::String(name) => match container.ports.iter().find(|p| p.name == *name) {
            Some(port) => port.container_port,
            None => name.parse().ok()?,
        },
    };
    (number > 0).then_some(number)
}

/// Why a probe or hook has nowhere to connect to.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    #[error("the pod has no address yet")]
    NoAddress,
    #[error("invalid port {0}")]
    Port(String),
}

fn host_and_port(
    container: &Container,
    host: &str,
    named_port: &IntOrString,
    pod_ip: Option<IpAddr>,
) -> Result<(String, u16), TargetError> {
    let invalid = || TargetError::Port(named_port.to_string());
    let port = port(container, named_port).ok_or_else(invalid)?;
    let host = match host {
        "" => pod_ip.ok_or(TargetError::NoAddress)?.to_string(),
        host => host.trim_matches(['[', ']']).to_owned(),
    };
    Ok((host, port))
}

pub fn url(
    container: &Container,
    action: &HttpGetAction,
    pod_ip: Option<IpAddr>,
) -> Result<Url, TargetError> {
    let (host, port) = host_and_port(container, &action.host, &action.port, pod_ip)?;
    Ok(Url::new(action.scheme.eq_ignore_ascii_case("https"), &host, port, &action.path))
}

async fn http_get(
    container: &Container,
    action: &HttpGetAction,
    address: Option<IpAddr>,
    timeout: Duration,
) -> Answer {
    let url = match url(container, action, address) {
        Ok(url) => url,
        Err(why) => return Answer::Unknown(why.to_string()),
    };
    let get = Get { url: &url, headers: &action.http_headers, user_agent: USER_AGENT };
    let response = match http::get(&get, timeout).await {
        Ok(response) => response,
        Err(why) => return Answer::Failure(why.to_string()),
    };
    match response.status.as_u16() {
        200..300 => Answer::Success,
        300..400 => {
            let body = String::from_utf8_lossy(&response.body);
            Answer::Warning(format!("Probe terminated redirects, Response body: {body}"))
        }
        code => Answer::Failure(format!("HTTP probe failed with statuscode: {code}")),
    }
}

async fn tcp(
    container: &Container,
    action: &TcpSocketAction,
    address: Option<IpAddr>,
    timeout: Duration,
) -> Answer {
    let (host, port) = match host_and_port(container, &action.host, &action.port, address) {
        Ok(target) => target,
        Err(why) => return Answer::Unknown(why.to_string()),
    };
    match tokio::time::timeout(timeout, http::connect(&host, port)).await {
        Ok(Ok(_)) => Answer::Success,
        Ok(Err(why)) => Answer::Failure(why.to_string()),
        Err(_) => {
            let address = Url::new(false, &host, port, "").authority();
            Answer::Failure(format!("dial tcp {address}: i/o timeout"))
        }
    }
}

async fn exec_probe(
    runtime: &dyn Runtime,
    container: &Container,
    id: &str,
    command: &[String],
    timeout: Duration,
) -> Answer {
    let Some(command) = expand_command(container, command) else {
        return Answer::Unknown(format!("the command is longer than {MAX_BYTES} bytes"));
    };
    let run = exec(runtime, id, &command, Some(timeout));
    match tokio::time::timeout(timeout + EXEC_START_TIMEOUT, run).await {
        Ok(Ok((0, _))) => Answer::Success,
        Ok(Ok((_, output))) => Answer::Failure(output),
        Ok(Err(RuntimeError::TimedOut)) | Err(_) => {
            let (command, seconds) = (command.join(" "), timeout.as_secs());
            Answer::Failure(format!("command timed out: {command:?} timed out after {seconds}s"))
        }
        Ok(Err(why)) => Answer::Unknown(why.to_string()),
    }
}

/// Expands `$(VAR)` with the literal values in `env`. As in Kubernetes, a variable with `valueFrom`
/// is empty here. `None` if the result is too long to execute.
fn expand_command(container: &Container, command: &[String]) -> Option<Vec<String>> {
    let env: HashMap<&str, &str> =
        container.env.iter().map(|var| (var.name.as_str(), var.value.as_str())).collect();
    let mut free_bytes = MAX_BYTES;
    let expand_one = |argument: &String| {
        let argument = expand(argument, |name| env.get(name).copied(), free_bytes)?;
        free_bytes -= argument.len();
        Some(argument)
    };
    command.iter().map(expand_one).collect()
}

/// Runs a command in the container, and returns its exit code and the start of its output.
/// A probe has a `timeout`. A hook has none, and its caller cancels it.
pub async fn exec(
    runtime: &dyn Runtime,
    id: &str,
    command: &[String],
    timeout: Option<Duration>,
) -> Result<(i32, String), RuntimeError> {
    let (stdout, mut output) = mpsc::channel(OUTPUT_CHUNKS);
    let stderr = stdout.clone();
    let purpose = if timeout.is_some() { ExecPurpose::Probe } else { ExecPurpose::Hook };
    let io = ExecIo { stdin: None, stdout, stderr, resize: None, tty: false, timeout, purpose };
    let read = async {
        let mut all = Vec::new();
        while let Some(chunk) = output.recv().await {
            let room = OUTPUT_MAX_BYTES.saturating_sub(all.len());
            all.extend_from_slice(&chunk[..chunk.len().min(room)]);
        }
        all
    };
    let (code, output) = tokio::join!(runtime.exec(id, command, io), read);
    Ok((code?, String::from_utf8_lossy(&output).trim_end().to_owned()))
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

const SERVING: i32 = 1;

async fn grpc(action: &GrpcAction, address: Option<IpAddr>, timeout: Duration) -> Answer {
    let Some(ip) = address else { return Answer::Unknown("the pod has no address yet".into()) };
    let address = SocketAddr::new(ip, action.port);
    let service = action.service.clone().unwrap_or_default();
    match tokio::time::timeout(timeout, grpc_check(address, service.clone())).await {
        Ok(Ok(SERVING)) => Answer::Success,
        Ok(Ok(other)) => {
            let words = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
            let word = usize::try_from(other).ok().and_then(|n| words.get(n)).unwrap_or(&"UNKNOWN");
            Answer::Failure(format!("service unhealthy (responded with {word:?})"))
        }
        Ok(Err(why)) => Answer::Failure(why.to_string()),
        Err(_) => {
            Answer::Failure(format!("timeout: health rpc did not complete within {timeout:?}"))
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum GrpcError {
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
    #[error("error: failed to connect service at \"{address}\": {why}")]
    Connect { address: SocketAddr, why: tonic::transport::Error },
    #[error("{}", status_message(.0))]
    Status(#[from] tonic::Status),
}

fn status_message(status: &tonic::Status) -> String {
    let message = status.message();
    match status.code() {
        tonic::Code::Unimplemented => format!(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {message}"
        ),
        code => {
            format!("error: health rpc probe failed: rpc error: code = {code:?} desc = {message}")
        }
    }
}

async fn grpc_check(address: SocketAddr, service: String) -> Result<i32, GrpcError> {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"));
    let channel = endpoint?
        .user_agent(USER_AGENT)?
        .http2_max_header_list_size(GRPC_HEADERS_MAX_BYTES)
        .tcp_keepalive(Some(skiff_kit::tcp::KEEPALIVE_IDLE))
        .tcp_keepalive_interval(Some(skiff_kit::tcp::KEEPALIVE_INTERVAL))
        .tcp_keepalive_retries(Some(skiff_kit::tcp::KEEPALIVE_PROBES))
        .connect()
        .await
        .map_err(|why| GrpcError::Connect { address, why })?;
    let mut client =
        tonic::client::Grpc::new(channel).max_decoding_message_size(GRPC_ANSWER_MAX_BYTES);
    client.ready().await?;
    let codec = tonic_prost::ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
    let path = http_path("/grpc.health.v1.Health/Check");
    let request = tonic::Request::new(HealthCheckRequest { service });
    let response = client.unary(request, path, codec).await;
    Ok(response?.into_inner().status)
}

fn http_path(path: &'static str) -> ::http::uri::PathAndQuery {
    ::http::uri::PathAndQuery::from_static(path)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_exec_probe_expands_literal_variables() {
        let container = json!({"name": "c", "env": [
            {"name": "PORT", "value": "5432"},
            {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
            {"name": "HUGE", "value": "x".repeat(MAX_BYTES)},
        ]});
        let container: Container = serde_json::from_value(container).expect("a container");
        let command = ["--port=$(PORT)", "--ip=$(IP)", "$(hostname) $$(PORT)"].map(String::from);
        let expanded = expand_command(&container, &command).expect("fits");
        assert_eq!(expanded, ["--port=5432", "--ip=", "$(hostname) $(PORT)"]);
        assert_eq!(expand_command(&container, &["$(HUGE)".into(), "x".into()]), None);
    }

    #[test]
    fn a_grpc_error_names_its_code() {
        let message = |status| GrpcError::Status(status).to_string();
        assert_eq!(
            message(tonic::Status::not_found("no db")),
            "error: health rpc probe failed: rpc error: code = NotFound desc = no db"
        );
        assert!(message(tonic::Status::unimplemented("")).contains("does not implement"));
    }
}
