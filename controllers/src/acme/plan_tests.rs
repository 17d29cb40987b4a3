use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::Model;
use skiff_proto::model::Ingress;
use skiff_proto::model::gateway::Gateway;

use super::backoff::{Failed, Records};
use super::certificate::Certificate;
use super::plan::{Observed, RenewalInfo, Step, Stored, plan, rejection};
use crate::caches::acme::{Request, Source};
use crate::config::acme::Challenge;
use crate::testing::object;

const DAY: u64 = 24 * 3600;

fn at(seconds: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000 + seconds)
}

fn hosts(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn request(annotations: Value, tls: Value) -> Option<Request> {
    let ingress = json!({"metadata": {"annotations": annotations}, "spec": {"tls": tls}});
    let source = Source::of_ingress(&Ingress::from_value(&ingress).expect("an Ingress"));
    source.request.map(|request| *request)
}

#[test]
fn annotations_opt_in_without_competing_with_cert_manager() {
    let (own, common) = ("skiff.dev/acme", "kubernetes.io/tls-acme");
    let issuer = "cert-manager.io/cluster-issuer";
    // The numbers of Secrets and of problems, and the challenge type.
    for (annotations, expected) in [
        (json!({}), None),
        (json!({own: "true"}), Some((1, 0, None))),
        (json!({own: "tls-alpn-01"}), Some((1, 0, Some(Challenge::TlsAlpn01)))),
        (json!({own: "dns-01"}), Some((0, 1, None))),
        (json!({own: "true", issuer: "a"}), Some((0, 1, None))),
        (json!({common: "true"}), Some((1, 0, None))),
        (json!({common: "true", own: "false"}), None),
        (json!({common: "true", issuer: "a"}), None),
    ] {
        let found = request(annotations.clone(), json!([{"hosts": ["a.test"], "secretName": "a"}]));
        let found = found.map(|found| (found.secrets.len(), found.problems.len(), found.challenge));
        assert_eq!(found, expected, "{annotations}");
    }
    for tls in [json!([]), json!([{"hosts": ["a.test"]}]), json!([{"secretName": "a"}])] {
        let found = request(json!({own: "true"}), tls).expect("a request");
        assert_eq!((found.secrets.len(), found.problems.len()), (0, 1));
    }
}

#[test]
fn a_gateway_requests_only_secrets_in_its_namespace() {
    let listener = |name: &str, host: &str, secret: Value| json!({"name": name, "hostname": host, "tls": {"certificateRefs": [secret]}});
    let gateway = json!({
        "metadata": {"namespace": "shop", "annotations": {"skiff.dev/acme": "true"}},
        "spec": {"listeners": [
            listener("a", "a.test", json!({"name": "tls"})),
            listener("b", "b.test", json!({"name": "tls", "namespace": "shop"})),
            listener("c", "c.test", json!({"name": "tls", "namespace": "other"})),
            listener("d", "", json!({"name": "tls"})),
            {"name": "plain", "hostname": "e.test"}]}});
    let source = Source::of_gateway(&Gateway::from_value(&gateway).expect("a Gateway"));
    assert_eq!(source.hosts, ["a.test", "b.test", "c.test", "e.test"]);
    let request = source.request.expect("a request");
    assert_eq!(request.secrets, [("tls".to_owned(), hosts(&["a.test", "b.test"]))].into());
    let foreign = "listener c must refer to a Secret in the same namespace";
    assert_eq!(request.problems, [foreign, "listener d has no hostname"]);
}

#[test]
fn wildcards_internal_names_and_hosts_of_other_namespaces_are_rejected() {
    let source = |namespace: &str, year: u32| {
        let created = format!("{year}-01-01T00:00:00Z");
        let object =
            object(&json!({"metadata": {"namespace": namespace, "creationTimestamp": created}}));
        let value = Arc::new(Source::of_ingress(&object.parse().expect("an Ingress")));
        Entry { object, value }
    };
    let own = source("b", 2022);
    let allows = |host: &str, others: &[(&str, u32)]| {
        let others = others.iter().map(|(namespace, year)| source(namespace, *year));
        let claims: Vec<_> = others.chain([own.clone()]).collect();
        rejection(&own, host, &claims, "corp.test").is_none()
    };
    for host in ["*.a.test", "web", "web.b.svc", "web.b.svc.corp.test", "kubernetes.default"] {
        assert!(!allows(host, &[]), "{host}");
    }
    assert!(allows("api.svc.a.test", &[]) && allows("mycorp.test", &[]));
    assert!(allows("a.test", &[("a", 2023), ("c", 2022)]));
    assert!(allows("a.test", &[("b", 2020), ("a", 2021)]));
    assert!(!allows("a.test", &[("c", 2021)]) && !allows("a.test", &[("a", 2022)]));
}

#[test]
fn a_certificate_is_ordered_when_it_is_missing_different_or_due() {
    let certificate = Certificate {
        id: "key.serial".into(),
        hosts: hosts(&["a.test"]),
        not_before: at(0),
        not_after: at(90 * DAY),
        directory: "ca".into(),
    };
    let step = |stored: Stored, window: Option<(u64, u64)>, day: u64| {
        let info = RenewalInfo {
            certificate_id: "key.serial".into(),
            window: window.map(|(start, end)| at(start * DAY)..at(end * DAY)),
            refresh_at: at(85 * DAY),
        };
        plan(&Observed {
            hosts: &hosts(&["a.test"]),
            stored: &stored,
            renewal_info: Some(&info),
            backoff: &Records::default(),
            directory: "ca",
            now: at(day * DAY),
        })
    };
    let ours = |edit: fn(&mut Certificate)| {
        let mut certificate = certificate.clone();
        edit(&mut certificate);
        Stored::Ours(certificate)
    };
    let (same, order) = (|| ours(|_| {}), Step::Order { replaces: None });
    assert_eq!(step(Stored::Missing, None, 0), order);
    assert_eq!(step(Stored::Foreign, None, 0), Step::ReportForeign);
    assert_eq!(step(ours(|old| old.hosts = hosts(&["b.test"])), None, 0), order);
    let wider = || ours(|old| old.hosts = hosts(&["a.test", "b.test"]));
    assert_eq!(step(wider(), None, 0), Step::WaitUntil(at(60 * DAY)));
    assert_eq!(step(wider(), None, 60), order);
    assert_eq!(step(ours(|old| old.directory = "staging".into()), None, 0), order);
    assert_eq!(step(same(), None, 59), Step::WaitUntil(at(60 * DAY)));
    assert_eq!(step(same(), None, 60), order);

    assert_eq!(step(same(), None, 85), Step::FetchRenewalInfo(certificate.clone()));
    let replacement = Step::Order { replaces: Some("key.serial".into()) };
    assert_eq!(step(same(), Some((9, 10)), 10), replacement);
    let Step::WaitUntil(time) = step(same(), Some((70, 71)), 65) else { panic!("not waiting") };
    assert!((at(70 * DAY)..at(71 * DAY)).contains(&time));
    assert_eq!(step(same(), Some((100, 101)), 65), Step::WaitUntil(at(81 * DAY)));
}

fn failure(blamed: &[&str], retry_after: Option<u64>) -> Failed {
    let retry_after = retry_after.map(Duration::from_secs);
    Failed { error: "failed".into(), hosts: hosts(blamed), retry_after }
}

#[test]
fn delays_double_across_restarts_and_are_reset_by_a_success() {
    let (mut records, host, mut now) = (Records::default(), hosts(&["a.test"]), at(0));
    let mut delay = |records: &mut Records| {
        records.begin(&host, now);
        *records = Records::read(&records.data(), now);
        let retry_at = records.blocking(&host, now).expect("a record").retry_at.system_time();
        retry_at.duration_since(std::mem::replace(&mut now, retry_at)).expect("later").as_secs()
            / 60
    };
    let minutes: Vec<u64> = (0..40).map(|_| delay(&mut records)).collect();
    assert_eq!(minutes[..9], [5, 10, 20, 40, 80, 160, 320, 480, 480]);
    assert_eq!(minutes[39], 480);
    records.succeed(&host, at(0), at(DAY));
    assert!(records.blocking(&host, at(59)).is_some() && records.blocking(&host, at(60)).is_none());
    assert_eq!(Records::read(&records.data(), at(2 * DAY)), Records::default());
    assert_eq!(delay(&mut records), 5);
}

#[test]
fn a_failure_delays_the_hosts_that_caused_it_for_at_least_retry_after() {
    let both = hosts(&["bad.test", "good.test"]);
    let waits = |failed: Failed| {
        let mut records = Records::default();
        records.begin(&both, at(0));
        records.fail(&both, at(0), &failed);
        ["bad.test", "good.test"].map(|host| {
            records.blocking(&hosts(&[host]), at(0)).map(|record| record.retry_at.system_time())
        })
    };
    assert_eq!(waits(failure(&["bad.test"], None)), [Some(at(300)), None]);
    assert_eq!(waits(failure(&[], Some(1))), [Some(at(300)); 2]);
    assert_eq!(waits(failure(&[], Some(DAY))), [Some(at(DAY)); 2]);
    assert_eq!(waits(failure(&[], Some(u64::MAX))), [Some(at(7 * DAY)); 2]);
}

#[test]
fn many_failing_hosts_leave_room_for_a_new_order() {
    let many: BTreeSet<_> = (0..5000).map(|n| format!("{n}.{}.test", "a".repeat(200))).collect();
    let (mut records, new) = (Records::default(), hosts(&["new.test"]));
    let observed = Observed {
        hosts: &many,
        stored: &Stored::Missing,
        renewal_info: None,
        backoff: &records,
        directory: "ca",
        now: at(0),
    };
    assert_eq!(plan(&observed), Step::ReportTooManyHosts);

    records.begin(&many, at(0));
    records.begin(&new, at(1));
    let data = records.data();
    assert!(data.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() < 1 << 20);
    assert!(Records::read(&data, at(1)).blocking(&new, at(1)).is_some());
}
