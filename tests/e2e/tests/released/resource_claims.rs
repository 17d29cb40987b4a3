//! The objects of dynamic resource allocation that the last release only stored are used after an upgrade.

mod release_check {
    use skiff_e2e::TIMEOUT;
    use skiff_e2e::cluster::Cluster;
    use skiff_e2e::host::Host;

    use crate::released::last_release_binary;
    use crate::resource_claims::{CLASS, SLICE, claim, pod};

    #[test]
    #[ignore = "builds the last release"]
    fn a_stored_claim_gets_a_device_of_a_stored_slice() {
        let mut cluster = Cluster::start_binary(&last_release_binary(), Host::new("old-claims"));
        cluster.apply(&[CLASS, SLICE, &claim("web", 1)].join("---\n"));
        cluster.upgrade();
        cluster.apply(&pod("web"));
        let device = "{.status.allocation.devices.results[0].device}";
        cluster.wait_field(&["resourceclaim", "web"], device, "a", TIMEOUT);
        cluster.wait_field(&["pod", "web"], "{.spec.nodeName}", "node-1", TIMEOUT);
    }
}
