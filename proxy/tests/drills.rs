//! A panic over one Service leaves that one out and nothing else.

use serde_json::json;
use skiff_proxy::backend::iptables::render::render_all;
use skiff_proxy::kernel::conntrack::{Flow, stale};
use skiff_proxy::model::table::Retired;
use skiff_test_support::rerun;

use crate::plan::{apply, node, send, service, settings, slice, story, table, web};

const DRILL: &str = "SKIFF_DRILL_PANIC";

/// Runs the current test again in a process that panics at `drill`. Returns true in that process.
fn within(drill: &str) -> bool {
    if !rerun::is_child() {
        rerun::assert_passes(rerun::command(&[]).env(DRILL, drill));
    }
    rerun::is_child()
}

#[test]
fn a_service_that_panics_is_left_out_whole() {
    if !within("proxy:shop/bad") {
        return;
    }
    let mut objects = web(json!({}));
    objects.push(service(
        "bad",
        json!({"type": "NodePort", "clusterIP": "10.43.0.66", "externalIPs": ["203.0.113.66"],
            "ports": [{"name": "dns", "protocol": "UDP", "port": 53, "nodePort": 30066}]}),
    ));
    objects.push(slice("bad", ("dns", "UDP", 53), &["10.42.0.66@n1"]));
    let mut table = table(&objects);
    let outcome = render_all(&table, &settings());
    let [(key, panicked)] = outcome.left_out.panicked.as_slice() else { panic!("{outcome:?}") };
    assert_eq!(key.to_string(), "shop/bad");
    assert!(panicked.message.contains("drill") && !panicked.backtrace.is_empty());
    let text = format!("{:?}", outcome.rendered);
    assert!(!text.contains("shop/bad") && !text.contains(".66"), "{text}");
    assert_eq!(story(&send(&outcome.rendered, "10.42.0.9", "10.43.0.10:80")).len(), 3);

    // What goes through all services later passes over it, too.
    table.leave_out([key.clone()].into());
    assert!(table.ports().all(|port| port.key != key));
    let flow = Flow::new("10.43.0.66:53".parse().unwrap(), "10.42.0.9:53".parse().unwrap());
    let flows = [flow];
    let is_node = |address| node().addresses.contains(&address);
    assert!(stale(&table, &Retired::default(), &flows, is_node).is_empty());
    // Once it is gone it is nobody's fault any more.
    apply(&mut table, &[service("bad", serde_json::Value::Null)]);
    assert!(render_all(&table, &settings()).left_out.panicked.is_empty());
}
