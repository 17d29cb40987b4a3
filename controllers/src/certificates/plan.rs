//! When a CertificateSigningRequest goes, as upstream has it. Pure.

use std::time::{Duration, SystemTime};

use serde_json::Value;
use skiff_proto::Timestamp;

/// After a decision: whoever asked has read it.
const DECIDED: Duration = Duration::from_secs(3600);
/// While nobody has decided, or the signer has not issued the certificate.
const PENDING: Duration = Duration::from_secs(24 * 3600);

/// How long it stays; zero: not at all.
pub fn left(request: &Value, now: SystemTime) -> Duration {
    let time = |value: &Value| Timestamp::parse(value.as_str()?);
    let conditions = request["status"]["conditions"].as_array().into_iter().flatten();
    let decided = conditions.filter_map(|condition| {
        let known = ["Approved", "Denied", "Failed"].iter().any(|kind| condition["type"] == *kind);
        time(&condition["lastUpdateTime"]).filter(|_| known)
    });
    let mut conditions = request["status"]["conditions"].as_array().into_iter().flatten();
    let is_refused = conditions.any(|one| one["type"] == "Denied" || one["type"] == "Failed");
    let waits_for_signer = !is_refused && request["status"]["certificate"].is_null();
    let (since, limit) = match decided.max() {
        Some(approved) if waits_for_signer => (Some(approved), PENDING),
        Some(decided) => (Some(decided), DECIDED),
        None => (time(&request["metadata"]["creationTimestamp"]), PENDING),
    };
    let passed = since.map_or(Duration::ZERO, |since| since.elapsed_at(now));
    limit.saturating_sub(passed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_decision_shortens_the_time() {
        let at = |seconds| Timestamp::from_unix(seconds).expect("a time");
        let now = at(100_000).system_time();
        let request = |conditions: Value| json!({"metadata": {"creationTimestamp": at(90_000)}, "status": {"conditions": conditions}});
        assert_eq!(left(&request(json!([])), now).as_secs(), 86_400 - 10_000);
        let decided = |seconds| json!([{"type": "Denied", "lastUpdateTime": at(seconds)}]);
        assert_eq!(left(&request(decided(99_000)), now).as_secs(), 2_600);
        assert_eq!(left(&request(decided(96_400)), now), Duration::ZERO);
        let mut approved = request(json!([{"type": "Approved", "lastUpdateTime": at(99_000)}]));
        assert_eq!(left(&approved, now).as_secs(), 85_400);
        approved["status"]["certificate"] = json!("AA==");
        assert_eq!(left(&approved, now).as_secs(), 2_600);
        let other = json!([{"type": "Seen", "lastUpdateTime": at(0)}]);
        assert_eq!(left(&request(other), now).as_secs(), 76_400);
    }
}
