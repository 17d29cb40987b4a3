//! The pods of one namespace do not block those of another. Needs root.

use serde_json::json;

use crate::fakes::{Node, eventually};

#[tokio::test]
async fn stalled_pulls_of_one_namespace_do_not_block_another() {
    let node = Node::start().await;
    let pod = |image: &str| json!({"containers": [{"name": "c", "image": image}]});
    let stalled = || node.runtime.calls().iter().filter(|call| call.contains("stalled")).count();
    for n in 0..6 {
        node.bind_in("slow", &format!("slow-{n}"), pod(&format!("missing-stalled:{n}")));
    }
    eventually(|| stalled() >= 3).await;
    // It waits for a slot, and must not keep the image from other namespaces meanwhile.
    node.bind_in("slow", "queued", pod("missing:1"));
    node.bind("web", pod("missing:1"));
    node.until_event("Failed Failed to pull image \"missing:1\": not found").await;
    assert_eq!(stalled(), 3);
}
