//! Plants a secret in each kind of bad input, and searches all errors, logs and Events for it.

use std::process::Output;

use skiff_e2e::cluster::Cluster;
use skiff_e2e::{TIMEOUT, eventually};

/// It replaces `$S`. The digits alone replace `$N`.
const MARKER: &str = "hush8675309";
const DIGITS: &str = "8675309";
const SECRET: &str = "apiVersion: v1\nkind: Secret\nmetadata: {name: s}\n";

/// Each stands where a secret's key and value belong.
const BAD_ENTRIES: [&str; 9] = [
    "KEY: $S\n    b: c",
    "KEY: \"$S",
    "KEY: \"$S\\q\"",
    "KEY: *$S",
    "KEY: !!int $S",
    "KEY: [$S, $S]",
    "KEY: {a: $S}",
    "KEY: {{a: $S}}",
    "KEY: [$Ne9999]",
];

/// A command that reads `$F`, the file's start, and the key and indentation of the bad entry.
const FILES: [(&str, &str, &str); 8] = [
    ("server $DIRS --node-name _ --config $F", "", "token"),
    ("agent $DIRS --config $F", "", "token"),
    ("check --data-dir $F.d --config $F", "", "s3-secret-key"),
    (
        "image pull 127.0.0.1:1/a --private-registry $F $DIRS",
        "configs:\n a:\n  auth:\n",
        "   password",
    ),
    ("get pods --kubeconfig $F", "users:\n- name: u\n  user:\n", "   client-key-data"),
    ("scheduler --kubeconfig $F", "users:\n- name: u\n  user:\n", "   client-key-data"),
    ("apply -f $F", "$SECRET\nstringData:\n", "  password"),
    ("create --validate=false -f $F", "$SECRET\ndata:\n", "  password"),
];

/// A command, the content of `$F`, and a part of its output.
#[rustfmt::skip]
const CASES: &[(&str, &str, &str)] = &[
    ("server $DIRS --node-name _ --config $F", "token: $S\n  tls-san: x", "at line 2, column 10"),
    ("server $DIRS --node-name _ --config $F", "{token:$S, token=$S: a, agent-token: a,$S}", "line 1, column"),
    ("server $DIRS --node-name _ --config $F", "kube-apiserver-arg: [a=$S]\nvpn-auth: $S\nsecrets-encryption: $S", "line 3"),
    ("agent $DIRS --config $F", "server: a\ntoken:\u{a0}$S\n", "no-break space in line 2"),
    ("server $DIRS --datastore-endpoint mysql://u:$S,$S@tcp(a)/b", "", "not an etcd URL"),
    ("server $DIRS --datastore-endpoint postgres://a/b?password=$S", "", "not an etcd URL"),
    ("server $DIRS --s3-bucket b --s3-endpoint https://u:$S@a", "", "--s3-endpoint"),
    ("server $DIRS --acme-directory http://u:$S/x@a", "", "--acme-directory"),
    ("agent $DIRS --server u:$S@127.0.0.1:1 --token $S", "", "--server"),
    ("check --data-dir $F.d --server https://u:$S@127.0.0.1:1", "", "127.0.0.1:1"),
    ("store --witness --data-dir $F.d --server https://127.0.0.1:1 --token a.$S", "", "malformed"),
    ("token delete $S-of-my-own", "", "not found"),
    ("get pods --server ftp://u:$S@127.0.0.1:1", "", "127.0.0.1:1"),
    ("apply -f http://u:$S@127.0.0.1:1/a", "", "unable to read URL"),
    ("apply -f https://manifests.invalid/a", "", "unable to read URL"),
    ("apply -f $F", "$SECRET\nstringData: {a: $N}", "stringData"),
    ("apply -f $F", "$SECRET\nstringData: {a: $N.5}", "stringData"),
    ("apply -f $F", "$SECRET\nstringData: $S", "stringData"),
    ("apply -f $F", "$SECRET\ndata: {a: $S!}", "base64"),
    ("apply -f $F", "$SECRET\ndata: {a: [$N]}", "data"),
    ("apply --server-side -f $F", "$SECRET\nstringData: {a: $N}", "stringData"),
    ("apply --server-side -f $F", "$SECRET\nstringData: [$S]", "stringData"),
    ("apply -f $F", "stringData: {a: $S}", "a.yaml"),
    ("apply -f $F", "$S", "a.yaml"),
    ("apply -f $F", r#"{"kind": "Secret", "stringData": {"a": "$S" "b"}}"#, "line 1"),
    ("patch secret s --type merge --patch-file $F", "stringData: {a: $S, b: $N}", "stringData"),
    ("patch secret s --patch-file $F", "stringData: {a: $S, b: [$S]}", "stringData"),
    ("patch secret s --type json --patch-file $F", "[{op: add, path: /x/y, value: $S}]", "invalid"),
    ("create secret generic t --from-env-file $F", "a b=$S", "key"),
    ("create secret docker-registry t --from-file $F", "{\"auths\": \"$S\"", ""),
    ("create -n kube-public -f $F", "$SECRET\ntype: kubernetes.io/dockerconfigjson\nstringData: {.dockerconfigjson: '{$S'}", "dockerconfigjson"),
    ("server $DIRS --node-name second", "", "--agent-token ..."),
    ("server --help", "", "--token"),
    ("store --help", "", "--token"),
    ("snapshot save --help", "", "--s3-secret-key"),
    ("options", "", "--token"),
];

fn plant(text: &str) -> String {
    text.replace("$SECRET", SECRET).replace("$S", MARKER).replace("$N", DIGITS)
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Returns the output of a command that has secrets in its environment too.
fn run(cluster: &Cluster, words: &str, content: &str) -> String {
    let (file, dir) = (cluster.path("a.yaml"), cluster.path("other"));
    std::fs::write(&file, plant(content)).expect("writes");
    let dirs = match words.starts_with("image") {
        true => format!(
            "--data-dir {0}/data --run-dir {0}/run --containerd-address {0}/run/containerd/containerd.sock",
            cluster.dir.path().display()
        ),
        false => format!("--data-dir {0}/data --run-dir {0}/run --log-dir {0}/log", dir.display()),
    };
    let words = plant(words).replace("$DIRS", &dirs).replace("$F", &file.display().to_string());
    let mut command = cluster.command();
    command.envs(
        ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "SKIFF_TOKEN"].map(|name| (name, MARKER)),
    );
    command.env("HTTPS_PROXY", plant("http://u:$S@127.0.0.1:1")).env_remove("NO_PROXY");
    text(&command.args(words.split(' ')).output().expect("skiff starts"))
}

#[test]
fn no_error_log_or_event_shows_a_secret() {
    let cluster = Cluster::start_with("redaction", &["--agent-token", &plant("$S-for-agents")]);
    cluster.apply(SECRET);
    let mut failures = Vec::new();
    let mut check = |place: &str, output: &str, expected: &str| {
        if output.contains(DIGITS) || output.is_empty() || !output.contains(expected) {
            failures.push(format!("=== {place}\n{output}"));
        }
    };
    for (words, content, expected) in CASES {
        check(&format!("{words}: {content}"), &run(&cluster, words, content), expected);
    }
    for (index, entry) in BAD_ENTRIES.into_iter().enumerate() {
        for (words, start, key) in FILES {
            let content = format!("{start}{}\n", entry.replace("KEY", key));
            check(&format!("{words}: {content}"), &run(&cluster, words, &content), "");
        }
        let secret = plant(&format!("$SECRET\nstringData:\n{}\n", entry.replace("KEY", "  a")));
        let pod =
            "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec:\n containers:\n - env:\n   -\n";
        let pod = plant(&format!("{pod}{}\n", entry.replace("KEY", "    value")));
        let secret = secret.replace("name: s", &format!("name: s{index}"));
        let files =
            [("data/manifests", "secret", &secret), ("data/kubelet/pod-manifests", "pod", &pod)];
        for (dir, name, content) in files {
            std::fs::create_dir_all(cluster.path(dir)).expect("creates");
            std::fs::write(cluster.path(&format!("{dir}/{name}-{index}.yaml")), content)
                .expect("writes");
        }
        // The API server reads this YAML itself.
        std::fs::write(cluster.path("body"), &secret).expect("writes");
        let pem = |name: &str| cluster.path(&format!("data/tls/{name}")).display().to_string();
        let mut curl = cluster.host.command("curl");
        curl.args(["-sS", "--noproxy", "*", "--cacert", &pem("cluster-ca.crt")]);
        curl.args(["--cert", &pem("admin.crt"), "--key", &pem("admin.key")]);
        curl.args(["-H", "Content-Type: application/yaml", "--data-binary"]);
        curl.arg(format!("@{}", cluster.path("body").display()));
        curl.arg("https://127.0.0.1:6443/api/v1/namespaces/default/secrets");
        check(&format!("POST {secret}"), &text(&curl.output().expect("curl starts")), "BadRequest");
    }

    let pull_secrets = [r#"{"auths": "$S"}"#, r#"{"auths": {"127.0.0.1:1": {"auth": "$S"}}}"#];
    for (index, config) in pull_secrets.into_iter().enumerate() {
        cluster.apply(&plant(&format!(
            "{{apiVersion: v1, kind: Secret, metadata: {{name: pull-{index}}}, \
             type: kubernetes.io/dockerconfigjson, stringData: {{.dockerconfigjson: '{config}'}}}}"
        )));
    }
    cluster.apply(
        "{apiVersion: v1, kind: Pod, metadata: {name: pull}, spec: {containers: [{name: a, image: \
         '127.0.0.1:1/a'}], imagePullSecrets: [{name: pull-0}, {name: pull-1}]}}",
    );
    check("the pod", &cluster.wait_described(&["pod", "pull"], "Failed to pull"), "");
    let log = eventually("all manifests to be reported", TIMEOUT, || {
        let log = cluster.log();
        let is_reported = |name: &str| {
            (0..BAD_ENTRIES.len()).all(|at| log.contains(&format!("{name}-{at}.yaml")))
        };
        if is_reported("secret") && is_reported("pod") { Ok(log) } else { Err(log) }
    });
    check("the log", &log, "");
    check("Events", &cluster.skiff(&["get", "events", "-A", "-o", "yaml"]), "");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
