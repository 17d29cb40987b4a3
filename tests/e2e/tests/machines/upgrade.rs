//! Another version of the program, machine by machine, while the cluster works: no request is lost but those to the
//! ingress that is being restarted.

use std::path::Path;
use std::process::Command;

use skiff_e2e::cluster::binary;
use skiff_e2e::eventually;
use skiff_e2e::load::{Load, Page};

use super::lab::{HOSTS, Lab, SOON};

/// Of a drill: only debug builds take it.
const VERSION: &str = "SKIFF_DRILL_VERSION";

/// One minor version ahead of this one.
fn next_version() -> String {
    let own = env!("CARGO_PKG_VERSION");
    let minor: u32 = own.split('.').nth(1).expect("a minor version").parse().expect("a number");
    format!("{}.{}.0", own.split('.').next().expect("a major version"), minor + 1)
}

pub fn every_machine_gets_another_version(lab: &Lab) {
    let program = lab.path("skiff-next");
    std::fs::copy(binary(), &program).expect("copies");
    every_machine_restarts_with(lab, &program, &[(VERSION, next_version())]);
}

pub fn every_machine_restarts_with(lab: &Lab, program: &Path, env: &[(&str, String)]) {
    let env = [env, &[("SKIFF", program.display().to_string())]].concat();
    // A release build stays what it is.
    let said = Command::new(program).args(["version", "--client"]).envs(env.clone()).output();
    let said = String::from_utf8_lossy(&said.expect("starts").stdout).into_owned();
    let version = said.split("(skiff ").nth(1).and_then(|rest| rest.split(')').next());
    let version = version.unwrap_or_else(|| panic!("no version: {said}"));

    // No request may fail from here on, so every machine must have its rules and routes.
    for page in pages(lab) {
        eventually(&page.machine, SOON, || page.ask().map_err(|why| why.to_string()));
    }
    for (host, _) in HOSTS {
        let load = Load::start(&pages(lab), &lab.kubeconfig(), &format!("upgrade-{host}"));
        lab.run(&["stop", host]);
        lab.run_with(&env, &["start", host]);
        let shown = "jsonpath={.status.nodeInfo.kubeletVersion} {.status.conditions[?(@.type==\"Ready\")].status}";
        eventually(&format!("{host} with its new version"), SOON, || {
            match lab.client(&["get", "node", host, "-o", shown])? {
                said if said.ends_with(&format!("+skiff-{version} True")) => Ok(()),
                said => Err(said),
            }
        });
        // The Node may be Ready before its ingress is back, and the next machine must not go earlier.
        for page in pages(lab) {
            eventually(&page.machine, SOON, || page.ask().map_err(|why| why.to_string()));
        }
        load.wait_writes(10);
        let report = load.finish();
        let ingress = format!("the ingress of {host}");
        let (others, own) = (report.asked_but(&[&ingress]), &report.asked[&ingress]);
        eprintln!(
            "{host} restarted with {version}: {} of {} requests failed, and {} of {} to its own ingress; {} writes, {} refused, {:?} without one at most",
            others.failed,
            others.requests,
            own.failed,
            own.requests,
            report.written.acknowledged.len(),
            report.written.failed,
            report.written.longest_gap,
        );
        assert_eq!(others.failed, 0, "{}", others.why);
        assert_eq!(report.lost(&lab.kubeconfig()), Vec::<String>::new());
    }
    let all = eventually("the versions", SOON, || lab.client(&["version"]));
    for (host, _) in HOSTS {
        let row = all.lines().find_map(|line| line.strip_prefix(host));
        assert_eq!(row.map(str::trim), Some(version), "{all}");
    }
}

/// The demo's node port, and its name at the ingress, on every machine.
fn pages(lab: &Lab) -> Vec<Page> {
    let pages = |(host, address): &(&str, &str)| {
        let ingress = lab.page(&format!("the ingress of {host}"), address, 80);
        [lab.page(host, address, 30080), Page { host: "web.demo.test".into(), ..ingress }]
    };
    HOSTS.iter().flat_map(pages).collect()
}
