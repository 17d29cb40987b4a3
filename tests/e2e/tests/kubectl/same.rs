//! The same commands to kubectl and to skiff under kubectl's name, on one server, each in a
//! namespace of its own: what they print and return must be the same. Only what differs from
//! object to object is made alike before: identities, versions, times, addresses. Explanations,
//! which skiff gives in its own words, are left out: see `EXPLAINED`.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use skiff_e2e::cluster::{Cluster, binary};

/// Shell functions that the commands may use.
const HELPERS: &str = include_str!("helpers.sh");

/// Older kubectls have other words for much.
pub const OLDEST: u32 = 32;

/// Messages that continue with an explanation: the part that both clients print, and the text that
/// ends the explanation.
const EXPLAINED: [(&str, &str); 7] = [
    ("You must provide one or more resources by argument or filename.\n", "\n["),
    ("when passing arguments in resource/name form", "\n"),
    ("without explicitly passing --all.", "\n"),
    ("is missing the kubectl.kubernetes.io/last-applied-configuration annotation", "\n"),
    ("Warning: Immediate deletion", "\n"),
    ("Warning: Non-root user", "\n"),
    ("--profile=legacy is deprecated", "\n"),
];

/// One of the two, in its own folder and namespace.
struct Client {
    program: PathBuf,
    home: PathBuf,
    namespace: &'static str,
}

impl Client {
    fn new(cluster: &Cluster, program: &Path, namespace: &'static str) -> Self {
        let home = cluster.path(namespace);
        std::fs::create_dir(&home).expect("a folder");
        std::fs::copy(cluster.path("kubeconfig"), home.join("config")).expect("a kubeconfig");
        let client = Self { program: program.to_owned(), home, namespace };
        let set = "kubectl config set-context --current --namespace";
        let made =
            client.run(cluster, &format!("kubectl create ns {namespace} && {set}={namespace}"));
        assert!(made.ends_with("[0]"), "{made}");
        // It comes with every namespace, a moment later.
        client.run(cluster, "kubectl wait --for=create configmap/kube-root-ca.crt serviceaccount/default --timeout=120s");
        client
    }

    /// What a command prints, and its exit code.
    fn run(&self, cluster: &Cluster, command: &str) -> String {
        let program = self.program.display();
        let script = format!("kubectl() {{ {program} \"$@\"; }}\nexec 2>&1\n{HELPERS}\n{command}");
        let mut shell: Command = cluster.host.command("bash");
        shell.args(["-c", &script]).env("KUBECONFIG", self.home.join("config"));
        shell.env("HOME", &self.home).env("NS", self.namespace);
        let done = shell.output().expect("bash starts");
        let code = done.status.code().unwrap_or(-1);
        format!("{}[{code}]", String::from_utf8_lossy(&done.stdout))
    }

    fn plain(&self, text: &str) -> String {
        let name = self.program.file_name().unwrap_or_default().to_string_lossy();
        let text = text.replace(self.namespace, "NAMESPACE");
        let text = text.replace(&*self.home.display().to_string(), "HOME");
        alike(&without_explanations(&text.replace(&*name, "kubectl")))
    }
}

/// Both as `program` and the link to skiff; every difference is told.
pub fn compare(cluster: &Cluster, minor: u32, program: &Path, commands: &str) -> String {
    let ours = cluster.path("kubectl");
    std::os::unix::fs::symlink(binary(), &ours).expect("a link");
    let theirs = Client::new(cluster, program, "trial-1");
    let ours = Client::new(cluster, &ours, "trial-2");
    let (mut differences, mut compared, mut since) = (String::new(), 0, OLDEST);
    for line in commands.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(version) = line.strip_prefix("@ 1.") {
            since = version.parse().expect("a version");
            continue;
        }
        // Both run in any case: later commands need what it makes.
        let expected = theirs.plain(&theirs.run(cluster, line));
        let found = ours.plain(&ours.run(cluster, line));
        if since <= minor {
            compared += 1;
            if expected != found {
                // Writing to a string cannot fail.
                let _ = writeln!(differences, "$ {line}\n{expected}\n--- skiff\n{found}\n");
            }
        }
        since = OLDEST;
    }
    assert!(compared > commands.lines().count() / 2, "only {compared} commands were compared");
    differences
}

/// The text without the explanations of `EXPLAINED`, and without the one that `describe` prints in
/// parentheses after a volume's type.
fn without_explanations(text: &str) -> String {
    let is_type = |field: &str| field.split_whitespace().rev().skip(1).eq(["Type:"]);
    let lines = text.split('\n').map(|line| match line.split_once(" (") {
        Some((field, rest)) if is_type(field) && rest.ends_with(')') => format!("{field} (...)"),
        _ => line.to_owned(),
    });
    EXPLAINED.iter().fold(lines.collect::<Vec<_>>().join("\n"), |text, (message, end)| {
        let parts = text.split(message).enumerate().map(|(n, part)| match part.find(end) {
            Some(length) if n > 0 => format!("...{}", &part[length..]),
            _ => part.to_owned(),
        });
        parts.collect::<Vec<_>>().join(message)
    })
}

/// The text with names in place of what is different each time.
fn alike(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let within = plain.ends_with(|before: char| before.is_ascii_alphanumeric());
        match volatile(rest).filter(|_| !within) {
            Some((length, name)) => {
                plain.push_str(name);
                // What follows stands in a column behind it.
                rest = rest[length..].trim_start_matches(' ');
            }
            None => {
                plain.push(first);
                rest = &rest[first.len_utf8()..];
            }
        }
    }
    plain
}

/// How long it is, and what it is.
fn volatile(text: &str) -> Option<(usize, &'static str)> {
    let length = |part: &dyn Fn(char) -> bool| text.find(|c| !part(c)).unwrap_or(text.len());
    for key in ["resourceVersion: \"", "resourceVersion\": \""] {
        if let Some(version) = text.strip_prefix(key) {
            return Some((key.len() + version.find('"')?, "<version>"));
        }
    }
    if has_shape(text, "0000-00-00T00:00:00") {
        return Some((length(&|c| c.is_ascii_digit() || "-T:.Z".contains(c)), "<time>"));
    }
    if has_shape(text, "00 Aaa 0000 00:00:00") {
        return Some(("00 Aaa 0000 00:00:00".len(), "<date>"));
    }
    if has_shape(text, "ffffffff-ffff-ffff-ffff-ffffffffffff") {
        return Some((36, "<uid>"));
    }
    if text.starts_with("10.43.") {
        return Some((length(&|c| c.is_ascii_digit() || c == '.'), "<address>"));
    }
    let word = &text[..length(&|c| c.is_ascii_alphanumeric())];
    let units = |c: char| "dhms".contains(c);
    let is_age = word.ends_with(units)
        && word
            .split_terminator(units)
            .all(|n| !n.is_empty() && n.bytes().all(|b| b.is_ascii_digit()));
    let is_node_port =
        word.len() == 5 && has_shape(word, "00000") && ("30000"..="32767").contains(&word);
    match (is_age, is_node_port) {
        (true, _) => Some((word.len(), "<age>")),
        (_, true) => Some((word.len(), "<port>")),
        _ => None,
    }
}

/// `0` is a digit, `f` a hexadecimal one, `A` and `a` are letters; all else is itself.
fn has_shape(text: &str, shape: &str) -> bool {
    let fits = |(c, shape): (char, char)| match shape {
        '0' => c.is_ascii_digit(),
        'f' => c.is_ascii_hexdigit(),
        'A' => c.is_ascii_uppercase(),
        'a' => c.is_ascii_lowercase(),
        other => c == other,
    };
    text.len() >= shape.len() && text.chars().zip(shape.chars()).all(fits)
}

#[test]
fn only_explanations_are_left_out() {
    for (text, expected) in [
        (
            "  Type:  NFS (a (b) c)\n  Path:  /a (b)\n[0]",
            "  Type:  NFS (...)\n  Path:  /a (b)\n[0]",
        ),
        ("Type:  Opaque\n[0]", "Type:  Opaque\n[0]"),
        ("a\nWarning: Immediate deletion b\nc\n[0]", "a\nWarning: Immediate deletion...\nc\n[0]"),
        ("Warning: another one\n[1]", "Warning: another one\n[1]"),
    ] {
        assert_eq!(without_explanations(text), expected);
    }
}

#[test]
fn what_differs_each_time_is_alike() {
    for (text, expected) in [
        ("a   12s   b", "a   <age>b"),
        ("5m12s", "<age>"),
        ("creationTimestamp: \"2026-01-02T03:04:05Z\"", "creationTimestamp: \"<time>\""),
        ("resourceVersion: \"17\"", "<version>\""),
        ("uid: 6b1f7f4e-2c3d-4e5f-8a9b-0c1d2e3f4a5b", "uid: <uid>"),
        ("10.43.0.17    <none>", "<address><none>"),
        ("80:31234/TCP", "80:<port>/TCP"),
        ("Mon, 01 Jan 2024 00:00:00 +0000", "Mon, <date>+0000"),
        ("64Mi, 500m of web-5d", "64Mi, <age>of web-<age>"),
        ("nodePort: 31234", "nodePort: <port>"),
        ("replicas 3 of 17", "replicas 3 of 17"),
    ] {
        assert_eq!(alike(text), expected);
    }
}
