//! `skiff migrate` from a real kube-apiserver and kube-controller-manager. `scenario.sh` has the
//! steps, which include running the shell commands that the report prints.

mod release_check {
    use skiff_e2e::cluster::{Cluster, binary, root};

    #[test]
    #[ignore = "needs Helm and Kubernetes: run ./dev test --release-checks"]
    fn a_copied_helm_release_upgrades_without_a_rollout() {
        // The test's network namespace cannot download them.
        for program in ["etcd", "helm", "kube-apiserver", "kubectl"] {
            skiff_e2e::programs::path(program);
        }
        let cluster = Cluster::with_images("migrate");
        let mut scenario = cluster.host.command("bash");
        scenario.arg(root().join("tests/e2e/tests/migrate/scenario.sh")).arg(binary());
        assert!(scenario.arg(cluster.dir.path()).status().expect("bash starts").success());
    }
}
