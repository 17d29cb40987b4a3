//! A panic over one object or one request costs that one and nothing else.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::Arc;

use serde_json::json;
use skiff_ingress::Limits;
use skiff_ingress::model::settings::Settings;
use skiff_test_support::rerun;

use crate::fixture::*;

const DRILL: &str = "SKIFF_DRILL_PANIC";

/// Runs the current test again in a process that panics at `drill`. Returns true in that process.
fn within(drill: &str) -> bool {
    if !rerun::is_child() {
        rerun::assert_passes(rerun::command(&[]).env(DRILL, drill));
    }
    rerun::is_child()
}

#[test]
fn a_request_that_panics_is_an_internal_error_of_its_connection() {
    if !within("ingress:/boom") {
        return;
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let upstream = Upstream::saying("ok").await;
        let mut ingress = Ingress::start(Limits::default());
        ingress.route(&[upstream.addr]);
        let before = skiff_kit::panics::count();
        for _ in 0..3 {
            let answer = ask(ingress.addr, "GET /boom HTTP/1.1\r\nHost: web.example\r\n\r\n").await;
            let words = "internal ingress error; see the ingress log";
            assert_eq!(said(&answer), (500, words));
            assert!(answer.head.contains("connection: close"), "{answer:?}");
            assert_eq!(said(&ingress.get("/").await), (200, "ok"));
        }
        assert_eq!(skiff_kit::panics::count(), before + 3);
        ingress.stop().await;
    });
}

/// The log is the process' own standard output, so the requests are made in one of their own.
#[test]
fn requests_are_logged_on_standard_output() {
    if !rerun::is_child() {
        let mut child = rerun::command(&[]).stdout(Stdio::piped()).spawn().expect("starts");
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let lines = lines.map_while(Result::ok).filter(|line| line.contains("127.0.0.1 - - ["));
        let lines: Vec<String> = lines.take(2).collect();
        child.kill().expect("is there");
        child.wait().expect("ends");
        assert!(lines[0].ends_with("\"GET /a?b HTTP/1.1\" 200 2 \"-\" \"curl\""), "{lines:?}");
        assert!(lines[1].contains("\"-\" 400 "), "{lines:?}");
        return;
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let upstream = Upstream::saying("ok").await;
        let ingress = Ingress::start(Limits::default());
        let mut world = world(&[upstream.addr]);
        let data = [("access-log".to_owned(), "combined".to_owned())];
        world.settings = Arc::new(Settings::read(&data.into()).0);
        ingress.routes.replace(world.table());
        let head = "Host: web.example\r\nUser-Agent: curl\r\nConnection: close\r\n\r\n";
        ask(ingress.addr, &format!("GET /a?b HTTP/1.1\r\n{head}")).await;
        ask(ingress.addr, "nonsense\r\n\r\n").await;
        // Until it is killed.
        tokio::time::sleep(PATIENCE).await;
    });
}

#[test]
fn an_ingress_that_panics_costs_its_own_routes() {
    if !within("ingress:default/bad") {
        return;
    }
    let addr = "10.0.0.1:80".parse().expect("an address");
    let mut world = world(&[addr]);
    world.ingress(json!({
        "metadata": {"namespace": "default", "name": "bad"},
        "spec": {"ingressClassName": "skiff", "defaultBackend":
            {"service": {"name": "web", "port": {"number": 80}}}},
    }));
    let before = skiff_kit::panics::count();
    let table = world.table();
    assert!(table.find("web.example", "/").is_some());
    assert!(table.find("other.example", "/").is_none());
    assert_eq!(skiff_kit::panics::count(), before + 1);
}
