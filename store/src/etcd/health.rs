//! `/health`, `/livez` and `/readyz`, as etcd 3.5 answers them.
//!
//! ```text
//! /health              alarms, leader, a linearizable read     ?exclude=NOSPACE ?serializable=true
//! /livez, /readyz      all checks of the kind                  ?exclude=CHECK ?verbose
//! /readyz/CHECK        this one alone
//! ```

use hyper::{Response, StatusCode};
use tonic::body::Body;

use super::EtcdServer;
use super::services::plain;
use crate::kv::{Alarm, KeyRange, Kv, RangeRequest};

/// One question that a probe asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }
}

const LIVEZ: &[Check] = &[Check::SerializableRead];
const READYZ: &[Check] =
    &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe(Asked);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Asked {
    Health,
    All(&'static [Check]),
    One(Check),
}

impl Probe {
    /// Which one a path is.
    pub fn of(path: &str) -> Option<Self> {
        let (root, one) = match path.strip_prefix('/')?.split_once('/') {
            Some((root, one)) => (root, Some(one)),
            None => (path.strip_prefix('/')?, None),
        };
        let checks = match root {
            "health" => return one.is_none().then_some(Probe(Asked::Health)),
            "livez" => LIVEZ,
            "readyz" => READYZ,
            _ => return None,
        };
        let Some(one) = one else { return Some(Probe(Asked::All(checks))) };
        let check = checks.iter().find(|check| check.name() == one)?;
        Some(Probe(Asked::One(*check)))
    }
}

/// What follows the `?`.
struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    fn pairs(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }

    fn excludes(&self, name: &str) -> bool {
        self.pairs().any(|pair| pair == ("exclude", name))
    }

    fn has(&self, name: &str) -> bool {
        self.pairs().any(|(key, _)| key == name)
    }

    fn is_true(&self, name: &str) -> bool {
        self.pairs().find(|(key, _)| *key == name).is_some_and(|(_, value)| value == "true")
    }
}

impl EtcdServer {
    pub(super) async fn probe(&self, probe: Probe, query: Option<&str>) -> Response<Body> {
        let query = Query(query.unwrap_or_default());
        match probe.0 {
            Asked::Health => self.health(&query).await,
            Asked::One(check) => self.checks(&[check], &query).await,
            Asked::All(checks) => {
                let asked: Vec<_> =
                    checks.iter().copied().filter(|check| !query.excludes(check.name())).collect();
                self.checks(&asked, &query).await
            }
        }
    }

    async fn health(&self, query: &Query<'_>) -> Response<Body> {
        let serializable = query.is_true("serializable");
        match self.illness(query, serializable).await {
            None => plain(StatusCode::OK, r#"{"health":"true","reason":""}"#.into()),
            Some(reason) => {
                let text = serde_json::json!({ "health": "false", "reason": reason });
                plain(StatusCode::SERVICE_UNAVAILABLE, format!("{text}\n"))
            }
        }
    }

    async fn illness(&self, query: &Query<'_>, serializable: bool) -> Option<String> {
        let alarms = self.store.alarms();
        let mut alarms = alarms.iter().map(|raised| raised.alarm.to_string());
        if let Some(alarm) = alarms.find(|alarm| !query.excludes(alarm)) {
            return Some(format!("ALARM {alarm}"));
        }
        if !serializable && self.store.status().leader == 0 {
            return Some("RAFT NO LEADER".to_owned());
        }
        let failed = self.read(serializable).await.err()?;
        Some(format!("RANGE ERROR:{failed}"))
    }

    async fn checks(&self, checks: &[Check], query: &Query<'_>) -> Response<Body> {
        let (mut well, mut told) = (true, String::new());
        for check in checks {
            let name = check.name();
            told += &match self.check(*check).await {
                Ok(()) => format!("[+]{name} ok\n"),
                Err(fault) => {
                    well = false;
                    format!("[-]{name} failed: {fault}\n")
                }
            };
        }
        if !well {
            return plain(StatusCode::SERVICE_UNAVAILABLE, format!("{told}\n"));
        }
        let told = if query.has("verbose") { told } else { String::new() };
        plain(StatusCode::OK, format!("{told}ok\n"))
    }

    async fn check(&self, check: Check) -> Result<(), String> {
        match check {
            Check::DataCorruption => {
                let corrupt = |raised: &crate::RaisedAlarm| raised.alarm == Alarm::Corrupt;
                match self.store.alarms().iter().any(corrupt) {
                    true => Err(format!("alarm activated: {}", Alarm::Corrupt)),
                    false if self.store.is_data_trusted() => Ok(()),
                    false => Err("this member's data differs from the other members'".to_owned()),
                }
            }
            Check::SerializableRead => self.read(true).await,
            Check::LinearizableRead => self.read(false).await,
            Check::NonLearner => match self.store.status().is_learner {
                true => Err("not supported for learner".to_owned()),
                false => Ok(()),
            },
        }
    }

    /// With etcd's words for why it failed.
    async fn read(&self, serializable: bool) -> Result<(), String> {
        let mut nothing = RangeRequest::new(KeyRange::One([0][..].into()));
        (nothing.count_only, nothing.serializable) = (true, serializable);
        let read = self.store.range(nothing).await;
        read.map(|_| ()).map_err(|error| super::error::kv(error).message().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths() {
        let asked = |path| Probe::of(path).map(|probe| probe.0);
        assert_eq!(asked("/health"), Some(Asked::Health));
        assert_eq!(asked("/livez"), Some(Asked::All(LIVEZ)));
        assert_eq!(asked("/readyz"), Some(Asked::All(READYZ)));
        assert_eq!(asked("/readyz/non_learner"), Some(Asked::One(Check::NonLearner)));
        for other in ["/livez/non_learner", "/health/x", "/metrics", "health", "/"] {
            assert_eq!(asked(other), None, "{other}");
        }
    }

    #[test]
    fn queries() {
        let query = Query("exclude=NOSPACE&verbose&serializable=true&exclude=CORRUPT");
        assert!(query.excludes("NOSPACE") && query.excludes("CORRUPT") && !query.excludes("NO"));
        assert!(query.has("verbose") && !query.has("verb") && query.is_true("serializable"));
        assert!(!Query("serializable=false").is_true("serializable"));
    }
}
