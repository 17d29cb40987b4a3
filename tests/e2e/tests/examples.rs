//! The shop of the examples, applied as a new user does: all of it comes to be, the quota refuses, pods follow a real
//! load, and the database keeps its data through whatever happens to its pods, the server and the machine.

use std::time::{Duration, Instant};

use skiff_e2e::cluster::{Cluster, binary, root};
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);

#[test]
fn the_shop_keeps_its_quota_and_follows_its_load() {
    let cluster = start_shop();
    a_fourth_claim_is_refused(&cluster);
    pods_follow_the_load(&cluster);
}

#[test]
fn the_shop_loses_no_data() {
    let mut cluster = start_shop();
    the_data_stays(&mut cluster);
    what_is_kept_is_told(&cluster);
}

fn start_shop() -> Cluster {
    let cluster = Cluster::with_images("shop");
    // Logs are elsewhere here.
    let folder = cluster.path("shop");
    std::fs::create_dir(&folder).expect("a folder");
    for file in std::fs::read_dir(root().join("examples/shop")).expect("manifests").flatten() {
        let text = std::fs::read_to_string(file.path()).expect("text");
        let text = text.replace("/var/log/pods", &cluster.path("pods").display().to_string());
        std::fs::write(folder.join(file.file_name()), text).expect("writes");
    }
    cluster.skiff(&["apply", "-f", &folder.display().to_string()]);
    all_of_it_comes_to_be(&cluster);
    cluster
}

fn shop(cluster: &Cluster, args: &[&str]) -> String {
    cluster.skiff(&[&["--namespace", "shop"], args].concat())
}

fn field(cluster: &Cluster, object: &str, path: &str) -> String {
    shop(cluster, &["get", object, "-o", &format!("jsonpath={path}")])
}

fn wait(cluster: &Cluster, object: &str, path: &str, wanted: &str) {
    eventually(&format!("{object} {path} = {wanted}"), SOON, || {
        match field(cluster, object, path) {
            found if found == wanted => Ok(()),
            _ => Err(shop(cluster, &["get", "all,events"])),
        }
    });
}

fn complete(cluster: &Cluster, job: &str) {
    wait(cluster, &format!("job/{job}"), "{.status.succeeded}", "1");
}

fn all_of_it_comes_to_be(cluster: &Cluster) {
    wait(cluster, "statefulset/db", "{.status.readyReplicas}", "3");
    wait(cluster, "daemonset/collector", "{.status.numberAvailable}", "1");
    wait(cluster, "deployment/web", "{.status.availableReplicas}", "1");
    complete(cluster, "migration");
    let said = shop(cluster, &["logs", "job/migration"]);
    assert!(said.ends_with("db-0 begins\nmigrated\n"), "{said}");
    shop(cluster, &["create", "job", "tonight", "--from=cronjob/nightly"]);
    complete(cluster, "tonight");
    eventually("the collector has seen the database's logs", SOON, || {
        let said = shop(cluster, &["logs", "daemonset/collector"]);
        if said.contains("/logs/shop_db-0_") { Ok(()) } else { Err(said) }
    });
}

fn a_fourth_claim_is_refused(cluster: &Cluster) {
    shop(cluster, &["scale", "statefulset/db", "--replicas", "4"]);
    let why = "exceeded quota: team, requested: persistentvolumeclaims=1, used: persistentvolumeclaims=3, limited: persistentvolumeclaims=3";
    eventually("the quota refuses", SOON, || {
        let told = shop(cluster, &["describe", "statefulset", "db"]);
        if told.contains(why) { Ok(()) } else { Err(told) }
    });
    shop(cluster, &["scale", "statefulset/db", "--replicas", "3"]);
}

fn pods_follow_the_load(cluster: &Cluster) {
    let wanted = "{.status.desiredReplicas}";
    wait(cluster, "hpa/web", wanted, "1");
    // A change of its wishes has it look at once. The next look is the one that counts.
    shop(cluster, &["patch", "hpa", "web", "-p", r#"{"spec":{"maxReplicas":3}}"#]);
    shop(cluster, &["scale", "deployment/customers", "--replicas", "1"]);
    wait(cluster, "deployment/customers", "{.status.readyReplicas}", "1");
    let begin = Instant::now();
    let more = |path: &str| match field(cluster, "deployment/web", path).parse() {
        Ok(2u32..) => Ok(()),
        _ => Err(shop(cluster, &["describe", "hpa", "web"])),
    };
    eventually("more pods are wanted", SOON, || more("{.spec.replicas}"));
    eprintln!("more pods {:.1} s after the load began", begin.elapsed().as_secs_f64());
    eventually("there are more", SOON, || more("{.status.readyReplicas}"));
    what_pods_use_is_told(cluster);
    shop(cluster, &["scale", "deployment/customers", "--replicas", "0"]);
    wait(cluster, "deployment/web", "{.spec.replicas}", "1");
    // Three of the database, one of the collector and this one: what has ended does not count.
    wait(cluster, "resourcequota/team", "{.status.used.pods}", "5");
}

fn what_pods_use_is_told(cluster: &Cluster) {
    let top = ["top", "pods", "--containers", "--no-headers", "--sort-by", "cpu", "-l", "app=web"];
    let top = shop(cluster, &top);
    let first: Vec<&str> = top.lines().next().unwrap_or_default().split_whitespace().collect();
    let [pod, "web", cpu, memory] = first[..] else { panic!("{top}") };
    assert!(pod.starts_with("web-") && memory.ends_with("Mi"), "{top}");
    let cpu: u32 = cpu.trim_end_matches('m').parse().expect("thousandths of a core");
    assert!((20..300).contains(&cpu), "its limit is 100m: {top}");
    let nodes = cluster.skiff(&["top", "nodes"]);
    assert!(nodes.lines().nth(1).is_some_and(|line| line.starts_with("node-1 ")), "{nodes}");
}

/// Each member has noted its starts.
fn rows(cluster: &Cluster, after: &str, expected: [usize; 3]) {
    eventually(&format!("the rows after {after}"), SOON, || {
        for (member, wanted) in expected.into_iter().enumerate() {
            let (pod, row) = (format!("db-{member}"), format!("db-{member} begins"));
            let read = ["--namespace", "shop", "exec", &pod, "--", "cat", "/data/rows"];
            let done = cluster.try_skiff(&read);
            let text = String::from_utf8_lossy(&done.stdout).into_owned();
            if text.lines().filter(|line| *line == row).count() != wanted {
                let why = String::from_utf8_lossy(&done.stderr).into_owned();
                return Err(format!("{pod} has {text:?}, and not {wanted} rows: {why}"));
            }
        }
        Ok(())
    });
    wait(cluster, "statefulset/db", "{.status.readyReplicas}", "3");
}

fn the_data_stays(cluster: &mut Cluster) {
    rows(cluster, "the start", [1, 1, 1]);
    shop(cluster, &["delete", "pod", "db-1"]);
    rows(cluster, "the end of a pod", [1, 2, 1]);
    shop(cluster, &["scale", "statefulset/db", "--replicas", "1"]);
    wait(cluster, "statefulset/db", "{.status.replicas}", "1");
    shop(cluster, &["scale", "statefulset/db", "--replicas", "3"]);
    rows(cluster, "fewer and more members", [1, 3, 2]);
    cluster.kill_server();
    cluster.start_server();
    cluster.wait_ready();
    rows(cluster, "a kill of the server", [1, 3, 2]);
    wait(cluster, "resourcequota/team", "{.status.used.persistentvolumeclaims}", "3");
    the_cluster_is_restored(cluster);
    rows(cluster, "a restored snapshot", [1, 3, 2]);
    cluster.lose_power();
    cluster.start_server();
    cluster.wait_ready();
    rows(cluster, "a loss of power", [2, 4, 3]);
}

/// On the host where its volumes are.
fn the_cluster_is_restored(cluster: &mut Cluster) {
    let data = cluster.path("data");
    let (saved, place) = (cluster.path("saved").display().to_string(), data.display().to_string());
    let snapshot = |cluster: &Cluster, verb: &str| {
        let args = ["snapshot", verb, &saved, "--data-dir", &place];
        let done = cluster.host.run(binary().to_str().expect("UTF-8"), &args);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    };
    snapshot(cluster, "save");
    shop(cluster, &["delete", "statefulset/db", "--cascade=orphan"]);
    cluster.stop_server();
    for lost in ["store", "tls"] {
        std::fs::remove_dir_all(data.join(lost)).expect("it was there");
    }
    snapshot(cluster, "restore");
    cluster.start_server();
    cluster.wait_ready();
}

fn what_is_kept_is_told(cluster: &Cluster) {
    let deleted = cluster.try_skiff(&["--namespace", "shop", "delete", "statefulset", "db"]);
    let said = String::from_utf8_lossy(&deleted.stderr).into_owned();
    let how = "Its PersistentVolumeClaims and their data are kept. To remove them: delete --namespace shop pvc data-db-0 data-db-1 data-db-2";
    assert_eq!(said.trim(), how);
    cluster.skiff(&["delete", "namespace", "shop"]);
    eventually("no volume is left", SOON, || {
        let left = cluster.skiff(&["get", "pv", "-o", "name"]);
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
}
