//! Is the server there, is it ready, which version is it, what does it hold.

mod startup;

use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;

use http::{Response, StatusCode};
use serde_json::json;
use skiff_kit::metrics::Page;
use skiff_proto::Status;
use skiff_proto::status::reason;
use tokio::time::{Instant, timeout_at};
use tonic::body::Body;

use super::query::Query;
use super::{Answer, Asked, discovery, metrics, not_found, reply};
use crate::authn::MASTERS;
use crate::core::Core;

/// What health is about. The store is upstream's `etcd`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    Ping,
    Store,
    /// The name of one of the configuration's `readiness` checks.
    Configured(&'static str),
    Startup(&'static str),
}

/// Alive is a server that answers, also one whose disk is full; ready is one whose store does.
const LIVE: &[Check] = &[Check::Ping];
const READY: &[Check] = &[Check::Ping, Check::Store];

/// How long a verbose report waits for the checks that do not decide its result.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);

pub async fn answer(asked: &Asked) -> Answer {
    let uri = asked.request.uri();
    let parts: Vec<&str> = uri.path().split('/').filter(|part| !part.is_empty()).collect();
    let (page, mut checks) = match parts.as_slice() {
        [] => return Ok(paths(&asked.core)),
        ["version"] => return Ok(version(&asked.core)),
        ["skiff", "manifests"] => return manifests(asked).await,
        ["metrics"] => return Ok(reply::text(StatusCode::OK, metrics::text(&asked.core))),
        ["metrics", "slis"] => return Ok(reply::text(StatusCode::OK, slis(&asked.core).await)),
        ["openid", "v1", "jwks"] => {
            let keys = asked.core.issuer()?.jwks().to_string();
            return Ok(reply::whole(StatusCode::OK, "application/jwk-set+json", keys));
        }
        [".well-known", "openid-configuration"] => return issuer(&asked.core),
        // Only on request: restarting a server does not bring its store's quorum back.
        [page @ ("healthz" | "livez"), "etcd"] => (*page, vec![Check::Store]),
        [page @ ("healthz" | "livez"), one @ ..] => (*page, chosen(LIVE, one)?),
        [page @ "readyz", one @ ..] => (*page, chosen(&readiness(&asked.core), one)?),
        _ => return Err(not_found()),
    };
    let query = Query::parse(uri.query());
    let is_wanted = |check: &Check| !query.all("exclude").any(|name| name == check.name());
    let mut details = Vec::new();
    if query.flag("verbose") && parts.len() == 1 {
        details.extend((page != "readyz").then_some(Check::Store));
        details.extend(startup_checks());
    }
    checks.retain(is_wanted);
    let mut seen = Vec::new();
    for check in checks {
        seen.push((check.name(), check.run(&asked.core).await));
    }
    let (code, summary) = report(page, &seen, query.flag("verbose"));
    let (mut text, deadline) = (String::new(), Instant::now() + DETAILS_TIMEOUT);
    details.retain(is_wanted);
    for check in details {
        text += &match timeout_at(deadline, check.run(&asked.core)).await {
            Ok(Ok(())) => format!("[+]{} ok\n", check.name()),
            _ => format!("[-]{} failed: does not affect {page}\n", check.name()),
        };
    }
    Ok(reply::text(code, text + &summary))
}

/// The index that `kubectl get --raw /` prints.
fn paths(core: &Core) -> Response<Body> {
    let fixed = [
        "/.well-known/openid-configuration",
        "/api",
        "/apis",
        "/healthz",
        "/livez",
        "/metrics",
        "/metrics/slis",
        "/openapi/v2",
        "/openapi/v3",
        "/openid/v1/jwks",
        "/readyz",
        "/version",
    ];
    let mut paths = discovery::paths(&core.catalog());
    paths.extend(fixed.map(str::to_owned));
    reply::whole(StatusCode::OK, "application/json", json!({"paths": paths}).to_string())
}

/// Manifests can contain Secrets, so a role that may read every path is not enough.
async fn manifests(asked: &Asked) -> Answer {
    if !asked.user.in_group(MASTERS) {
        let message = format!("only the group {MASTERS} may read the manifests directory");
        return Err(Status::new(reason::FORBIDDEN, message));
    }
    let read = asked.core.config().manifests.as_ref().ok_or_else(not_found)?;
    let files = read().await.map_err(Status::internal)?;
    Ok(reply::whole(StatusCode::OK, "application/json", json!(files).to_string()))
}

fn startup_checks() -> impl Iterator<Item = Check> {
    startup::names().map(Check::Startup)
}

fn readiness(core: &Core) -> Vec<Check> {
    let configured = core.config().readiness.iter().map(|check| Check::Configured(check.name));
    READY.iter().copied().chain(configured).collect()
}

/// The current result of every health check, as metrics.
async fn slis(core: &Core) -> String {
    let mut page = Page::default();
    let ready = readiness(core);
    for (endpoint, checks) in [("healthz", LIVE), ("livez", LIVE), ("readyz", &ready[..])] {
        for check in checks {
            page.health_check(endpoint, check.name(), check.run(core).await.is_ok());
        }
    }
    page.text()
}

/// All checks, or the one that the path names.
fn chosen(all: &[Check], one: &[&str]) -> Result<Vec<Check>, Status> {
    match one {
        [] => Ok(all.to_vec()),
        segments => {
            let name = segments.join("/");
            let found =
                all.iter().copied().chain(startup_checks()).find(|check| check.name() == name);
            found.map(|check| vec![check]).ok_or_else(not_found)
        }
    }
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::Ping => "ping",
            Self::Store => "etcd",
            Self::Configured(name) | Self::Startup(name) => name,
        }
    }

    async fn run(self, core: &Core) -> Result<(), Status> {
        match self {
            Self::Ping => Ok(()),
            Self::Startup(name) => startup::run(core, name).await,
            Self::Store => core.ready().await,
            Self::Configured(name) => {
                let mut checks = core.config().readiness.iter();
                let failed = checks.find(|check| check.name == name && !(check.passes)());
                failed.map_or(Ok(()), |check| Err(Status::unavailable(check.failure)))
            }
        }
    }
}

/// `ok`, or every check when one of them failed or all are wanted.
fn report(page: &str, seen: &[(&str, Result<(), Status>)], verbose: bool) -> (StatusCode, String) {
    let failed = seen.iter().any(|(_, result)| result.is_err());
    if !failed && !verbose {
        return (StatusCode::OK, "ok".to_owned());
    }
    let mut text = String::new();
    for (name, result) in seen {
        // Writing to a string cannot fail.
        let _ = match result {
            Ok(()) => writeln!(text, "[+]{name} ok"),
            Err(status) => writeln!(text, "[-]{name} failed: {status}"),
        };
    }
    let _ = writeln!(text, "{page} check {}", if failed { "failed" } else { "passed" });
    let code = if failed { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK };
    (code, text)
}

/// The shape of upstream's `/version`. Some clients refuse it when a field is missing.
fn version(core: &Core) -> Response<Body> {
    let version = &core.config().version;
    let mut numbers = version.kubernetes_version.trim_start_matches('v').split('.');
    let body = json!({
        "major": numbers.next().unwrap_or_default(),
        "minor": numbers.next().unwrap_or_default(),
        "gitVersion": format!("{}+skiff-{}", version.kubernetes_version, version.version),
        "gitCommit": "",
        "gitTreeState": "",
        "buildDate": "",
        "goVersion": "",
        "compiler": "rustc",
        "platform": version.platform,
    });
    reply::json(StatusCode::OK, body.to_string())
}

/// How others check the tokens of service accounts.
fn issuer(core: &Core) -> Answer {
    let server = match core.config().advertise {
        Some((address, port)) => format!("https://{}", SocketAddr::new(address, port)),
        None => String::new(),
    };
    Ok(reply::json(StatusCode::OK, core.issuer()?.configuration(&server).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_read_as_upstreams() {
        let seen = [("ping", Ok(())), ("etcd", Err(Status::unavailable("no leader")))];
        let text = "[+]ping ok\n[-]etcd failed: no leader\nreadyz check failed\n";
        assert_eq!(
            report("readyz", &seen, false),
            (StatusCode::INTERNAL_SERVER_ERROR, text.into())
        );
        let fine = &seen[..1];
        assert_eq!(report("livez", fine, false), (StatusCode::OK, "ok".into()));
        let text = "[+]ping ok\nlivez check passed\n";
        assert_eq!(report("livez", fine, true), (StatusCode::OK, text.into()));
        assert_eq!(chosen(READY, &["etcd"]), Ok(vec![Check::Store]));
        assert!(chosen(LIVE, &["etcd"]).is_err());
    }
}
