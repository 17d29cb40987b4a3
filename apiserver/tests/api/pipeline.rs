//! The order of the write pipeline, observed by an admission plugin of the test's own.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream;
use serde_json::{Value, json};
use skiff_apiserver::admission::{AdmissionRequest, Phase, Plugin, Reinvocation};
use skiff_client::{
    Api, AttachOptions, DeleteOptions, ExecOptions, ListOptions, Patch, Target, WriteOptions,
};
use skiff_kinds::reviews::SELF_SUBJECT_REVIEW;
use skiff_kit::pki::signing::Key;
use skiff_proto::resource::{
    CERTIFICATE_SIGNING_REQUESTS as CSRS, CONFIG_MAPS, DEPLOYMENTS, NAMESPACES, PODS,
    SERVICE_ACCOUNTS,
};
use skiff_proto::{Object, Status};
use tokio::sync::Notify;

use crate::access::with_tokens;
use crate::grpc::TlsServer;
use crate::raw_http;
use crate::support::{Server, config_map, one, pod, value};

type Mutation = fn(&AdmissionRequest<'_>, &mut Value, &mut Reinvocation) -> Result<(), Status>;

#[derive(Debug, Clone)]
struct Call {
    phase: Phase,
    /// `UPDATE deployments/scale Scale`
    request: String,
    object: Value,
    old: Option<Value>,
}

/// Records the administrator's requests, and mutates them as the test says.
#[derive(Clone, Default)]
struct Probe {
    calls: Arc<Mutex<Vec<Call>>>,
    mutation: Arc<Mutex<Option<Mutation>>>,
    /// The next validation signals the first and waits for the second.
    pause: Arc<Mutex<Option<Arc<[Notify; 2]>>>>,
}

impl Probe {
    async fn start() -> (Self, Server) {
        let probe = Self::default();
        let server = Server::with_plugins(with_tokens(), vec![Box::new(probe.clone())]).await;
        probe.take();
        (probe, server)
    }

    fn record(&self, phase: Phase, request: &AdmissionRequest<'_>, object: &Value) {
        let resource = format!("{}/{}", request.resource.plural, request.subresource);
        let (operation, kind) = (request.operation.as_str(), request.kind.gvk().2);
        self.calls.lock().unwrap().push(Call {
            phase,
            request: format!("{operation} {} {kind}", resource.trim_end_matches('/')),
            object: object.clone(),
            old: request.old.cloned(),
        });
    }

    fn mutate_with(&self, mutation: Mutation) {
        *self.mutation.lock().unwrap() = Some(mutation);
    }

    fn take(&self) -> Vec<Call> {
        std::mem::take(&mut self.calls.lock().unwrap())
    }

    /// Asserts that the last attempt passed through both phases, and returns those two calls.
    #[track_caller]
    fn expect(&self, request: &str) -> [Call; 2] {
        let mut calls = self.take();
        // An update that began from a stale cache is admitted more than once.
        assert!(calls.iter().all(|call| call.request == request), "{request}: {calls:#?}");
        let last: [Call; 2] =
            calls.split_off(calls.len().saturating_sub(2)).try_into().expect(request);
        assert_eq!([last[0].phase, last[1].phase], [Phase::Mutate, Phase::Validate], "{request}");
        last
    }
}

#[async_trait]
impl Plugin for Probe {
    fn handles(&self, _: Phase, request: &AdmissionRequest<'_>) -> bool {
        request.user().name == "admin"
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        self.record(Phase::Mutate, request, object);
        let mutation = *self.mutation.lock().unwrap();
        mutation.map_or(Ok(()), |mutation| mutation(request, object, reinvocation))
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        self.record(Phase::Validate, request, object);
        let pause = self.pause.lock().unwrap().take();
        if let Some(pause) = pause {
            pause[0].notify_one();
            pause[1].notified().await;
        }
        Ok(())
    }
}

fn bytes(value: &Value) -> Bytes {
    value.to_string().into()
}

fn managed() -> WriteOptions {
    WriteOptions { field_manager: "test".into(), ..WriteOptions::default() }
}

async fn post(server: &Server, target: &Target, body: Value) -> Arc<Object> {
    server.api.create(target, bytes(&body), &managed()).await.unwrap().object
}

async fn apply(server: &Server, target: &Target, config: Value) -> Arc<Object> {
    let patch = Patch::Apply { json: bytes(&config), force: true };
    server.api.patch(target, patch, &managed()).await.unwrap().object
}

fn deployment() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}, "spec": pod("web")["spec"]}}})
}

async fn create_csr(server: &Server) -> Target {
    let key = Key::load_or_create(&server.dir.path().join("csr.key")).unwrap();
    let names = skiff_kit::pki::Request { common_name: "jane".into(), ..Default::default() };
    let der = STANDARD.encode(key.ask(&names).unwrap());
    let pem =
        format!("-----BEGIN CERTIFICATE REQUEST-----\n{der}\n-----END CERTIFICATE REQUEST-----\n");
    let csr = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"name": "jane"}, "spec": {"request": STANDARD.encode(pem),
            "signerName": "example.com/signer", "usages": ["client auth"]}});
    server.create(&CSRS, "", csr).await.unwrap();
    Target::one(&CSRS, "", "jane")
}

#[tokio::test]
async fn every_verb_passes_through_both_phases() {
    let (probe, server) = Probe::start().await;
    let target = one(&CONFIG_MAPS, "a");
    server.config_map("a", "1").await;
    assert_eq!(probe.expect("CREATE configmaps ConfigMap")[1].old, None);

    let updated = server.update(&target, config_map("a", "2")).await.unwrap();
    let [mutated, _] = probe.expect("UPDATE configmaps ConfigMap");
    assert_eq!(mutated.old.unwrap()["data"]["k"], "1");

    server.merge(&target, json!({})).await.unwrap();
    let [_, validated] = probe.expect("UPDATE configmaps ConfigMap");
    assert_eq!(validated.object, value(&updated), "a patch that changes nothing is admitted too");
    assert_eq!(validated.old, Some(value(&updated)));

    let applied = apply(&server, &target, config_map("a", "3")).await;
    probe.expect("UPDATE configmaps ConfigMap");
    apply(&server, &one(&CONFIG_MAPS, "b"), config_map("b", "1")).await;
    probe.expect("CREATE configmaps ConfigMap");

    server.api.get(&target).await.unwrap();
    server.delete(&target).await.unwrap();
    let [_, validated] = probe.expect("DELETE configmaps ConfigMap");
    assert_eq!((validated.object, validated.old), (Value::Null, Some(value(&applied))));

    let (all, options) = (Target::all(&CONFIG_MAPS, "default"), DeleteOptions::default());
    server.api.delete_collection(&all, &ListOptions::default(), &options).await.unwrap();
    let [_, validated] = probe.expect("DELETE configmaps ConfigMap");
    assert_eq!(validated.old.unwrap()["metadata"]["name"], "b");
}

#[tokio::test]
async fn every_subresource_passes_through_both_phases() {
    let (probe, server) = Probe::start().await;
    server.pod("web").await;
    server.create(&DEPLOYMENTS, "default", deployment()).await.unwrap();
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "team"}});
    server.create(&NAMESPACES, "", namespace).await.unwrap();
    let (web, csr) = (one(&PODS, "web"), create_csr(&server).await);
    probe.take();

    let debugger =
        json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": "busybox"}]}});
    let approved = json!({"status": {"conditions": [{"type": "Approved", "status": "True"}]}});
    for (target, subresource, patch, kind) in [
        (&web, "status", json!({"status": {"message": "m"}}), "Pod"),
        (&web, "ephemeralcontainers", debugger, "Pod"),
        (&web, "resize", json!({}), "Pod"),
        (&csr, "approval", approved, "CertificateSigningRequest"),
        (
            &Target::one(&NAMESPACES, "", "team"),
            "finalize",
            json!({"spec": {"finalizers": []}}),
            "Namespace",
        ),
        (&one(&DEPLOYMENTS, "web"), "scale", json!({"spec": {"replicas": 2}}), "Scale"),
    ] {
        server.merge(&target.clone().subresource(subresource), patch).await.expect(subresource);
        let calls =
            probe.expect(&format!("UPDATE {}/{subresource} {kind}", target.resource.plural));
        assert_eq!(calls[1].old.as_ref().unwrap()["kind"], kind);
    }

    let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"},
        "spec": {"replicas": 3}});
    let target = one(&DEPLOYMENTS, "web").subresource("scale");
    server.update(&target, scale.clone()).await.unwrap();
    probe.expect("UPDATE deployments/scale Scale");
    apply(&server, &target, scale).await;
    probe.expect("UPDATE deployments/scale Scale");

    server.bind("web", "n1").await.unwrap();
    probe.expect("CREATE pods/binding Binding");
    let eviction =
        json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "web"}});
    post(&server, &web.subresource("eviction"), eviction).await;
    probe.expect("CREATE pods/eviction Eviction");

    let body = |kind: &str| json!({"apiVersion": "authentication.k8s.io/v1", "kind": kind});
    post(&server, &one(&SERVICE_ACCOUNTS, "default").subresource("token"), body("TokenRequest"))
        .await;
    probe.expect("CREATE serviceaccounts/token TokenRequest");
    post(&server, &Target::all(&SELF_SUBJECT_REVIEW.resource, ""), body("SelfSubjectReview")).await;
    probe.expect("CREATE selfsubjectreviews SelfSubjectReview");
}

#[tokio::test]
async fn connections_are_admitted_before_their_target_is_looked_up() {
    let (probe, server) = Probe::start().await;
    let tls = TlsServer::of(server).await;
    let (api, missing) = (tls.api("admin", Some("system:masters")).await, one(&PODS, "missing"));

    let exec =
        ExecOptions { container: "c".into(), command: vec!["ls".into()], ..Default::default() };
    let failure = api.exec(&missing, &exec, Box::pin(stream::empty())).await.err().unwrap();
    assert!(failure.is_not_found(), "{failure}");
    assert_eq!(
        probe.expect("CONNECT pods/exec PodExecOptions")[1].object,
        json!({"apiVersion": "v1", "kind": "PodExecOptions", "container": "c", "command": ["ls"],
            "stdout": true, "stderr": true})
    );
    let attach = AttachOptions::default();
    assert!(api.attach(&missing, &attach, Box::pin(stream::empty())).await.is_err());
    probe.expect("CONNECT pods/attach PodAttachOptions");
    assert!(api.port_forward(&missing, 80, Box::pin(stream::empty())).await.is_err());
    let [_, validated] = probe.expect("CONNECT pods/portforward PodPortForwardOptions");
    assert_eq!(validated.object["ports"], json!([80]));

    for (path, request) in [
        ("namespaces/default/pods", "CONNECT pods/proxy PodProxyOptions"),
        ("namespaces/default/services", "CONNECT services/proxy ServiceProxyOptions"),
        ("nodes", "CONNECT nodes/proxy NodeProxyOptions"),
    ] {
        let path = format!("/api/v1/{path}/missing/proxy/page");
        assert_eq!(raw_http::send(&tls, "GET", &path, &[], "").await.status(), 404);
        assert_eq!(probe.expect(request)[1].object["path"], "/page");
    }

    probe.mutate_with(|_, options, _| {
        options["tty"] = true.into();
        Ok(())
    });
    let failure = api.exec(&missing, &exec, Box::pin(stream::empty())).await.err().unwrap();
    assert!(failure.message.contains("only the container and the command"), "{failure}");
}

#[tokio::test]
async fn mutation_comes_before_identity_and_is_defaulted_but_not_owned() {
    let (probe, server) = Probe::start().await;
    probe.mutate_with(|_, pod, _| {
        pod["metadata"]["uid"] = "chosen".into();
        pod["spec"]["initContainers"] =
            json!([{"name": "init", "image": "busybox:1", "unknown": 1}]);
        Ok(())
    });
    let mut generated = pod("web");
    generated["metadata"] = json!({"generateName": "web-"});
    let created = value(&*post(&server, &Target::all(&PODS, "default"), generated).await);

    let [mutated, validated] = probe.expect("CREATE pods Pod");
    for key in ["name", "uid", "creationTimestamp"] {
        assert_eq!(mutated.object["metadata"].get(key), None, "{key}");
        assert_eq!(validated.object["metadata"][key], created["metadata"][key], "{key}");
    }
    assert_ne!(created["metadata"]["uid"], "chosen");
    let init = &created["spec"]["initContainers"][0];
    assert_eq!((&init["imagePullPolicy"], init.get("unknown")), (&json!("IfNotPresent"), None));
    let owned = &created["metadata"]["managedFields"][0]["fieldsV1"]["f:spec"];
    assert!(owned.get("f:containers").is_some() && owned.get("f:initContainers").is_none());
}

#[tokio::test]
async fn a_mutation_cannot_change_identity_or_break_the_object() {
    let (probe, server) = Probe::start().await;
    let created = post(&server, &Target::all(&CONFIG_MAPS, "default"), config_map("a", "1")).await;
    probe.mutate_with(|_, object, _| {
        let patch = serde_json::from_str(object["data"]["k"].as_str().unwrap()).unwrap();
        json_patch::merge(object, &patch);
        Ok(())
    });
    let target = one(&CONFIG_MAPS, "a");
    let mutated_by = async |patch: Value| {
        let body = bytes(&config_map("a", &patch.to_string()));
        server.api.update(&target, body, &managed()).await
    };
    for (patch, code) in [
        (json!({"metadata": {"name": "b"}}), 422),
        (json!({"metadata": {"namespace": "kube-system"}}), 400),
        (json!({"metadata": {"uid": "other"}}), 422),
        (json!({"metadata": {"labels": {"a": "not a label"}}}), 422),
        (json!({"data": 7}), 500),
        (json!([]), 500),
    ] {
        assert_eq!(mutated_by(patch.clone()).await.unwrap_err().code, code, "{patch}");
    }
    assert_eq!(server.api.get(&target).await.unwrap(), created);

    let written =
        mutated_by(json!({"metadata": {"managedFields": [{"operation": "x"}]}})).await.unwrap();
    assert!(written.warnings[0].starts_with(".metadata.managedFields was in an invalid state"));
    assert_eq!(value(&written.object)["metadata"]["managedFields"][0]["manager"], "test");
}

#[tokio::test]
async fn a_conflict_starts_again_from_the_clients_input() {
    let (probe, server) = Probe::start().await;
    server.config_map("a", "1").await;
    probe.mutate_with(|_, object, _| {
        object["data"]["k"] = format!("{}+", object["data"]["k"].as_str().unwrap()).into();
        Ok(())
    });
    let pause = Arc::new([Notify::new(), Notify::new()]);
    *probe.pause.lock().unwrap() = Some(pause.clone());
    let target = one(&CONFIG_MAPS, "a");
    let other = server.core.as_user(skiff_apiserver::authn::User::server());
    let overtake = async {
        pause[0].notified().await;
        other.update(&target, bytes(&config_map("a", "other")), &managed()).await.unwrap();
        pause[1].notify_one();
    };
    let (updated, ()) = tokio::join!(server.update(&target, config_map("a", "2")), overtake);
    assert_eq!(value(&updated.unwrap())["data"]["k"], "2+");
    assert_eq!(probe.take().pop().unwrap().old.unwrap()["data"]["k"], "other");
}

#[tokio::test]
async fn reinvocation_runs_the_built_in_plugins_once_more() {
    let (probe, server) = Probe::start().await;
    probe.mutate_with(|_, pod, reinvocation| {
        if !reinvocation.is_second_pass() {
            pod["spec"]["initContainers"] = json!([{"name": "init", "image": "busybox"}]);
        }
        reinvocation.request();
        Ok(())
    });
    let created = value(&*server.pod("web").await);
    let phases: Vec<Phase> = probe.take().iter().map(|call| call.phase).collect();
    assert_eq!(phases, [Phase::Mutate, Phase::Mutate, Phase::Validate]);
    let mounts = |list: &str| &created["spec"][list][0]["volumeMounts"];
    assert!(mounts("containers").is_array());
    assert_eq!(mounts("initContainers"), mounts("containers"));
}

#[tokio::test]
async fn a_rejection_is_final_and_keeps_its_warnings() {
    let (probe, server) = Probe::start().await;
    let tls = TlsServer::of(server).await;
    probe.mutate_with(|request, _, _| {
        request.context.warn("careful");
        Err(request.forbidden("no"))
    });
    let mut generated = config_map("", "1");
    generated["metadata"] = json!({"generateName": "a-"});
    let (path, json) =
        ("/api/v1/namespaces/default/configmaps", [("content-type", "application/json")]);
    let response = raw_http::send(&tls, "POST", path, &json, bytes(&generated)).await;
    assert_eq!(response.status(), 403);
    assert_eq!(response.headers()["warning"], r#"299 - "careful""#);
    let status: Value = serde_json::from_slice(&raw_http::content(response).await).unwrap();
    assert_eq!(status["message"], r#"configmaps "a-" is forbidden: no"#);
    assert_eq!(probe.take().len(), 1);
}

#[tokio::test]
async fn an_updated_pod_gets_the_default_tolerations_back() {
    let server = Server::start().await;
    let created = value(&*server.pod("web").await);
    let own = json!({"key": "a", "operator": "Exists", "effect": "NoSchedule"});
    let patch = json!({"spec": {"tolerations": [own]}});
    let updated = value(&server.merge(&one(&PODS, "web"), patch).await.unwrap());
    let defaults = &created["spec"]["tolerations"];
    assert_eq!(updated["spec"]["tolerations"], json!([own, defaults[0], defaults[1]]));
    assert_eq!(updated["metadata"]["generation"], 2);
}

#[tokio::test]
async fn both_csr_subresources_write_conditions_but_only_approval_approves() {
    let server = Server::start().await;
    let csr = create_csr(&server).await;
    let write = async |subresource: &str, types: &[&str]| {
        let conditions: Vec<Value> =
            types.iter().map(|t| json!({"type": t, "status": "True"})).collect();
        let patch = json!({"status": {"conditions": conditions}});
        let csr = value(&*server.merge(&csr.clone().subresource(subresource), patch).await?);
        let conditions = csr["status"]["conditions"].as_array().unwrap().iter();
        Ok::<_, Status>(
            conditions.map(|c| c["type"].as_str().unwrap()).collect::<Vec<_>>().join(" "),
        )
    };
    assert_eq!(write("approval", &["Seen"]).await.unwrap(), "Seen");
    assert_eq!(write("status", &["Seen", "Approved"]).await.unwrap_err().code, 422);
    assert_eq!(write("approval", &["Seen", "Approved"]).await.unwrap(), "Seen Approved");
    assert_eq!(write("status", &["Seen", "Approved", "Done"]).await.unwrap(), "Seen Approved Done");
    assert_eq!(write("status", &["Approved", "Done"]).await.unwrap(), "Approved Done");
    assert_eq!(write("approval", &["Done"]).await.unwrap_err().code, 422);
}
