//! The Gateway API over real pods, from a client on another host. The cases in `cases/` follow the
//! specification, and `script.rs` describes their format.

mod api;
mod client;
mod facts;
mod lab;
mod script;
mod traefik;

use skiff_e2e::{TIMEOUT, eventually};

use self::lab::Lab;
use self::script::Runner;

#[test]
fn gateways_behave_as_specified() {
    let lab = Lab::start();
    let failures = lab.on_client(async |api| {
        let mut runner = Runner::new(api);
        runner.run("setup").await;
        assert!(runner.failures.is_empty(), "{}", runner.failures.join("\n"));
        runner.keep_objects();
        let files = "matching filters resilience backends attachment listeners gateways tls \
            backend-tls grpc streams changes";
        for file in files.split(' ') {
            runner.run(file).await;
            runner.delete_objects().await;
        }
        runner.failures
    });
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n"));

    eventually("a pod reaches the Gateway by its Service's name", TIMEOUT, || {
        let command = "exec b -- timeout 5 wget -qO- --header Host:a.test http://main-skiff/";
        let output = lab.cluster().try_skiff(&command.split(' ').collect::<Vec<_>>());
        let is_served = String::from_utf8_lossy(&output.stdout).contains("pod=a\n");
        is_served.then_some(()).ok_or_else(|| format!("{output:?}"))
    });
}
