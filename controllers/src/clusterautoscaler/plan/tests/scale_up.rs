use super::*;

fn pending(count: usize, cpu: &str) -> Vec<Value> {
    (0..count).map(|number| pod(&format!("p{number}"), "", cpu)).collect()
}

fn nodes(count: usize, group: &str, edit: fn(Value) -> Value) -> Vec<Value> {
    (0..count).map(|number| edit(node(&format!("{group}{number}"), group, 4))).collect()
}

/// A node without capacity left.
fn full(node: Value) -> Vec<Value> {
    let name = node["metadata"]["name"].as_str().expect("a name");
    vec![pod(&format!("on-{name}"), name, "4"), node]
}

fn term(key: &str, app: &str) -> Value {
    let term = json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}});
    json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]})
}

fn daemon_set(name: &str, container: Value) -> Value {
    json!({"kind": "DaemonSet", "metadata": {"name": name, "namespace": "shop"},
        "spec": {"template": {"spec": {"containers": [container]}}}})
}

#[test]
fn a_group_grows_once_by_the_nodes_that_the_pods_need() {
    let mut world = World::new(&["0:9:g"], [pending(3, "3"), vec![pod("small", "", "1")]].concat());
    world.run(10 * MINUTE, &["0:00 grow g 3"]);
    world.has_event("p0 TriggeredScaleUp: pod triggered scale-up: [{g 0->3 (max: 9)}]");
    world.put(pod("later", "", "3"));
    world.run(MINUTE, &["10:00 grow g 4"]);
}

#[test]
fn an_idle_cluster_needs_no_timer_and_no_write() {
    let mut world = World::new(&["1:3:g"], [node("a", "g", 4)]);
    world.run(MINUTE, &[]);
    assert_eq!((world.again, world.objects.len(), world.events.len()), (None, 1, 0));
}

#[test]
fn a_pod_that_no_group_helps_is_explained_once() {
    let mut world =
        World::new(&["0:1:g", "0:1:h"], [pending(3, "3"), vec![pod("huge", "", "9")]].concat());
    world.run(MINUTE, &["0:00 grow g 1", "0:00 grow h 1"]);
    world.has_event(
        "p2 NotTriggerScaleUp: pod didn't trigger scale-up: 2 max node group size reached",
    );
    let huge: Vec<_> = world.events.iter().filter(|event| event.starts_with("huge")).collect();
    assert_eq!(huge, ["huge NotTriggerScaleUp: pod didn't trigger scale-up: 2 Insufficient cpu"]);
}

#[test]
fn a_group_grows_to_its_minimum_without_pods_or_a_template() {
    let mut world = World::new(&["3:5:g"], [node("a", "g", 4)]);
    world.failing = vec!["template"];
    world.run(10 * MINUTE, &["0:00 grow g 3"]);
}

#[test]
fn some_pending_pods_add_no_node() {
    let waiting = || pod("p", "", "1");
    for pod in [
        with(waiting(), "status.conditions", json!([])),
        with(waiting(), "status.conditions.0.reason", "SchedulingGated"),
        with(waiting(), "status.nominatedNodeName", "a"),
        with(waiting(), "spec.priority", -11),
        owned_by(waiting(), "DaemonSet"),
        terminating(waiting(), 30),
    ] {
        World::new(&["0:3:g"], [pod]).run(MINUTE, &[]);
    }
    World::new(&["0:3:g"], [waiting(), node("free", "other", 4)]).run(MINUTE, &[]);
    World::new(&["0:3:g"], [with(waiting(), "spec.priority", -10)]).run(MINUTE, &["0:00 grow g 1"]);
}

#[test]
fn capacity_that_a_preemption_frees_is_not_counted_twice() {
    let preemptor = with(pod("first", "", "3"), "status.nominatedNodeName", "a");
    let mut world = World::new(&["1:3:g"], [node("a", "g", 4), preemptor, pod("p", "", "3")]);
    world.run(MINUTE, &["0:00 grow g 2"]);
}

#[test]
fn a_pod_can_delay_its_scale_up() {
    let new = |delay| {
        let pod = with(pod("p", "", "1"), "metadata.creationTimestamp", time(-30));
        World::new(&["0:3:g"], [annotated(pod, "pod-scale-up-delay", delay)])
    };
    new("2m").run(5 * MINUTE, &["1:30 grow g 1"]);
    let mut world = new("soon");
    world.run(MINUTE, &["0:00 grow g 1"]);
    world.has_event("p InvalidScaleUpDelay: ignoring the annotation");
}

#[test]
fn the_group_that_wastes_least_grows() {
    for (pods, expected) in [(1, "0:00 grow small 1"), (16, "0:00 grow large 1")] {
        let mut world = World::new(&["0:9:large", "0:9:small"], pending(pods, "1"));
        world.templates.insert("large".into(), node("t", "large", 16));
        world.templates.insert("small".into(), node("t", "small", 3));
        world.run(MINUTE, &[expected]);
    }
}

#[test]
fn a_node_selector_picks_the_group() {
    let selector = json!({"skiff.io/node-group": "h", "kubernetes.io/os": "linux"});
    let mut world =
        World::new(&["0:3:g", "0:3:h"], [with(pod("p", "", "1"), "spec.nodeSelector", selector)]);
    world.templates.insert("h".into(), with(node("h", "h", 4), "metadata.labels", json!({})));
    world.run(MINUTE, &["0:00 grow h 1"]);
}

#[test]
fn a_starting_node_counts_as_capacity() {
    let new = || node("new", "g", 4);
    let condition =
        |type_| json!([{"type": "Ready", "status": "True"}, {"type": type_, "status": "True"}]);
    for starting in [
        with(new(), "status", json!({})),
        not_ready(new()),
        with(new(), "status.conditions", condition("NetworkUnavailable")),
        with(new(), "status.conditions", condition("DNSUnavailable")),
        tainted(new(), "node.kubernetes.io/not-ready"),
        tainted(new(), "node.cilium.io/agent-not-ready"),
        tainted(new(), "node.cloudprovider.kubernetes.io/uninitialized"),
        tainted(new(), &format!("startup-taint.{ANNOTATION}/driver")),
        tainted(new(), &format!("ignore-taint.{ANNOTATION}/driver")),
    ] {
        let mut world = World::new(&["0:4:g"], pending(1, "100m"));
        world.run(MINUTE, &["0:00 grow g 1"]);
        world.put(starting);
        world.run(10 * MINUTE, &[]);
        world.put(new());
        world.run(MINUTE, &[]);
        assert_eq!((&world.problem, &world.objects[REQUESTS.1]["data"]), (&None, &json!({})));
    }
}

#[test]
fn a_node_whose_gpu_appears_late_counts_as_capacity() {
    let gpu = |mut node: Value| {
        node["status"]["allocatable"]["nvidia.com/gpu"] = "1".into();
        node
    };
    let requests = json!({"nvidia.com/gpu": "1"});
    let pod = with(pod("p", "", "1"), "spec.containers.0.resources.requests", requests);
    let mut world = World::new(&["0:3:g", "0:3:h"], [pod]);
    world.templates.values_mut().for_each(|template| *template = gpu(template.take()));
    world.run(MINUTE, &["0:00 grow g 1"]);
    world.put(node("new", "g", 4));
    world.run(12 * MINUTE, &[]);
}

#[test]
fn a_status_taint_or_a_cordon_takes_capacity_away_but_is_not_copied() {
    let old = || node("a", "g", 4);
    for node in [
        tainted(old(), &format!("status-taint.{ANNOTATION}/busy")),
        tainted(old(), "node.kubernetes.io/memory-pressure"),
        with(old(), "spec.unschedulable", true),
        dead(old()),
        not_ready(old()),
    ] {
        let mut world = World::new(&["1:3:g"], [node, pod("p", "", "1")]);
        world.failing = vec!["template"];
        world.run(MINUTE, &["0:00 grow g 2"]);
    }
    World::new(&["1:3:g"], [tainted(old(), "dedicated"), pod("p", "", "1")]).run(MINUTE, &[]);
}

#[test]
fn a_broken_or_cordoned_node_is_the_last_choice_for_a_template() {
    let broken = || tainted(node("a", "g", 1), "under-repair");
    for broken in [with(broken(), "spec.unschedulable", true), with(broken(), "status", json!({}))]
    {
        let objects = vec![broken, pod("p", "", "3")];
        World::new(&["1:3:g"], objects.clone()).run(MINUTE, &["0:00 grow g 2"]);
        let mut world = World::new(&["2:3:g"], [objects, full(node("b", "g", 4))].concat());
        world.failing = vec!["template"];
        world.run(MINUTE, &["0:00 grow g 3"]);
    }
}

#[test]
fn a_wrong_template_costs_only_one_node() {
    let labeled = with(node("a", "g", 4), "metadata.labels.disk", "ssd");
    let pod = with(pod("p", "", "1"), "spec.nodeSelector", json!({"disk": "ssd"}));
    let mut world = World::new(&["0:5:g"], [full(labeled), vec![pod]].concat());
    world.run(MINUTE, &["0:00 grow g 2"]);
    world.put(node("b", "g", 4));
    world.run(5 * MINUTE, &[]);
}

#[test]
fn a_pod_that_is_tied_to_one_node_adds_no_other() {
    let node = with(node("a", "g", 4), "metadata.labels.csi-node", "a");
    for key in ["csi-node", "kubernetes.io/hostname"] {
        let pod = with(pod("p", "", "1"), "spec.nodeSelector", json!({key: "a"}));
        World::new(&["1:3:g"], [full(node.clone()), vec![pod]].concat()).run(MINUTE, &[]);
    }
}

#[test]
fn daemons_take_their_share_of_a_new_node() {
    let logs = daemon_set("logs", json!({"name": "c", "resources": {"limits": {"cpu": "1"}}}));
    let elsewhere = with(logs.clone(), "spec.template.spec.nodeSelector", json!({"gpu": "yes"}));
    World::new(&["0:9:g"], [pending(4, "2"), vec![logs]].concat()).run(MINUTE, &["0:00 grow g 4"]);
    World::new(&["0:9:g"], [pending(4, "2"), vec![elsewhere]].concat())
        .run(MINUTE, &["0:00 grow g 2"]);

    // A DaemonSet with a pod on the node counts once.
    let set =
        daemon_set("DaemonSet", json!({"name": "c", "resources": {"requests": {"cpu": "1"}}}));
    let mirror = with(
        pod("static", "a", "1"),
        "metadata.annotations",
        json!({"kubernetes.io/config.mirror": "x"}),
    );
    let objects = vec![node("a", "g", 4), set, mirror, owned_by(pod("d", "a", "1"), "DaemonSet")];
    World::new(&["1:9:g"], [pending(4, "2"), objects].concat()).run(MINUTE, &["0:00 grow g 4"]);
}

#[test]
fn a_pod_that_needs_the_host_port_of_a_daemon_adds_no_node() {
    let ports = json!([{"containerPort": 80, "hostPort": 8080}]);
    let set = daemon_set("edge", json!({"name": "c", "ports": ports}));
    let pod = with(pod("p", "", "1"), "spec.containers.0.ports", ports);
    let mut world = World::new(&["0:3:g"], [set, pod]);
    world.run(MINUTE, &[]);
    world.has_event("didn't have free ports");
}

#[test]
fn rules_between_pods_decide_the_number_of_nodes() {
    let host = "kubernetes.io/hostname";
    let apart = pending(5, "1").into_iter();
    let apart = apart.map(|pod| with(pod, "spec.affinity.podAntiAffinity", term(host, "web")));
    World::new(&["0:9:g"], apart).run(5 * MINUTE, &["0:00 grow g 5"]);

    let follower = with(pod("cache", "", "2"), "spec.affinity.podAffinity", term(host, "web"));
    let follower = with(follower, "metadata.labels.app", "cache");
    let mut world = World::new(&["0:9:g"], [follower, pod("web", "", "1")]);
    world.run(5 * MINUTE, &["0:00 grow g 1"]);
    world.has_event("cache TriggeredScaleUp");
}

#[test]
fn a_spread_over_zones_grows_the_group_of_each_zone() {
    let spread = json!([{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "web"}}}]);
    let pods = pending(6, "1")
        .into_iter()
        .map(|pod| with(pod, "spec.topologySpreadConstraints", spread.clone()));
    let zone = |group| full(with(node(group, group, 4), "metadata.labels.zone", group));
    let mut world = World::new(&["1:9:g", "1:9:h"], pods.chain(zone("g")).chain(zone("h")));
    world.run(5 * MINUTE, &["0:00 grow g 2", "0:00 grow h 2"]);
}

#[test]
fn many_replicas_get_exactly_the_nodes_that_their_spread_allows() {
    // The full node in another zone has one replica, and so limits each host and each zone.
    for (key, skew, size) in [("zone", 22, 6), ("zone", 99, 10), ("kubernetes.io/hostname", 2, 14)]
    {
        let spread = json!([{"maxSkew": skew, "topologyKey": key, "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "web"}}}]);
        let pods = pending(40, "1").into_iter();
        let pods = pods.map(|pod| with(pod, "spec.topologySpreadConstraints", spread.clone()));
        let other = full(with(node("a", "", 4), "metadata.labels.zone", "west"));
        let mut world = World::new(&["0:99:g"], pods.chain(other));
        world.templates.insert("g".into(), with(node("t", "g", 4), "metadata.labels.zone", "east"));
        world.run(MINUTE, &[&format!("0:00 grow g {size}")]);
    }
    World::new(&["0:7:g"], pending(40, "1")).run(MINUTE, &["0:00 grow g 7"]);
}

#[test]
fn a_node_at_its_volume_limit_is_full() {
    let limit = json!({"name": "disks", "allocatable": {"count": 0}});
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    let mut world = World::new(
        &["1:3:g"],
        [
            node("a", "g", 4),
            with(pod("p", "", "1"), "spec.volumes", volumes),
            json!({"kind": "StorageClass", "metadata": {"name": "fast"}, "provisioner": "disks",
            "volumeBindingMode": "WaitForFirstConsumer"}),
            json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "shop"},
            "spec": {"storageClassName": "fast"}}),
        ],
    );
    let csi_node =
        json!({"kind": "CSINode", "metadata": {"name": "a"}, "spec": {"drivers": [limit]}});
    world.objects.insert("CSINode a".into(), csi_node);
    world.run(MINUTE, &["0:00 grow g 2"]);
}

#[test]
fn machines_that_never_arrive_are_reported_and_another_group_grows() {
    let mut world = World::new(&["0:3:g", "0:3:h"], pending(1, "1"));
    world.run(16 * MINUTE, &["0:00 grow g 1", "15:00 grow h 1"]);
    world.has_problem("group g: after 15 minutes, 1 of its machines have not joined");
}

#[test]
fn a_node_that_never_gets_ready_is_reported_replaced_and_removed() {
    let mut world = World::new(&["0:3:g"], pending(1, "1"));
    world.run(MINUTE, &["0:00 grow g 1"]);
    world.put(not_ready(node("broken", "g", 4)));
    world.run(20 * MINUTE, &["20:00 grow g 2"]);
    world.has_problem("1 are not ready");
    world.put(node("new", "g", 4));
    world.put(pod("p0", "new", "3"));
    world.run(20 * MINUTE, &["36:00 taint broken", "36:20 remove broken", "36:20 delete broken"]);
    assert_eq!(world.problem, None);
}

#[test]
fn the_backoff_of_a_failing_group_doubles_up_to_half_an_hour() {
    let mut world = World::new(&["0:3:g"], pending(1, "1"));
    world.failing = vec!["grow"];
    let calls =
        ["0:00", "5:00", "15:00", "35:00", "65:00", "95:00"].map(|at| format!("{at} grow g 1"));
    world.run(100 * MINUTE, &calls.each_ref().map(String::as_str));
    world.has_problem("cannot scale up the node group g: no quota");
    world.has_event("p0 FailedToScaleUpGroup: Scale-up failed for group g: no quota");
    world.has_event("1 in backoff after failed scale-up");
    world.objects.remove("p0");
    world.run(30 * MINUTE, &[]);
    assert_eq!((world.problem, world.again), (None, None));
}

#[test]
fn a_failed_call_does_not_cancel_an_earlier_request() {
    let mut world = World::new(&["0:3:g", "0:3:h"], pending(1, "3"));
    world.run(MINUTE, &["0:00 grow g 1"]);
    world.failing = vec!["grow g"];
    world.put(pod("later", "", "3"));
    world.run(MINUTE, &["1:00 grow g 2", "1:00 grow h 1"]);
}

#[test]
fn a_bad_template_is_reported_and_backed_off() {
    let mut world = World::new(&["0:3:g"], pending(1, "1"));
    world.templates.insert("g".into(), json!({}));
    world.run(MINUTE, &[]);
    world
        .has_problem("get a template for the node group g: the Node that it printed has no status");
    world.templates.insert("g".into(), node("t", "g", 4));
    world.run(5 * MINUTE, &["5:00 grow g 1"]);
    assert_eq!(world.problem, None);
}

#[test]
fn a_hanging_call_delays_other_groups_by_ten_seconds() {
    let mut world = World::new(&["0:3:g", "0:3:h"], pending(1, "3"));
    world.hanging = vec!["template g"];
    world.run(MINUTE, &["0:10 grow h 1"]);

    let mut world = World::new(&["0:3:g", "0:3:h"], pending(1, "3"));
    world.hanging = vec!["grow g"];
    world.run(MINUTE, &["0:00 grow g 1"]);
    world.put(pod("later", "", "3"));
    world.run(MINUTE, &["1:00 grow h 1"]);
}

#[test]
fn a_new_leader_repeats_a_request_only_while_pods_need_it() {
    let mut world = World::new(&["0:3:g", "0:3:h"], pending(2, "3"));
    world.failing = vec!["grow g"];
    world.run(MINUTE, &["0:00 grow g 2", "0:00 grow h 2"]);
    world.failing.clear();
    world.objects.remove("p1");
    world.change_leader();
    world.run(MINUTE, &["1:00 grow h 2"]);
    world.objects.remove("p0");
    world.change_leader();
    world.run(20 * MINUTE, &[]);
    assert_eq!((&world.problem, &world.objects[REQUESTS.1]["data"]), (&None, &json!({})));
}

#[test]
fn a_clock_step_does_not_end_the_wait_for_a_node() {
    for step in [-86_400, 86_400] {
        let starting = with(not_ready(node("a", "g", 4)), "metadata.creationTimestamp", time(0));
        let mut world = World::new(&["0:3:g"], [starting, pod("p", "", "1")]);
        world.run(MINUTE, &[]);
        world.clock_step = step;
        world.run(15 * MINUTE, &["15:00 grow g 2"]);
    }
}

#[test]
fn draining_and_dead_nodes_count_toward_the_size_and_the_maximum() {
    let draining = tainted(node("a", "g", 4), DRAINING);
    let objects = vec![draining, terminating(pod("slow", "a", "1"), 100), dead(node("b", "g", 4))];
    let mut world = World::new(&["0:3:g"], [objects, pending(2, "3")].concat());
    // The removal frees a place, and does not cancel the requested node.
    world.run(5 * MINUTE, &["0:00 grow g 3", "2:20 remove a", "2:20 delete a", "2:20 grow g 3"]);
}

#[test]
fn nothing_grows_while_much_of_the_cluster_or_of_the_group_is_unready() {
    let cluster = |unready, ready| {
        let ready = nodes(ready, "other", |node| tainted(node, "dedicated"));
        World::new(&["0:9:g"], [nodes(unready, "g", dead), ready, pending(1, "1")].concat())
    };
    cluster(3, 0).run(MINUTE, &["0:00 grow g 4"]);
    let mut world = cluster(4, 4);
    world.run(MINUTE, &[]);
    world.has_problem("while 4 of 8 are unready");
    let mut world = cluster(4, 5);
    world.run(MINUTE, &[]);
    world.has_event("1 not ready for scale-up");
    assert_eq!(world.problem, None);
}
