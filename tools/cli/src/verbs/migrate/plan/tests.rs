use super::super::render;
use super::*;

type Entry = (Id, Value);

/// `path` is an object's name in the report, and also becomes its UID.
fn object(path: &str, mut object: Value) -> Entry {
    let (resource, rest) = path.split_once('/').expect("a name");
    let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
    let [group, version, plural] = [group, "v1", plural].map(|text| text.to_owned().into());
    object["metadata"]["name"] = name.into();
    object["metadata"]["uid"] = path.into();
    (Id::new(&Resource { group, version, plural }, namespace, name), object)
}

fn plain(path: &str) -> Entry {
    object(path, json!({}))
}

fn owned(path: &str, owner: &str) -> Entry {
    object(path, json!({"metadata": {"ownerReferences": [{"uid": owner, "controller": true}]}}))
}

fn annotated(path: &str, annotations: Value) -> Entry {
    object(path, json!({"metadata": {"annotations": annotations}}))
}

/// The target serves the source's kinds, except those of `example.com`.
fn clusters(source: Vec<Entry>, target: Vec<Entry>) -> (Cluster, Cluster) {
    let cluster = |uid: &str, objects: &[Entry]| Cluster {
        uid: uid.into(),
        kinds: source
            .iter()
            .map(|o| Kind { resource: o.0.resource.clone(), has_status: true })
            .collect(),
        objects: objects.iter().cloned().collect(),
        ..Cluster::default()
    };
    let mut target = cluster("new", &target);
    target.kinds.retain(|kind| kind.resource.group != "example.com");
    (cluster("old", &source), target)
}

fn check(source: Vec<Entry>, target: Vec<Entry>, options: Options, expect: impl Fn(&Plan<'_>)) {
    let (source, target) = clusters(source, target);
    expect(&plan(&source, &target, &options));
}

fn excluding(patterns: &[&str]) -> Options {
    Options { exclude: patterns.iter().map(|p| p.to_string()).collect(), ..Options::default() }
}

fn names(plan: &Plan<'_>) -> Vec<String> {
    plan.steps.iter().map(|step| step.id.to_string()).collect()
}

fn bound_volume(provisioner: &str) -> Vec<Entry> {
    let claim = "persistentvolumeclaims/a/data";
    let node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["pi"]});
    let volume = json!({
        "kind": "PersistentVolume",
        "metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": provisioner}},
        "spec": {
            "local": {"path": "/it's"},
            "persistentVolumeReclaimPolicy": "Delete",
            "claimRef": {"namespace": "a", "name": "data", "uid": claim},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
        },
        "status": {"phase": "Bound"},
    });
    vec![object("persistentvolumes/v", volume), plain(claim)]
}

#[test]
fn objects_exist_before_the_controllers_that_would_create_them() {
    let source = vec![
        plain("customresourcedefinitions.apiextensions.k8s.io/dbs.example.com"),
        plain("serviceaccounts/a/db"),
        owned("persistentvolumeclaims/a/db-0", "statefulsets.apps/a/db"),
        object("dbs.example.com/a/db", json!({"status": {"initialized": true}})),
        owned("controllerrevisions.apps/a/db-1", "statefulsets.apps/a/db"),
        owned("statefulsets.apps/a/db", "dbs.example.com/a/db"),
        owned("replicasets.apps/a/operator-1", "deployments.apps/a/operator"),
        plain("deployments.apps/a/operator"),
        plain("validatingwebhookconfigurations.admissionregistration.k8s.io/db"),
    ];
    let order: Vec<_> = source.iter().map(|(id, _)| id.to_string()).collect();
    check(source, vec![], Options::default(), |plan| {
        assert_eq!(names(plan), order);
        assert!(plan.problems.is_empty());
        assert_eq!(plan.steps[3].status, Some(&json!({"initialized": true})));
        let claim = &plan.steps[2];
        assert!(claim.object["metadata"]["ownerReferences"].is_null());
        assert_eq!(claim.new_owners(&HashMap::new()), None);
        let patches = claim.final_patches(&[("statefulsets.apps/a/db", "new".into())].into());
        assert_eq!(patches[0]["metadata"]["ownerReferences"][0]["uid"], "new");
    });
}

#[test]
fn packaged_and_generated_objects_are_left_out() {
    let addon = |name: &str| {
        json!({"objectset.rio.cattle.io/owner-gvk": "k3s.cattle.io/v1, Kind=Addon",
               "objectset.rio.cattle.io/owner-name": name})
    };
    let source = vec![
        annotated("deployments.apps/kube-system/paths", addon("local-storage")),
        owned("replicasets.apps/kube-system/paths-1", "deployments.apps/kube-system/paths"),
        owned("configmaps/kube-system/paths-1", "replicasets.apps/kube-system/paths-1"),
        annotated("daemonsets.apps/kube-system/mine", addon("mine")),
        owned("pods/kube-system/mine-1", "daemonsets.apps/kube-system/mine"),
        object("pods/a/once", json!({"spec": {"restartPolicy": "Never"}})),
        plain("secrets/kube-system/pi.node-password.k3s"),
        plain("helmcharts.helm.cattle.io/kube-system/mine"),
        object("services/a/web", json!({"spec": {"selector": {"app": "web"}}})),
        plain("endpoints/a/web"),
        plain("services/a/nas"),
        plain("endpoints/a/nas"),
    ];
    let copied = "services/a/nas services/a/web endpoints/a/nas daemonsets.apps/kube-system/mine";
    check(source, vec![], Options::default(), |plan| assert_eq!(names(plan).join(" "), copied));
}

#[test]
fn a_local_path_volume_waits_for_its_data_on_a_known_node() {
    let source = || bound_volume("rancher.io/local-path");
    let nodes = || vec![plain("nodes/x"), plain("nodes/y")];
    check(source(), nodes(), Options::default(), |plan| {
        assert!(matches!(plan.problems[..], [Problem::NoNode(..)]));
    });
    let to =
        |new: &str| Options { map_node: vec![("pi".into(), new.into())], ..Options::default() };
    check(source(), nodes(), to("z"), |plan| {
        assert!(matches!(plan.problems[..], [Problem::UnusedFlag(_)]));
    });
    check(source(), nodes(), to("y"), |plan| {
        let volume = &plan.steps[0].object;
        assert_eq!(annotation(volume, "skiff.dev/folder-made"), "yes");
        assert_eq!(volume["metadata"]["labels"]["skiff.dev/node"], "y");
        assert_eq!(volume["spec"]["claimRef"], json!({"namespace": "a", "name": "data"}));
        assert!(volume["spec"]["local"].is_null());
        assert!(render::next_steps(plan, "").contains(r"'pi:/it'\''s/' v.partial"));
    });
    check(source(), nodes(), excluding(&["namespaces/a"]), |plan| assert!(plan.steps.is_empty()));
}

#[test]
fn a_local_path_class_keeps_its_directory() {
    let expect = |parameters: Value, config: Value, path: Option<&str>, warning: &str| {
        let mut source = bound_volume("rancher.io/local-path");
        source[0].1["spec"]["storageClassName"] = "slow".into();
        let class = json!({"provisioner": "rancher.io/local-path", "parameters": parameters});
        let config = json!({"storageClassConfigs": config}).to_string();
        source.push(object("storageclasses.storage.k8s.io/slow", class));
        source.push(object(
            "configmaps/a/local-path-config",
            json!({"data": {"config.json": config}}),
        ));
        check(source, vec![plain("nodes/x")], Options::default(), |plan| {
            let step = |name: &str| plan.steps.iter().find(|s| s.id.name == name).expect("a step");
            assert_eq!(step("slow").object["parameters"]["nodePath"].as_str(), path);
            let warnings = step("slow").warnings.join("\n");
            assert!(warnings.contains(warning) && warnings.is_empty() == warning.is_empty());
            let handle = path.map_or("v".into(), |path| format!("{path}/skiff-volumes/v"));
            assert_eq!(step("v").object["spec"]["csi"]["volumeHandle"], handle);
            let command = "cd /hdd && mkdir -p -m 700 skiff-volumes && cd skiff-volumes";
            assert_eq!(render::next_steps(plan, "").contains(command), path.is_some());
        });
    };
    let paths =
        |paths: &[&str]| json!({"slow": {"nodePathMap": [{"paths": []}, {"paths": paths}]}});
    let (none, hdd) = (|| json!({}), Some("/hdd"));
    expect(none(), none(), None, "");
    expect(json!({"nodePath": "/hdd/"}), paths(&["/ssd", "/hdd"]), hdd, "create it");
    expect(json!({"nodePath": "/hdd", "pathPattern": "a"}), none(), hdd, "loses its parameters");
    expect(json!({"nodePath": "/var/lib/rancher/k3s/storage"}), none(), None, "");
    expect(none(), paths(&["/hdd"]), hdd, "create it");
    expect(none(), paths(&["/ssd", "/hdd"]), None, "no single directory");
    expect(none(), json!({"slow": {"sharedFileSystemPath": "/nfs"}}), None, "no single directory");
}

#[test]
fn other_volumes_are_retained_and_held() {
    check(bound_volume("example.com/disks"), vec![plain("nodes/x")], Options::default(), |plan| {
        let step = &plan.steps[0];
        assert_eq!(step.object["spec"]["persistentVolumeReclaimPolicy"], "Retain");
        assert_ne!(step.object["spec"]["claimRef"]["name"], "data");
        assert_eq!(convert::volume_node(&step.object), Some("x"));
        assert_eq!(step.task, Some(Task::Bind { claim: "data".into() }));
    });
}

#[test]
fn writable_inline_volumes_need_consent() {
    for (read_only, allow_inline_volumes, problems) in
        [(false, false, 1), (true, false, 0), (false, true, 0)]
    {
        let pod = json!({"volumes": [{"name": "v", "hostPath": {"path": "/db"}}],
            "containers": [{"volumeMounts": [{"name": "v", "readOnly": read_only}]}]});
        let source = object("deployments.apps/a/db", json!({"spec": {"template": {"spec": pod}}}));
        let options = Options { allow_inline_volumes, ..Options::default() };
        check(vec![source], vec![], options, |plan| assert_eq!(plan.problems.len(), problems));
    }
}

fn pointers(value: &Value, at: String) -> Vec<String> {
    let fields = value.as_object().into_iter().flatten().map(|(k, v)| (k.replace('/', "~1"), v));
    let children = fields.chain(items(value).iter().enumerate().map(|(i, v)| (i.to_string(), v)));
    children.flat_map(|(key, v)| pointers(v, format!("{at}/{key}"))).chain([at.clone()]).collect()
}

#[test]
fn no_json_type_causes_a_panic() {
    let template = json!({"$patch": "replace", "spec": {"containers": [{"ports": [{}]}]}});
    let others = vec![
        object("jobs.batch/a/j", json!({"spec": {"template": template}})),
        object("controllerrevisions.apps/a/r", json!({"data": {"spec": {"template": template}}})),
        owned("secrets/a/s", "jobs.batch/a/j"),
    ];
    for mut valid in [bound_volume("rancher.io/local-path"), bound_volume("other"), others] {
        // A malformed reference matches an object without a UID.
        valid.push((plain("secrets/a/empty").0, json!({})));
        let target = [&valid[..], &[plain("nodes/x")]].concat();
        for (index, (_, object)) in valid.iter().enumerate() {
            for pointer in pointers(object, String::new()) {
                for value in [json!(null), json!(1), json!("a"), json!([1]), json!({})] {
                    let mut source = valid.clone();
                    *source[index].1.pointer_mut(&pointer).expect("exists") = value;
                    check(source, target.clone(), Options::default(), |plan| {
                        plan.steps.iter().for_each(|step| drop(step.final_patches(&plan.uids)));
                    });
                }
            }
        }
    }
    let source = ["cronjobs.batch/a/c", "any.b.io/a/c"].map(|id| object(id, json!({"spec": 1})));
    check(source.into(), vec![], Options::default(), |plan| {
        assert!(matches!(plan.problems[..], [Problem::Malformed(_, "/spec")]));
        assert_eq!(names(plan), ["any.b.io/a/c"]);
    });
}

#[test]
fn no_job_runs_twice() {
    let failed = json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}});
    let source = vec![
        plain("cronjobs.batch/a/c"),
        object("jobs.batch/a/failed", failed),
        plain("jobs.batch/a/running"),
    ];
    check(source, vec![], Options::default(), |plan| {
        assert!(plan.steps.iter().all(|step| step.object["spec"]["suspend"] == true));
        let found: Vec<_> =
            plan.steps.iter().map(|s| (s.status.is_some(), s.task.is_some())).collect();
        assert_eq!(found, [(false, true), (true, false), (false, true)]);
    });
}

/// Copies `before`, lets `edit` change each copy, and plans another run for `after`.
fn check_rerun(
    before: Vec<Entry>,
    edit: Value,
    after: Vec<Entry>,
    expect: impl Fn(&Plan<'_>, &str),
) {
    let (source, target) = clusters(before, vec![plain("nodes/x")]);
    let options = Options::default();
    let mut copies = vec![plain("nodes/x")];
    for mut step in plan(&source, &target, &options).steps {
        json_patch::merge(&mut step.object, &edit);
        copies.push((step.id.clone(), step.object));
    }
    check(after, copies, options, |plan| {
        assert!(plan.problems.is_empty(), "{:?}", plan.problems);
        expect(plan, &(render::report(plan, false) + &render::next_steps(plan, "")));
    });
}

#[test]
fn a_job_that_finishes_after_the_copy_gets_its_result() {
    let done = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
    for (edit, action, expected) in [
        (json!({}), Action::Resume, "gets its result"),
        (json!({"spec": {"suspend": false}}), Action::Keep, "also started in the target"),
        (done.clone(), Action::Keep, ""),
    ] {
        let after = vec![object("jobs.batch/a/j", done.clone())];
        check_rerun(vec![plain("jobs.batch/a/j")], edit, after, |plan, output| {
            let step = &plan.steps[0];
            assert_eq!((step.action, step.status, &step.task), (action, done.get("status"), &None));
            assert!(output.contains(expected), "{output}");
            assert_eq!(output.contains("finished in the source"), !expected.is_empty());
        });
    }
}

#[test]
fn a_claim_that_is_bound_after_the_copy_does_not_start_empty() {
    let unbound = || vec![plain("persistentvolumeclaims/a/data")];
    let bound = |provisioner| {
        let mut source = bound_volume(provisioner);
        source[1].1["spec"] = json!({"volumeName": "v"});
        source
    };
    let release =
        r#"patch pvc data -p '{"metadata":{"annotations":{"skiff.dev/held-by-migrate":null}}"#;
    check_rerun(unbound(), json!({}), unbound(), |_, output| {
        assert!(output.contains(&format!("{release}}}'")), "{output}");
    });
    check_rerun(unbound(), json!({}), bound("rancher.io/local-path"), |_, output| {
        assert!(output.contains(&format!(r#"{release},"spec":{{"volumeName":"v"}}}}'"#)));
        assert!(output.contains("rsync") && !output.contains("start empty"), "{output}");
    });
    // The volume was copied while it was available, so it has no placeholder to replace.
    let before = [unbound(), vec![plain("persistentvolumes/v")]].concat();
    check_rerun(before, json!({}), bound("static"), |_, output| {
        assert!(output.contains(r#""volumeName":"v""#) && !output.contains("patch pv v"));
    });
    let provisioned = json!({"spec": {"volumeName": "empty"}});
    check_rerun(unbound(), provisioned, bound("static"), |_, output| {
        assert!(output.contains("lacks that data") && !output.contains(release), "{output}");
    });
    check_rerun(bound("static"), json!({}), bound("static"), |_, output| {
        assert!(!output.contains("Warning") && !output.contains(release), "{output}");
    });
}

#[test]
fn a_rerun_reports_each_change_in_the_source() {
    let crd = || plain("customresourcedefinitions.apiextensions.k8s.io/dbs.example.com");
    let db = || object("dbs.example.com/a/db", json!({"metadata": {"generation": 1}}));
    for (change, expected) in [
        (json!({"metadata": {"resourceVersion": "2"}}), ""),
        (json!({"metadata": {"generation": 2}}), "Warning (changed"),
        (json!({"metadata": {"labels": {"a": "b"}}}), "Warning (changed"),
        (json!({"metadata": {"annotations": {"a": "b"}}}), "Warning (changed"),
        (json!({"metadata": {"uid": "created again"}}), "Warning (changed"),
        (json!({"status": {"initialized": true}}), "Warning (its status changed"),
    ] {
        let mut changed = db();
        json_patch::merge(&mut changed.1, &change);
        check_rerun(vec![crd(), db()], json!({}), vec![crd(), changed], |_, output| {
            assert!(output.contains(expected), "{change}: {output}");
            assert_eq!(output.contains("Warning"), !expected.is_empty(), "{change}");
        });
    }
    let without_hashes = json!({"metadata": {"annotations": {ORIGIN: "old/1"}}});
    let web = || vec![object("deployments.apps/a/web", json!({"metadata": {"generation": 1}}))];
    check_rerun(web(), without_hashes, web(), |_, output| {
        assert!(!output.contains("Warning"), "{output}");
    });
    let running = object("cronjobs.batch/a/c", json!({"status": {"active": [{}]}}));
    let before = vec![plain("cronjobs.batch/a/c"), plain("jobs.batch/a/gone")];
    check_rerun(before, json!({}), vec![running, plain("secrets/a/new")], |_, output| {
        assert!(output.contains("Copy:\n  secrets/a/new\n"), "{output}");
        assert!(output.contains("kept in the target):\n  jobs.batch/a/gone\n"), "{output}");
        assert!(output.contains("has an unfinished Job") && !output.contains("patch jobs"));
    });
}

#[test]
fn only_a_copy_whose_original_is_known_to_be_gone_counts_as_deleted() {
    let copy = |path| annotated(path, json!({ORIGIN: "old/1"}));
    let mut inherited = owned("replicasets.apps/a/web-2", "deployments.apps/a/web");
    inherited.1["metadata"]["annotations"] = json!({ORIGIN: "old/1"});
    let mut target = vec![inherited, plain("services/a/own")];
    target.extend(["services/a/gone", "services/b/excluded", "secrets/a/unread"].map(copy));
    let (mut source, target) = clusters(vec![], target);
    source.unreadable.insert("secrets".into(), Status::forbidden(&SECRETS, "", "no"));
    let options = excluding(&["namespaces/b"]);
    assert_eq!(plan(&source, &target, &options).deleted, [&plain("services/a/gone").0]);
}

#[test]
fn existing_objects_are_never_overwritten() {
    let copy = |origin: &str, manager: &str| json!({"annotations": {ORIGIN: origin}, "managedFields": [{"manager": manager}]});
    for (path, metadata, action, problems, warnings) in [
        ("secrets/a/s", json!({"labels": {"k": "v"}}), Action::Keep, 0, 0),
        ("secrets/a/s", json!({}), Action::Keep, 1, 0),
        ("secrets/a/s", copy("old/7", MANAGER), Action::Resume, 0, 0),
        ("secrets/a/s", copy("old/7", "helm"), Action::Keep, 0, 0),
        ("secrets/a/s", copy("old/6", "helm"), Action::Keep, 0, 1),
        ("secrets/a/s", copy("third/7", "helm"), Action::Keep, 1, 0),
        ("namespaces/a", json!({"labels": {"other": "v"}}), Action::Create, 0, 0),
        ("namespaces/a", json!({"labels": {"k": "other"}}), Action::Keep, 1, 0),
    ] {
        let source =
            object(path, json!({"metadata": {"labels": {"k": "v"}, "resourceVersion": "7"}}));
        let target = object(path, json!({"metadata": metadata}));
        check(vec![source], vec![target], Options::default(), |plan| {
            let found = (plan.steps[0].action, plan.problems.len(), plan.steps[0].warnings.len());
            assert_eq!(found, (action, problems, warnings), "{path} {metadata}");
        });
    }
}

#[test]
fn what_cannot_be_copied_is_a_problem_until_it_is_excluded() {
    let claim =
        object("persistentvolumeclaims/a/c", json!({"metadata": {"deletionTimestamp": "x"}}));
    let (mut source, target) = clusters(vec![plain("dbs.example.com/a/db"), claim], vec![]);
    source.unreadable.insert("secrets".into(), Status::forbidden(&SECRETS, "", "no"));
    let problems = |patterns: &[&str]| plan(&source, &target, &excluding(patterns)).problems;
    assert!(matches!(
        problems(&["typo"])[..],
        [
            Problem::Unreadable(..),
            Problem::UnusedExclude(_),
            Problem::Terminating(..),
            Problem::NotServed(_)
        ]
    ));
    assert!(problems(&["secrets", "dbs/a/db", "persistentvolumeclaims"]).is_empty());
}

#[test]
fn custom_resources_are_read_in_their_storage_version() {
    let crd = json!({"spec": {"versions": [{"name": "v2"}, {"name": "v1", "storage": true}]}});
    let crd = object("customresourcedefinitions.apiextensions.k8s.io/dbs.example.com", crd);
    let (mut source, target) = clusters(vec![crd, plain("nodes/pi")], vec![]);
    let list = json!({"resources": [{"name": "dbs", "verbs": ["create", "list"]}]});
    for version in ["v2", "v1"] {
        source.kinds.extend(select::stored_kinds("example.com", version, &list));
    }
    assert_eq!(select::resources(&source, &target), [Resource::new("example.com", "v1", "dbs")]);
}

#[test]
fn a_revision_is_decoded_like_its_workload() {
    let template =
        json!({"$patch": "replace", "spec": {"containers": [{"name": "c", "resources": {}}]}});
    let revision =
        object("controllerrevisions.apps/a/r", json!({"data": {"spec": {"template": template}}}));
    check(vec![revision], vec![], Options::default(), |plan| {
        let template = &plan.steps[0].object["data"]["spec"]["template"];
        assert_eq!(template["$patch"], "replace");
        assert_eq!(template["spec"]["dnsPolicy"], "ClusterFirst");
    });
}

#[test]
fn errors_do_not_quote_secrets() {
    let problem = Problem::rejected(&plain("secrets/a/s").0, Status::bad_request("hunter2"));
    assert!(!problem.to_string().contains("hunter2"));
}

#[test]
fn a_rerun_completes_a_helm_release_only_if_it_has_not_changed() {
    let record = |path: &str, state: &str| {
        let labels = json!({"owner": "helm", "name": "shop"});
        object(path, json!({"metadata": {"labels": labels}, "data": {"release": state}}))
    };
    let member = |path: &str, origin: &str| {
        annotated(
            path,
            json!({"meta.helm.sh/release-name": "shop",
            "meta.helm.sh/release-namespace": "a", ORIGIN: origin}),
        )
    };
    // Interrupted, upgraded, and installed separately in the target.
    for (state, origin, left_out, problems) in
        [("same", "old/", 0, 0), ("other", "old/", 3, 0), ("other", "", 0, 1)]
    {
        let source = vec![
            record("secrets/a/v1", "same"),
            record("secrets/a/v2", "new"),
            member("services/a/web", ""),
            member("configmaps/a/web", ""),
        ];
        let target = vec![record("secrets/a/v1", state), member("services/a/web", origin)];
        check(source, target, Options::default(), |plan| {
            assert_eq!((plan.left_out.len(), plan.problems.len()), (left_out, problems));
        });
    }
}

#[test]
fn a_rerun_adds_no_revision_to_a_copied_workload() {
    let path = "deployments.apps/a/web";
    let owner = json!({"kind": "Deployment", "name": "web", "uid": path, "controller": true});
    let new = object("replicasets.apps/a/web-2", json!({"metadata": {"ownerReferences": [owner]}}));
    let target = vec![annotated(path, json!({ORIGIN: "old/1"}))];
    check(vec![plain(path), new], target, Options::default(), |plan| {
        assert_eq!(names(plan), [path]);
        assert!(render::report(plan, false).contains("web-2"));
    });
}

#[test]
fn a_subject_that_was_added_to_a_default_binding_is_reported() {
    for (subject, is_reported) in [("system:masters", false), ("me", true)] {
        let binding = json!({"subjects": [{"name": subject}],
            "metadata": {"labels": {"kubernetes.io/bootstrapping": "rbac-defaults"}}});
        let source = object("clusterrolebindings.rbac.authorization.k8s.io/cluster-admin", binding);
        check(vec![source], vec![], Options::default(), |plan| {
            assert_eq!(render::report(plan, false).contains("cluster-admin"), is_reported);
        });
    }
}

#[test]
fn only_an_ingress_class_of_another_controller_gets_a_warning() {
    for (controller, warnings) in [("skiff.dev/ingress", 0), ("k8s.io/ingress-nginx", 1)] {
        let spec = json!({"spec": {"controller": controller}});
        let class = object("ingressclasses.networking.k8s.io/nginx", spec);
        check(vec![class], vec![], Options::default(), |plan| {
            assert_eq!(plan.steps[0].warnings.len(), warnings, "{controller}");
        });
    }
}
