//! Nodes understand the requests that the servers and clients of a release send.

use serde_json::Value;
use skiff_e2e::cluster::Cluster;
use skiff_proto::model::NodeTraceSpec;

use super::data::assert_contains;
use super::recorded;

/// Released clients recognize an unknown query by these words.
const UNSUPPORTED: &str = "does not support the parameter";

#[test]
fn trace_requests_keep_their_fields() {
    for file in recorded("trace-spec.json") {
        let text = std::fs::read_to_string(&file).unwrap();
        let spec: NodeTraceSpec = serde_json::from_str(&text).unwrap();
        let released: Value = serde_json::from_str(&text).unwrap();
        let understood = serde_json::to_value(spec).unwrap();
        assert_contains(&understood, &released, &file.display().to_string());
    }
}

#[test]
fn volume_queries_keep_their_responses() {
    let cluster = Cluster::start("queries");
    for file in recorded("volume-queries.tsv") {
        for line in std::fs::read_to_string(&file).unwrap().lines() {
            let (query, released) = line.split_once('\t').unwrap();
            let path = format!("/api/v1/nodes/node-1/volumes?{query}");
            let request = ["create", "--raw", &path, "-f", "/dev/null"];
            if released.starts_with("Error from server") {
                let error = cluster.fails(&request);
                assert!(error.starts_with("Error from server (BadRequest)"), "{query}: {error}");
                assert_eq!(error.contains(UNSUPPORTED), released.contains(UNSUPPORTED), "{error}");
            } else {
                assert_eq!(cluster.skiff(&request).trim_end(), released, "{query}");
            }
        }
    }
}
