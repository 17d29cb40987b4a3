//! Creating, updating, patching: upstream's meaning and words.

use bytes::Bytes;
use serde_json::json;
use skiff_client::{Patch, Target, WriteOptions};
use skiff_proto::Resource;
use skiff_proto::resource::{
    CONFIG_MAPS, DEPLOYMENTS, INGRESS_CLASSES, INGRESSES, NODES, PERSISTENT_VOLUME_CLAIMS,
    PERSISTENT_VOLUMES, PODS, SERVICES,
};

use crate::support::{Server, config_map, one, pod, value};

#[tokio::test]
async fn a_created_object_is_complete_and_readable() {
    let server = Server::start().await;
    let created = server.config_map("a", "1").await;
    let read = server.api.get(&one(&CONFIG_MAPS, "a")).await.unwrap();
    assert_eq!(read, created);
    let seen = value(&created);
    assert_eq!(seen["metadata"]["resourceVersion"], created.resource_version());
    assert_eq!(seen["metadata"]["namespace"], "default");
    assert_eq!(seen["metadata"]["uid"].as_str().unwrap().len(), 36);
    assert!(created.index.metadata.creation_timestamp.is_some());
    let again = server.create(&CONFIG_MAPS, "default", config_map("a", "1")).await.unwrap_err();
    assert_eq!((again.code, again.message.as_str()), (409, r#"configmaps "a" already exists"#));
    assert_eq!(again.reason, "AlreadyExists");
}

#[tokio::test]
async fn generated_names_and_refused_metadata() {
    let server = Server::start().await;
    let mut generated = config_map("", "1");
    generated["metadata"] = json!({"generateName": "web-"});
    let created = server.create(&CONFIG_MAPS, "default", generated).await.unwrap();
    assert!(created.name().starts_with("web-") && created.name().len() == 9, "{}", created.name());

    let mut versioned = config_map("v", "1");
    versioned["metadata"]["resourceVersion"] = json!("5");
    let refused = server.create(&CONFIG_MAPS, "default", versioned).await.unwrap_err();
    assert_eq!(refused.message, "resourceVersion should not be set on objects to be created");

    let mut elsewhere = config_map("e", "1");
    elsewhere["metadata"]["namespace"] = json!("other");
    let refused = server.create(&CONFIG_MAPS, "default", elsewhere).await.unwrap_err();
    assert_eq!(
        refused.message,
        "the namespace of the provided object does not match the namespace sent on the request"
    );
}

#[tokio::test]
async fn updates_are_optimistic() {
    let server = Server::start().await;
    let created = server.config_map("a", "1").await;
    let mut stale = value(&created);
    stale["data"]["k"] = json!("2");
    let updated = server.update(&one(&CONFIG_MAPS, "a"), stale.clone()).await.unwrap();
    assert_ne!(updated.resource_version(), created.resource_version());
    let conflict = server.update(&one(&CONFIG_MAPS, "a"), stale).await.unwrap_err();
    assert_eq!((conflict.reason.as_str(), conflict.code), ("Conflict", 409));
    assert_eq!(
        conflict.message,
        r#"Operation cannot be fulfilled on configmaps "a": the object has been modified; please apply your changes to the latest version and try again"#
    );
    // Without a version the last writer wins.
    let blind = server.update(&one(&CONFIG_MAPS, "a"), config_map("a", "3")).await.unwrap();
    assert_eq!(value(&blind)["data"]["k"], "3");
    assert_eq!(blind.uid(), created.uid());
    // Nothing changes: nothing is written.
    let same = server.update(&one(&CONFIG_MAPS, "a"), config_map("a", "3")).await.unwrap();
    assert_eq!(same.resource_version(), blind.resource_version());

    let missing = server.update(&one(&CONFIG_MAPS, "none"), config_map("none", "1")).await;
    assert_eq!(missing.unwrap_err().message, r#"configmaps "none" not found"#);
    let misnamed = server.update(&one(&CONFIG_MAPS, "a"), config_map("b", "1")).await.unwrap_err();
    assert_eq!(
        misnamed.message,
        "the name of the object (b) does not match the name on the URL (a)"
    );
    let mut foreign = config_map("a", "1");
    foreign["metadata"]["uid"] = json!("11111111-2222-3333-4444-555555555555");
    let foreign = server.update(&one(&CONFIG_MAPS, "a"), foreign).await.unwrap_err();
    assert!(
        foreign.message.contains("Precondition failed: UID in precondition: 11111111-"),
        "{foreign}"
    );
}

#[tokio::test]
async fn concurrent_patches_all_land() {
    let server = Server::start().await;
    server.config_map("a", "1").await;
    let target = one(&CONFIG_MAPS, "a");
    let patches = (0..20).map(|n| server.merge(&target, json!({"data": {(format!("k{n}")): "x"}})));
    for patched in futures_util::future::join_all(patches).await {
        patched.unwrap();
    }
    let read = server.api.get(&target).await.unwrap();
    assert_eq!(value(&read)["data"].as_object().unwrap().len(), 21);
}

#[tokio::test]
async fn patches_of_all_types() {
    let server = Server::start().await;
    let created = server.config_map("a", "1").await;
    let target = one(&CONFIG_MAPS, "a");
    let patch =
        async |patch: Patch| server.api.patch(&target, patch, &WriteOptions::default()).await;
    let json =
        Patch::Json(Bytes::from_static(br#"[{"op": "add", "path": "/data/j", "value": "1"}]"#));
    assert_eq!(value(&patch(json).await.unwrap().object)["data"], json!({"j": "1", "k": "1"}));
    let failing =
        Patch::Json(Bytes::from_static(br#"[{"op": "test", "path": "/data/j", "value": "9"}]"#));
    let failed = patch(failing).await.unwrap_err();
    assert_eq!(failed.code, 422);
    assert_eq!(failed.message, "the server rejected our request due to an error in our request");
    let merged = server.merge(&target, json!({"data": {"k": null}})).await.unwrap();
    assert_eq!(value(&merged)["data"], json!({"j": "1"}));
    let nothing = server.merge(&target, json!({"data": {"j": "1"}})).await.unwrap();
    assert_eq!(nothing.resource_version(), merged.resource_version());
    let stale =
        json!({"metadata": {"resourceVersion": created.resource_version()}, "data": {"z": "1"}});
    assert_eq!(server.merge(&target, stale).await.unwrap_err().reason, "Conflict");
    let nothing = json!({"metadata": {"resourceVersion": "1"}});
    assert_eq!(server.merge(&target, nothing).await.unwrap_err().reason, "Conflict");
    let broken = patch(Patch::Merge(Bytes::from_static(b"{"))).await.unwrap_err();
    assert_eq!(broken.code, 400);
}

#[tokio::test]
async fn a_patch_keeps_what_it_does_not_name() {
    let server = Server::start().await;
    let options = WriteOptions { field_manager: "creator".into(), ..WriteOptions::default() };
    let json = Bytes::from(pod("a").to_string());
    let written = server.api.create(&Target::all(&PODS, "default"), json, &options).await;
    let created = written.unwrap().object;
    let target = one(&PODS, "a");
    let strategic = async |patch: serde_json::Value| {
        let patch = Patch::Strategic(Bytes::from(patch.to_string()));
        server.api.patch(&target, patch, &options).await.map(|written| written.object)
    };

    let managers = value(&created)["metadata"]["managedFields"].take();
    for metadata in [json!({"labels": {"app": "a"}}), json!({"managedFields": managers})] {
        let patched = strategic(json!({"metadata": metadata})).await.unwrap();
        assert_eq!(patched.resource_version(), created.resource_version(), "{metadata}");
    }
    let stale = strategic(json!({"metadata": {"resourceVersion": "1"}})).await;
    assert!(stale.unwrap_err().is_conflict());

    let labelled = value(&strategic(json!({"metadata": {"labels": {"b": "c"}}})).await.unwrap());
    assert_eq!(labelled["spec"], value(&created)["spec"]);
    let owned = &labelled["metadata"]["managedFields"][0]["fieldsV1"];
    assert_eq!(owned["f:spec"], managers[0]["fieldsV1"]["f:spec"]);
    assert_eq!(owned["f:metadata"]["f:labels"], json!({".": {}, "f:app": {}, "f:b": {}}));

    // This removes the spec without naming it, and a pod needs one.
    let replaced = strategic(json!({"$patch": "replace", "metadata": {"name": "a"}})).await;
    assert_eq!(replaced.unwrap_err().code, 422);
    assert_eq!(server.merge(&target, json!({"metadata": "a"})).await.unwrap_err().code, 422);

    let reset = strategic(json!({"metadata": {"managedFields": [{}]}})).await.unwrap();
    assert!(value(&reset)["metadata"].get("managedFields").is_none());
}

#[tokio::test]
async fn a_patch_that_removes_the_name_is_rejected() {
    let server = Server::start().await;
    let created = server.config_map("a", "1").await;
    let target = one(&CONFIG_MAPS, "a");
    for patch in [
        Patch::Strategic(Bytes::from_static(br#"{"$patch":"delete"}"#)),
        Patch::Strategic(Bytes::from_static(br#"{"$patch":"replace","data":{"z":"1"}}"#)),
        Patch::Merge(Bytes::from_static(br#"{"metadata":null}"#)),
        Patch::Json(Bytes::from_static(br#"[{"op":"remove","path":"/metadata"}]"#)),
    ] {
        let patched = server.api.patch(&target, patch, &WriteOptions::default()).await;
        assert_eq!(patched.unwrap_err().code, 400);
    }
    assert_eq!(server.api.get(&target).await.unwrap(), created);
}

#[tokio::test]
async fn a_binding_with_a_resource_version_needs_that_version_of_the_pod() {
    let server = Server::start().await;
    let created = server.pod("a").await;
    let labelled = json!({"metadata": {"labels": {"b": "c"}}});
    let labelled = server.merge(&one(&PODS, "a"), labelled).await.unwrap();
    let bind = async |version: &str| {
        let binding = json!({"metadata": {"resourceVersion": version}, "target": {"name": "n1"}});
        let target = one(&PODS, "a").subresource("binding");
        server.api.create(&target, binding.to_string().into(), &WriteOptions::default()).await
    };
    assert!(bind(created.resource_version()).await.unwrap_err().is_conflict());
    let bound = bind(labelled.resource_version()).await.unwrap();
    assert_eq!(value(&bound.object)["spec"]["nodeName"], "n1");
}

#[tokio::test]
async fn a_pod_keeps_its_qos_class_if_a_status_leaves_it_out() {
    let server = Server::start().await;
    server.pod("a").await;
    let target = one(&PODS, "a").subresource("status");
    for status in [json!({"qosClass": null, "phase": "Running"}), json!(null)] {
        let patched = server.merge(&target, json!({"status": status})).await.unwrap();
        assert_eq!(value(&patched)["status"]["qosClass"], "BestEffort", "{status}");
    }
}

#[tokio::test]
async fn a_load_balancers_ip_gets_the_default_mode() {
    let server = Server::start().await;
    let spec = json!({"type": "LoadBalancer", "ports": [{"port": 80}]});
    let service = json!({"metadata": {"name": "a"}, "spec": spec});
    server.create(&SERVICES, "default", service).await.unwrap();
    let mut ingress = json!([
        {"ip": "192.0.2.1"}, {"ip": "192.0.2.2", "ipMode": "Proxy"}, {"hostname": "lb.test"},
    ]);
    let patch = json!({"status": {"loadBalancer": {"ingress": ingress}}});
    let patched = server.merge(&one(&SERVICES, "a").subresource("status"), patch).await.unwrap();
    ingress[0]["ipMode"] = json!("VIP");
    assert_eq!(value(&patched)["status"]["loadBalancer"]["ingress"], ingress);
}

#[tokio::test]
async fn the_cpu_utilization_in_an_autoscalers_v1_status_is_stored() {
    let server = Server::start().await;
    let autoscalers = Resource::new("autoscaling", "v1", "horizontalpodautoscalers");
    let scaled = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let spec = json!({"maxReplicas": 3, "scaleTargetRef": scaled});
    let autoscaler = json!({"metadata": {"name": "a"}, "spec": spec});
    server.create(&autoscalers, "default", autoscaler).await.unwrap();
    let target = one(&autoscalers, "a");
    for percent in [42, 43] {
        let patch = json!({"status": {"currentCPUUtilizationPercentage": percent}});
        server.merge(&target.clone().subresource("status"), patch).await.unwrap();
        let read = value(&server.api.get(&target).await.unwrap());
        assert_eq!(read["status"]["currentCPUUtilizationPercentage"], percent);
    }
}

#[tokio::test]
async fn status_and_spec_have_their_own_faces() {
    let server = Server::start().await;
    server.pod("web").await;
    let status = one(&PODS, "web").subresource("status");
    let changed = server
        .merge(&status, json!({"status": {"phase": "Running"}, "spec": {"nodeName": "n9"}}))
        .await
        .unwrap();
    assert_eq!(value(&changed)["status"]["phase"], "Running");
    assert_eq!(value(&changed)["spec"].get("nodeName"), None);
    let changed =
        server.merge(&one(&PODS, "web"), json!({"status": {"phase": "Failed"}})).await.unwrap();
    assert_eq!(value(&changed)["status"]["phase"], "Running");
}

#[tokio::test]
async fn generation_counts_changes_of_the_spec() {
    let server = Server::start().await;
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"replicas": 2, "selector": {"matchLabels": {"app": "web"}}, "template": {
            "metadata": {"labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "image": "busybox"}]}}}});
    let created = server.create(&DEPLOYMENTS, "default", deployment).await.unwrap();
    assert_eq!(created.index.metadata.generation, 1);
    let target = one(&DEPLOYMENTS, "web");
    let labelled =
        server.merge(&target, json!({"metadata": {"labels": {"a": "b"}}})).await.unwrap();
    assert_eq!(labelled.index.metadata.generation, 1);

    let scale = target.clone().subresource("scale");
    let scaled = server.merge(&scale, json!({"spec": {"replicas": 5}})).await.unwrap();
    assert_eq!(scaled.index.kind, "Scale");
    assert_eq!(value(&scaled)["spec"]["replicas"], 5);
    let read = server.api.get(&target).await.unwrap();
    assert_eq!(
        (read.index.metadata.generation, value(&read)["spec"]["replicas"].clone()),
        (2, json!(5))
    );
    let scale = server.api.get(&scale).await.unwrap();
    assert_eq!(value(&scale)["status"]["selector"], "app=web");
}

#[tokio::test]
async fn a_dry_run_leaves_no_trace() {
    let server = Server::start().await;
    let options = WriteOptions { dry_run: true, ..Default::default() };
    let json = Bytes::from(config_map("dry", "1").to_string());
    let target = Target::all(&CONFIG_MAPS, "default");
    let object = server.api.create(&target, json, &options).await.unwrap().object;
    assert_eq!((object.name(), object.resource_version()), ("dry", ""));
    assert!(server.api.get(&one(&CONFIG_MAPS, "dry")).await.unwrap_err().is_not_found());
}

#[tokio::test]
async fn a_pod_is_bound_once() {
    let server = Server::start().await;
    server.pod("web").await;
    let bound = server.bind("web", "n1").await.unwrap();
    assert_eq!(value(&bound)["spec"]["nodeName"], "n1");
    assert_eq!(value(&bound)["status"]["conditions"][0]["type"], "PodScheduled");
    let again = server.bind("web", "n2").await.unwrap_err();
    assert_eq!(
        again.message,
        r#"Operation cannot be fulfilled on pods/binding "web": pod web is already assigned to node "n1""#
    );
}

#[tokio::test]
async fn a_pod_gets_the_zone_and_region_of_its_node() {
    let server = Server::start().await;
    let place = [("topology.kubernetes.io/zone", "z"), ("topology.kubernetes.io/region", "r")];
    let labels = json!({place[0].0: "z", place[1].0: "r", "disk": "ssd"});
    let node =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": labels}});
    server.create(&NODES, "", node).await.unwrap();
    server.pod("web").await;
    let mut assigned = pod("assigned");
    assigned["spec"]["nodeName"] = json!("n1");
    let created = server.create(&PODS, "default", assigned).await.unwrap();
    for pod in [server.bind("web", "n1").await.unwrap(), created] {
        for (key, value) in place {
            assert_eq!(pod.labels().get(key).map(String::as_str), Some(value));
        }
        assert!(!pod.labels().contains_key("disk"));
    }
}

#[tokio::test]
async fn an_object_that_is_too_large_with_its_managed_fields_is_stored_without_them() {
    let server = Server::start().await;
    let data: serde_json::Map<_, _> =
        (0..10_000).map(|number| (format!("{number:076}"), json!("v"))).collect();
    let mut large = config_map("large", "");
    large["data"] = json!(data);
    let created = server.create(&CONFIG_MAPS, "default", large).await.unwrap();
    server.config_map("small", "").await;
    let grown = server.merge(&one(&CONFIG_MAPS, "small"), json!({"data": data})).await.unwrap();
    for stored in [value(&created), value(&grown)] {
        assert!(stored["data"].as_object().unwrap().len() >= data.len());
        assert!(stored["metadata"]["managedFields"].is_null());
    }
}

#[tokio::test]
async fn a_pod_needs_its_service_account() {
    let server = Server::start().await;
    let mut web = pod("web");
    web["spec"]["serviceAccountName"] = json!("robot");
    let refused = server.create(&PODS, "default", web).await.unwrap_err();
    assert_eq!(
        refused.message,
        r#"pods "web" is forbidden: error looking up service account default/robot: serviceaccount "robot" not found"#
    );
}

#[tokio::test]
async fn annotations_of_older_volumes_become_fields() {
    let server = Server::start().await;
    let annotations = json!({"volume.beta.kubernetes.io/storage-class": "fast",
                             "volume.beta.kubernetes.io/mount-options": "hard,nfsvers=4.1"});
    let metadata = json!({"name": "old", "annotations": annotations});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata,
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata,
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
                 "hostPath": {"path": "/srv"}}});
    let claim = server.create(&PERSISTENT_VOLUME_CLAIMS, "default", claim).await.unwrap();
    let volume = server.create(&PERSISTENT_VOLUMES, "", volume).await.unwrap();
    for (object, options) in [(claim, json!(null)), (volume, json!(["hard", "nfsvers=4.1"]))] {
        let spec = &value(&object)["spec"];
        assert_eq!((&spec["storageClassName"], &spec["mountOptions"]), (&json!("fast"), &options));
    }
}

#[tokio::test]
async fn both_fields_of_a_claim_say_what_fills_its_volume() {
    let server = Server::start().await;
    let claim = |name: &str, field: &str, source: &serde_json::Value| {
        let mut claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"],
            "storageClassName": "", "resources": {"requests": {"storage": "1Gi"}}}});
        claim["spec"][field] = source.clone();
        claim
    };
    let old = json!({"kind": "PersistentVolumeClaim", "name": "old"});
    let sample = json!({"apiGroup": "example.com", "kind": "Sample", "name": "s"});
    for (name, field, source, kept) in [
        ("a", "dataSource", &old, &old),
        ("b", "dataSourceRef", &old, &old),
        ("c", "dataSourceRef", &sample, &sample),
        // Upstream drops what the older field does not know.
        ("d", "dataSource", &sample, &json!(null)),
    ] {
        let claim = claim(name, field, source);
        let created = server.create(&PERSISTENT_VOLUME_CLAIMS, "default", claim).await.unwrap();
        let spec = &value(&created)["spec"];
        assert_eq!((&spec["dataSource"], &spec["dataSourceRef"]), (kept, kept), "{name}");
    }
    let mut two = claim("e", "dataSource", &old);
    two["spec"]["dataSourceRef"] = sample;
    let refused = server.create(&PERSISTENT_VOLUME_CLAIMS, "default", two).await.unwrap_err();
    assert!(refused.message.contains("must match dataSourceRef"), "{}", refused.message);
}

#[tokio::test]
async fn an_ingress_gets_the_default_class() {
    let server = Server::start().await;
    let class = |name: &str, default: &str| {
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
               "metadata": {"name": name, "annotations": {"ingressclass.kubernetes.io/is-default-class": default}},
               "spec": {"controller": "example.com/c"}})
    };
    let ingress = |name: &str| {
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": name},
               "spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}})
    };
    let created = server.create(&INGRESSES, "default", ingress("a")).await.unwrap();
    assert_eq!(value(&created)["spec"].get("ingressClassName"), None);
    server.create(&INGRESS_CLASSES, "", class("other", "false")).await.unwrap();
    server.create(&INGRESS_CLASSES, "", class("usual", "true")).await.unwrap();
    let created = server.create(&INGRESSES, "default", ingress("b")).await.unwrap();
    assert_eq!(value(&created)["spec"]["ingressClassName"], "usual");
}

#[tokio::test]
async fn ephemeral_containers_come_through_their_subresource_and_stay() {
    let server = Server::start().await;
    server.pod("a").await;
    let look = |name: &str, image: &str| json!({"spec": {"ephemeralContainers": [{"name": name, "image": image}]}});
    let apart = one(&PODS, "a").subresource("ephemeralcontainers");
    let strategic = |patch: serde_json::Value| Patch::Strategic(Bytes::from(patch.to_string()));
    let options = WriteOptions::default();
    let direct = server.api.patch(&one(&PODS, "a"), strategic(look("x", "i")), &options).await;
    assert!(direct.unwrap_err().message.contains("may not change fields other than"));
    for name in ["x", "y"] {
        server.api.patch(&apart, strategic(look(name, "i")), &options).await.unwrap();
    }
    let seen = value(&server.api.get(&one(&PODS, "a")).await.unwrap());
    let all = seen["spec"]["ephemeralContainers"].as_array().unwrap();
    let mut names: Vec<_> = all.iter().map(|one| one["name"].as_str().unwrap()).collect();
    names.sort();
    assert_eq!(names, ["x", "y"]);
    assert_eq!(all[0]["terminationMessagePath"], "/dev/termination-log", "with its defaults");
    let changed = server.api.patch(&apart, strategic(look("x", "other")), &options).await;
    let why = "existing ephemeral containers \"x\" may not be changed";
    assert!(changed.unwrap_err().message.contains(why));
    let gone = server.merge(&apart, json!({"spec": {"ephemeralContainers": []}})).await;
    assert!(gone.unwrap_err().message.contains("may not be removed"));
    // Nothing else changes on this way.
    let more = json!({"metadata": {"labels": {"l": "1"}}, "spec": {"nodeName": "n"}});
    let same = value(&server.merge(&apart, more).await.unwrap());
    assert_eq!(
        (&same["spec"]["nodeName"], &same["metadata"]["labels"]["l"]),
        (&json!(null), &json!(null))
    );
}

async fn deployment(server: &Server) -> Target {
    let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": pod("web")["spec"]});
    let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": template});
    let deployment = json!({"metadata": {"name": "web"}, "spec": spec});
    server.create(&DEPLOYMENTS, "default", deployment).await.unwrap();
    one(&DEPLOYMENTS, "web")
}

/// As upstream's strategies have it, kind by kind.
#[tokio::test]
async fn a_write_to_the_status_changes_metadata_too() {
    let server = Server::start().await;
    server.pod("web").await;
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "u"});
    let metadata =
        json!({"annotations": {"a": "b"}, "labels": {"c": "d"}, "ownerReferences": [owner]});
    let (pod, deployment) = (one(&PODS, "web"), deployment(&server).await);
    for (target, changed) in [(pod, [true, true, false]), (deployment, [true, false, true])] {
        let status = target.subresource("status");
        let written = value(&server.merge(&status, json!({"metadata": metadata})).await.unwrap());
        let has = |path: &str| written["metadata"].pointer(path).is_some();
        assert_eq!(["/annotations/a", "/labels/c", "/ownerReferences/0"].map(has), changed);
        let invalid = json!({"metadata": {"annotations": {"no key": ""}}});
        assert_eq!(server.merge(&status, invalid).await.unwrap_err().code, 422);
    }
}

#[tokio::test]
async fn a_scale_is_of_the_object_that_its_writer_has_seen() {
    let server = Server::start().await;
    let target = deployment(&server).await.subresource("scale");
    let options = WriteOptions { field_manager: "test".into(), ..Default::default() };
    for (key, code) in [("name", 400), ("uid", 409), ("resourceVersion", 409)] {
        let scale = json!({"metadata": {key: "1"}, "spec": {"replicas": 7}});
        assert_eq!(server.update(&target, scale.clone()).await.unwrap_err().code, code, "{key}");
        let apply = Patch::Apply { json: scale.to_string().into(), force: true };
        assert_eq!(
            server.api.patch(&target, apply, &options).await.unwrap_err().code,
            code,
            "{key}"
        );
    }
}

#[tokio::test]
async fn metadata_that_the_cluster_goes_by_is_not_forged_through_the_status() {
    let server = Server::start().await;
    server.pod("web").await;
    server.bind("web", "n1").await.unwrap();
    let mirror = json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}});
    for subresource in ["", "status"] {
        let target = one(&PODS, "web").subresource(subresource);
        let refused = server.merge(&target, mirror.clone()).await.unwrap_err();
        assert!(refused.message.ends_with("may not add mirror pod annotation"), "{refused}");
    }
    let name = "kubernetes.io/metadata.name";
    let status =
        Target::one(&skiff_proto::resource::NAMESPACES, "", "default").subresource("status");
    let forged =
        server.merge(&status, json!({"metadata": {"labels": {name: "kube-system"}}})).await;
    assert_eq!(value(&forged.unwrap())["metadata"]["labels"][name], "default");
}

#[tokio::test]
async fn a_job_gets_a_new_start_time_only_when_it_resumes() {
    let (server, jobs) = (Server::start().await, skiff_proto::resource::JOBS);
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "a", "image": "a"}]});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a"},
        "spec": {"template": {"spec": pod}}});
    server.create(&jobs, "default", job).await.unwrap();
    let target = one(&jobs, "a").subresource("status");
    for (day, suspended, is_valid) in
        [(1, "True", true), (2, "True", false), (3, "False", true), (4, "False", false)]
    {
        let status = json!({"startTime": format!("2024-05-0{day}T00:00:00Z"),
            "conditions": [{"type": "Suspended", "status": suspended}]});
        let result = server.merge(&target, json!({"status": status})).await;
        assert_eq!(result.is_ok(), is_valid, "day {day}: {result:?}");
    }
}

#[tokio::test]
async fn an_update_with_resource_version_zero_is_unconditional() {
    let server = Server::start().await;
    server.config_map("a", "1").await;
    let target = one(&CONFIG_MAPS, "a");
    let mut changed = config_map("a", "2");
    changed["metadata"]["resourceVersion"] = json!("0");
    let updated = server.update(&target, changed.clone()).await.unwrap();
    assert_eq!(value(&updated)["data"], changed["data"]);
    let patch = json!({"metadata": {"resourceVersion": "0", "labels": {"a": "b"}}});
    assert!(server.merge(&target, patch).await.unwrap().labels().contains_key("a"));
}

#[tokio::test]
async fn a_volume_may_replace_a_beta_label_in_its_node_affinity() {
    let server = Server::start().await;
    let beta = "failure-domain.beta.kubernetes.io/zone";
    let current = "topology.kubernetes.io/zone";
    let affinity = |key: &str, zone: &str| {
        let term = json!({"matchExpressions": [{"key": key, "operator": "In", "values": [zone]}]});
        json!({"required": {"nodeSelectorTerms": [term]}})
    };
    let spec = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
        "local": {"path": "/data"}, "nodeAffinity": affinity(beta, "a")});
    server
        .create(&PERSISTENT_VOLUMES, "", json!({"metadata": {"name": "v"}, "spec": spec}))
        .await
        .unwrap();
    let target = Target::one(&PERSISTENT_VOLUMES, "", "v");
    for (key, zone, is_allowed) in [(current, "b", false), (current, "a", true), (beta, "a", false)]
    {
        let changed =
            server.merge(&target, json!({"spec": {"nodeAffinity": affinity(key, zone)}})).await;
        assert_eq!(changed.is_ok(), is_allowed, "{key}={zone}");
    }
}

#[tokio::test]
async fn a_node_status_without_allocatable_resources_gets_its_capacity() {
    let server = Server::start().await;
    server.create(&NODES, "", json!({"metadata": {"name": "n1"}})).await.unwrap();
    let target = Target::one(&NODES, "", "n1").subresource("status");
    let node = server.merge(&target, json!({"status": {"capacity": {"pods": "5"}}})).await.unwrap();
    assert_eq!(value(&node)["status"]["allocatable"], json!({"pods": "5"}));
}
