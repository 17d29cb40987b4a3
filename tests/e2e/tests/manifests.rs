//! A real kubectl applies whole applications, and every field is kept as written. A second apply,
//! client-side or server-side, changes nothing. The manifests are ours, and those of other
//! projects in `SKIFF_TEST_DATA`: see manifests/README.md.

use std::path::{Path, PathBuf};

use serde_json::Value;
use skiff_e2e::cluster::{Cluster, root};
use skiff_e2e::kubectl;
use skiff_proto::quantity::Quantity;

/// Namespaces that other projects' manifests use but do not create.
const NAMESPACES: [&str; 5] =
    ["docker-registry", "ingress-nginx", "metallb-system", "monitoring", "myproject"];

struct Judge {
    cluster: Cluster,
    program: PathBuf,
}

impl Judge {
    /// What kubectl prints, or why it fails.
    fn run(&self, args: &[&str], files: &[PathBuf]) -> Result<String, String> {
        let mut command = self.cluster.host.command(&self.program.display().to_string());
        command.args(args).env("HOME", self.cluster.dir.path());
        for file in files {
            command.arg("-f").arg(file);
        }
        let done = command.env("KUBECONFIG", self.cluster.path("kubeconfig")).output();
        let done = done.map_err(|error| format!("kubectl does not start: {error}"))?;
        match done.status.success() {
            true => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
            false => Err(format!("{args:?}: {}", String::from_utf8_lossy(&done.stderr))),
        }
    }

    fn objects(&self, files: &[PathBuf]) -> Result<Vec<Value>, String> {
        let told = self.run(&["get", "-o", "json"], files)?;
        let mut found: Value = serde_json::from_str(&told).map_err(|error| error.to_string())?;
        Ok(match found["items"].take() {
            Value::Array(items) => items,
            _ => vec![found],
        })
    }

    fn judge(&self, files: &[PathBuf]) -> Result<(), String> {
        self.run(&["apply"], files)?;
        let objects = self.objects(files)?;
        for object in &objects {
            kept(&applied(object)?, object)
                .map_err(|why| format!("{}: {why}", object["metadata"]["name"]))?;
        }
        // With upstream's servers, too, kubectl says "configured" of a quantity written in an unusual
        // way and of a Secret's plain text, and a `fieldRef` without its version conflicts with the
        // version that was filled in. So what counts is the object.
        for again in [&["apply"][..], &["apply", "--server-side", "--force-conflicts"]] {
            self.run(again, files)?;
            let after = self.objects(files)?;
            let changed = objects.iter().zip(&after).find(|(old, new)| wanted(old) != wanted(new));
            if let Some((old, new)) = changed {
                return Err(format!("{again:?} makes {} of {}", wanted(new), wanted(old)));
            }
        }
        Ok(())
    }
}

/// What users and controllers go by.
fn wanted(object: &Value) -> Value {
    let mut object = object.clone();
    let fields = object.as_object_mut().expect("an object");
    fields.remove("status");
    let labels = fields.remove("metadata").map(|mut metadata| metadata["labels"].take());
    fields.insert("labels".to_owned(), labels.unwrap_or_default());
    object
}

/// The manifest as kubectl has sent it.
fn applied(object: &Value) -> Result<Value, String> {
    let noted =
        &object["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"];
    serde_json::from_str(noted.as_str().unwrap_or_default())
        .map_err(|_| "no note of kubectl's".to_owned())
}

/// Whether all that is wanted is there; more may be.
fn kept(wanted: &Value, found: &Value) -> Result<(), String> {
    match (wanted, found) {
        (Value::Object(wanted), found) => {
            // What a Secret has in plain text becomes data.
            let fields = wanted.iter().filter(|(key, _)| *key != "stringData");
            for (key, value) in fields {
                kept(value, &found[key]).map_err(|why| format!(".{key}{why}"))?;
            }
            Ok(())
        }
        (Value::Array(wanted), Value::Array(found)) => {
            for (at, value) in wanted.iter().enumerate() {
                let first =
                    found.get(at).map_or(Err(" is missing".to_owned()), |one| kept(value, one));
                if first.is_err() && !found.iter().any(|one| kept(value, one).is_ok()) {
                    return first.map_err(|why| format!("[{at}]{why}"));
                }
            }
            Ok(())
        }
        // Nothing is as good as what says nothing.
        (wanted, Value::Null) if is_empty(wanted) => Ok(()),
        (wanted, found) if wanted == found || same_amount(wanted, found) => Ok(()),
        _ => Err(format!(": {wanted} became {found}")),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Number(number) => number.as_i64() == Some(0),
        _ => false,
    }
}

/// `0.5` is `500m`.
fn same_amount(one: &Value, other: &Value) -> bool {
    let amount = |value: &Value| -> Option<Quantity> {
        Quantity::parse(&value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    };
    amount(one).is_some_and(|one| amount(other) == Some(one))
}

/// The manifests in each subdirectory: its CRDs, and all else. Fails with fewer than `at_least` files.
fn projects(directory: &Path, at_least: usize) -> Vec<[Vec<PathBuf>; 2]> {
    let within = |folder: &Path| -> Vec<PathBuf> {
        let entries = std::fs::read_dir(folder)
            .unwrap_or_else(|error| panic!("cannot read {}: {error}", folder.display()));
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a file").path()).collect();
        paths.sort();
        paths
    };
    let defines = |file: &PathBuf| {
        let text = std::fs::read_to_string(file).expect("a manifest");
        text.contains("kind: CustomResourceDefinition")
    };
    let folders = within(directory).into_iter();
    let files = folders.filter(|path| path.is_dir()).map(|folder| within(&folder));
    let projects: Vec<[Vec<PathBuf>; 2]> = files
        .map(|files| files.into_iter().partition(defines))
        .map(|(kinds, rest)| [kinds, rest])
        .collect();
    let count: usize = projects.iter().flatten().map(Vec::len).sum();
    assert!(count >= at_least, "only {count} manifests in {}", directory.display());
    projects
}

#[test]
fn our_manifests_with_the_installed_kubectl() {
    check(kubectl::on_path().1, &root().join("tests/e2e/tests/manifests"), 10);
}

#[test]
#[ignore = "needs a current kubectl: run ./dev test --all"]
fn our_manifests_with_a_current_kubectl() {
    check(kubectl::newest().1, &root().join("tests/e2e/tests/manifests"), 10);
}

#[test]
#[ignore = "needs SKIFF_TEST_DATA and a current kubectl: run ./dev test --all"]
fn third_party_manifests() {
    let data = std::env::var_os("SKIFF_TEST_DATA");
    let data = data.expect("set SKIFF_TEST_DATA: see tests/e2e/tests/manifests/README.md");
    check(kubectl::newest().1, &Path::new(&data).join("manifests"), 60);
}

fn check(program: PathBuf, directory: &Path, at_least: usize) {
    let all = projects(directory, at_least);
    let cluster = Cluster::start_with("manifests", &["--disable-agent"]);
    for namespace in NAMESPACES {
        cluster.skiff(&["create", "namespace", namespace]);
    }
    let judge = Judge { cluster, program };
    let failures = all.iter().enumerate().flat_map(|(at, project)| {
        // Several call their objects alike.
        let namespace = format!("project-{at}");
        judge.cluster.skiff(&["create", "namespace", &namespace]);
        judge.cluster.skiff(&["wait", "--for=create", "serviceaccount/default", "-n", &namespace]);
        judge.cluster.skiff(&["config", "set-context", "--current", "--namespace", &namespace]);
        let parts = project.iter().filter(|files| !files.is_empty());
        parts.filter_map(|files| judge.judge(files).err()).collect::<Vec<String>>()
    });
    let failures: Vec<String> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn what_is_kept() {
    let wanted = serde_json::json!({"a": [{"n": 1}], "cpu": 0.5, "no": false});
    let found = serde_json::json!({"a": [{"n": 2}, {"n": 1, "m": 3}], "cpu": "500m", "more": 1});
    assert_eq!(kept(&wanted, &found), Ok(()));
    let other = serde_json::json!({"a": [{"n": 2}], "cpu": "500m"});
    assert_eq!(kept(&wanted, &other), Err(".a[0].n: 1 became 2".to_owned()));
}
