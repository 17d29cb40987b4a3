//! The keys in the store.

use std::sync::atomic::Ordering;

use crate::soak::judge::{EXACT, Limit, Sample};
use crate::soak::lab::Lab;
use crate::soak::node::output;

const EVENTS: u64 = 4096;
const HISTORY: &str = "/skiff-history";
const HISTORY_BYTES: u64 = 4 << 20;

pub fn count(sample: &mut Sample, lab: &Lab) -> Result<(), String> {
    for key in get(lab, "/", "--keys-only")?.split_whitespace() {
        if key.starts_with(HISTORY) {
            continue;
        }
        let prefix = key.split('/').take(3).collect::<Vec<_>>().join("/");
        let limit = match prefix.as_str() {
            "/registry/events" => Limit::Bound(EVENTS),
            "/skiff/revoked" => Limit::Bound(lab.departed_agents.load(Ordering::Relaxed)),
            _ => EXACT,
        };
        sample.add_item(&format!("store: keys in {prefix}"), limit, key).includes_records = true;
    }
    let history = get(lab, HISTORY, "--print-value-only")?;
    let bytes = history.lines().map(str::len).sum::<usize>() as u64;
    sample.add(&format!("store: bytes in {HISTORY}"), Limit::Bound(HISTORY_BYTES), bytes);
    Ok(())
}

fn get(lab: &Lab, prefix: &str, format: &str) -> Result<String, String> {
    let mut etcdctl = lab.server.host.command("etcdctl");
    etcdctl.env("ETCDCTL_API", "3").current_dir(lab.server.path("data/tls"));
    etcdctl.args(["--endpoints=https://127.0.0.1:2379", "--command-timeout=60s"]);
    // It has the real time, at which the store's renewed certificate is not valid yet.
    etcdctl.args([
        "--cert=store-client.crt",
        "--key=store-client.key",
        "--insecure-skip-tls-verify",
    ]);
    output(etcdctl.args(["get", "--prefix", prefix, format]))
}
