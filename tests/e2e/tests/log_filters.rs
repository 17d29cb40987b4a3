//! The filters of `SKIFF_LOG` that select one object or one kind of work.

use skiff_e2e::cluster::Cluster;
use skiff_e2e::{TIMEOUT, eventually};

#[test]
fn a_filter_selects_the_details_of_one_kind_of_work_or_of_one_object() {
    let mut cluster = Cluster::start("log-filters");
    cluster.stop_server();
    let filter = "info,[reconcile{controller=deployment}]=debug,[bind]=debug,[{object=configmaps/default/chosen}]=debug";
    cluster.env.push(("SKIFF_LOG".into(), filter.into()));
    cluster.start_server();
    cluster.wait_ready();
    cluster.fails(&["get", "configmap", "other"]);
    cluster.fails(&["get", "configmap", "chosen"]);
    cluster.skiff(&["create", "deployment", "web", "--image=registry.invalid/web:1"]);

    let selected = [
        "reconcile{controller=deployment object=default/web}",
        "bind{object=default/web-",
        "request{verb=get object=configmaps/default/chosen}",
    ];
    let details = eventually("a line for each filter", TIMEOUT, || {
        let log = cluster.log();
        let details =
            Vec::from_iter(log.lines().filter(|line| line.contains(" DEBUG ")).map(str::to_owned));
        let has_all = selected.iter().all(|span| details.iter().any(|line| line.contains(span)));
        if has_all { Ok(details) } else { Err(log) }
    });
    for line in details {
        assert!(selected.iter().any(|span| line.contains(span)), "{line}");
    }
}
