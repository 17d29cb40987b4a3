//! Streams to pods: exec, attach, cp and port-forward, by clients that take the same flags and say the
//! same words.

use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::pty::{Winsize, openpty};
use skiff_e2e::cluster::{Cluster, binary, root};
use skiff_e2e::{eventually, images, kubectl};
use skiff_test_support::netns;

const SOON: Duration = Duration::from_secs(120);
const BODY_BYTES: usize = 8 << 20;

struct Client<'a> {
    cluster: &'a Cluster,
    path: &'a Path,
}

impl Client<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.host.command(self.path.to_str().expect("UTF-8"));
        command.env("KUBECONFIG", self.cluster.path("kubeconfig"));
        // Where it keeps what it knows of servers.
        command.env("HOME", self.cluster.path("home"));
        command.args(line.split(' '));
        command
    }

    fn run(&self, line: &str, input: &[u8]) -> Output {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the client starts");
        let mut stdin = child.stdin.take().expect("piped");
        // What it does not read is not wanted.
        let _ = stdin.write_all(input);
        drop(stdin);
        child.wait_with_output().expect("the client ends")
    }

    fn says(&self, line: &str) -> String {
        let done = self.run(line, b"");
        let (out, err) = (text(&done.stdout), text(&done.stderr));
        assert!(done.status.success(), "{} {line}: {out}{err}", self.path.display());
        out
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn with_skiff() {
    check_streams(&Client { cluster: &start(), path: &binary() });
}

/// Debian's kubectl 1.20 uses SPDY. A current one uses WebSocket.
#[test]
fn with_the_installed_kubectl() {
    check_kubectl(&kubectl::on_path().1);
}

#[test]
#[ignore = "needs a current kubectl: run ./dev test --all"]
fn with_a_current_kubectl() {
    check_kubectl(&kubectl::newest().1);
}

#[test]
fn stalled_streams_do_not_block_other_pods() {
    let client = Client { cluster: &start(), path: &binary() };
    // Each command writes what its client does not read, and ignores endless input.
    let stall = || {
        let mut command = client.command("exec -i web -- cat /dev/zero");
        command.stdin(File::open("/dev/zero").expect("opens")).stdout(Stdio::piped());
        command.spawn().expect("the client starts")
    };
    let stalled = [(); 4].map(|()| stall());
    let script = "for p in $(pidof cat); do grep wchar /proc/$p/io; done".replace(' ', "\t");
    let mut before = String::new();
    eventually("the commands to block", SOON, || {
        assert_eq!(client.says("exec shell -- echo free"), "free\n");
        let written = client.says(&format!("exec web -- sh -c {script}"));
        let is_blocked = written.lines().count() == 4 && written == before;
        before.clone_from(&written);
        if is_blocked { Ok(()) } else { Err(written) }
    });
    for mut client in stalled {
        client.kill().and_then(|()| client.wait()).expect("the client ends");
    }
}

fn start() -> Cluster {
    let cluster = Cluster::with_images("streams");
    cluster.apply(&pod("web", "ports: [{name: http, containerPort: 8080}]"));
    cluster.apply(&pod("shell", "command: [sh], stdin: true, tty: true"));
    for name in ["web", "shell"] {
        cluster.wait_field(&["pod", name], "{.status.phase}", "Running", SOON);
    }
    cluster
}

fn check_kubectl(path: &Path) {
    let client = Client { cluster: &start(), path };
    check_streams(&client);
    pages_come_through_the_server(&client);
    pages_of_the_node(client.cluster);
    a_watch_over_a_web_socket(client.cluster);
}

fn check_streams(client: &Client) {
    exec_passes_streams_and_the_exit_code(client);
    exec_on_a_terminal(client);
    a_command_outlives_its_client(client);
    attach_to_a_shell(client);
    attach_without_a_terminal(client);
    copies_are_the_same(client);
    ports_are_forwarded(client);
}

fn pod(name: &str, more: &str) -> String {
    let image = images::WEB_1;
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  restartPolicy: Never\n  terminationGracePeriodSeconds: 0\n  containers:\n  - {{name: {name}, image: '{image}', {more}}}\n"
    )
}

fn exec_passes_streams_and_the_exit_code(client: &Client<'_>) {
    let done = client.run("exec -i web -- /bin/sh -c cat;id>&2;exit\t3", b"hello\n");
    let told = text(&done.stderr);
    assert_eq!(text(&done.stdout), "hello\n", "{told}");
    assert!(told.contains("uid=0(root)"), "{told}");
    assert!(told.contains("command terminated with exit code 3"), "{told}");
    assert_eq!(done.status.code(), Some(3));
    assert_eq!(client.says("exec web -- echo done"), "done\n");
    // More than any queue on the way holds.
    let done = client.run("exec -i web -- sha256sum", &vec![b'x'; BODY_BYTES]);
    let same = format!("head -c {BODY_BYTES} /dev/zero | tr '\\0' x | sha256sum");
    let own = Command::new("sh").args(["-c", &same]).output().expect("sha256sum starts");
    assert_eq!(text(&done.stdout), text(&own.stdout), "{}", text(&done.stderr));
    let missing = client.run("exec nope -- true", b"");
    assert!(text(&missing.stderr).contains("pods \"nope\" not found"), "{}", text(&missing.stderr));
}

/// A program on a terminal of its own.
struct Terminal {
    child: Child,
    screen: File,
    seen: String,
}

impl Terminal {
    fn open(mut command: Command) -> Self {
        let size = Winsize { ws_row: 33, ws_col: 101, ws_xpixel: 0, ws_ypixel: 0 };
        let pty = openpty(Some(&size), None).expect("a terminal");
        let side = |fd: &OwnedFd| Stdio::from(fd.try_clone().expect("a descriptor"));
        command.stdin(side(&pty.slave)).stdout(side(&pty.slave)).stderr(side(&pty.slave));
        let child = command.spawn().expect("the client starts");
        Self { child, screen: File::from(pty.master), seen: String::new() }
    }

    fn types(&mut self, text: &str) {
        self.screen.write_all(text.as_bytes()).expect("typed");
    }

    /// Reads until this is on the screen.
    fn shows(&mut self, wanted: &str) {
        let mut piece = [0; 4096];
        while !self.seen.contains(wanted) {
            let mut screen = [PollFd::new(self.screen.as_fd(), PollFlags::POLLIN)];
            let ready = poll(&mut screen, PollTimeout::try_from(SOON).expect("a timeout"));
            assert!(ready != Ok(0), "the terminal does not show {wanted:?}: {:?}", self.seen);
            match self.screen.read(&mut piece) {
                Ok(count) if count > 0 => self.seen += &text(&piece[..count]),
                Err(why) if why.kind() == ErrorKind::Interrupted => {}
                _ => panic!("the terminal ended without {wanted:?}: {:?}", self.seen),
            }
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn exec_on_a_terminal(client: &Client<'_>) {
    let mut terminal = Terminal::open(client.command("exec -it web -- sh"));
    // The size and the input travel on separate streams, so either may arrive first.
    terminal.types("until stty size | grep ^33; do sleep 0.1; done; echo sum=$((40+2))\n");
    terminal.shows("33 101");
    terminal.shows("sum=42");
    terminal.types("exit 4\n");
    let status = terminal.child.wait().expect("the client ends");
    assert_eq!(status.code(), Some(4), "{}", terminal.seen);
}

/// Without a terminal, the command also sees the end of its input. It writes more than pipes hold.
fn a_command_outlives_its_client(client: &Client<'_>) {
    for (flags, wait) in [("-i", "cat"), ("-it", "until rm /tmp/go-it; do sleep 0.1; done")] {
        let mut command = client.command(&format!("exec {flags} web -- sh -c"));
        command.arg(format!("echo began; {wait}; seq 40000 && touch /tmp/done{flags}"));
        Terminal::open(command).shows("began");
        client.says(&format!("exec web -- touch /tmp/go{flags}"));
    }
    let script = "until ls /tmp/done-i /tmp/done-it; do sleep 0.1; done".replace(' ', "\t");
    client.says(&format!("exec web -- timeout 60 sh -c {script}"));
}

/// The shell goes on when its client leaves, and another one comes.
fn attach_to_a_shell(client: &Client<'_>) {
    // Without `stdinOnce`, the end of the input detaches.
    client.says("attach -i shell");
    for number in [7, 8] {
        let mut terminal = Terminal::open(client.command("attach -it shell"));
        terminal.shows("try pressing enter");
        terminal.types(&format!("echo sum=$((1000*{number}))\n"));
        terminal.shows(&format!("sum={number}000"));
    }
}

/// What is piped in comes out whole, and the end of the input ends the program.
fn attach_without_a_terminal(client: &Client<'_>) {
    let (cluster, name) = (client.cluster, "echo");
    cluster.apply(&pod(name, "command: [cat], stdin: true, stdinOnce: true"));
    cluster.wait_field(&["pod", name], "{.status.phase}", "Running", SOON);
    let sent: String = (0..50_000).map(|number| format!("{number}\n")).collect();
    let done = client.run("attach -i echo", sent.as_bytes());
    let out = text(&done.stdout);
    assert!(out == sent, "{} bytes of {}: {}", out.len(), sent.len(), text(&done.stderr));
    cluster.wait_field(&["pod", name], "{.status.phase}", "Succeeded", SOON);
    assert!(cluster.skiff(&["logs", name]) == sent);
    cluster.skiff(&["delete", "pod", name]);
}

fn copies_are_the_same(client: &Client<'_>) {
    let dir = client.cluster.path("copy");
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(dir.join("from/deep")).expect("folders");
    let content: Vec<u8> = (0..1_000_000u32).map(|n| (n.wrapping_mul(n) >> 7) as u8).collect();
    std::fs::write(dir.join("from/deep/file"), &content).expect("a file");
    let dir = dir.display();
    client.says(&format!("cp {dir}/from web:/tmp/copied"));
    client.says(&format!("cp web:/tmp/copied {dir}/to"));
    client.says("exec web -- rm -r /tmp/copied");
    let copied = std::fs::read(format!("{dir}/to/deep/file")).expect("a copy");
    assert!(copied == content, "{} bytes of {}", copied.len(), content.len());
}

fn ports_are_forwarded(client: &Client<'_>) {
    client.says(&format!("exec web -- dd if=/dev/zero of=/tmp/www/big bs={BODY_BYTES} count=1"));
    let mut command = client.command("port-forward pod/web :8080");
    let mut forwarding = command.stdout(Stdio::piped()).spawn().expect("the client starts");
    let mut said = BufReader::new(forwarding.stdout.take().expect("piped"));
    let mut line = String::new();
    said.read_line(&mut line).expect("an address");
    let address = line.strip_prefix("Forwarding from ").and_then(|rest| rest.split(' ').next());
    let address = address.unwrap_or_else(|| panic!("{line:?}")).to_owned();
    // A client waits for its own words to be read.
    let reading = std::thread::spawn(move || said.read_to_string(&mut String::new()));
    let namespace = &client.cluster.host.name;
    std::thread::scope(|scope| {
        for _ in 0..5 {
            scope.spawn(|| {
                netns::enter(namespace);
                for (path, expected) in [("/big", BODY_BYTES), ("/cgi-bin/index.cgi", 1)] {
                    let length = fetch(&address, path);
                    assert!(length >= expected, "{path}: {length} bytes of {expected}");
                }
            });
        }
    });
    forwarding.kill().expect("killed");
    forwarding.wait().expect("ended");
    let _ = reading.join();
}

/// The page that was made for the forwarded port, by the port that the container names.
fn pages_come_through_the_server(client: &Client<'_>) {
    let place = "get --raw /api/v1/namespaces/default/pods";
    assert_eq!(client.says(&format!("{place}/web/proxy/big")).len(), BODY_BYTES);
    assert!(!client.says(&format!("{place}/web:8080/proxy/cgi-bin/index.cgi")).is_empty());
    // What listens on the pod's localhost alone is for who may forward ports. An earlier client may
    // have started this server already.
    let _ = client.command("exec web -- httpd -p 127.0.0.1:9000 -h /tmp/www").output();
    client.says("exec web -- wget -qO /dev/null http://127.0.0.1:9000/big");
    let refused = client.command(&format!("{place}/web:9000/proxy/big")).output().expect("runs");
    assert!(!refused.status.success());
}

fn pages_of_the_node(cluster: &Cluster) {
    let field =
        |path: &str| cluster.skiff(&["get", "pod", "web", "-o", &format!("jsonpath={path}")]);
    let place = format!("/api/v1/nodes/{}/proxy", field("{.spec.nodeName}"));
    let page = |page: &str| cluster.skiff(&["get", "--raw", &format!("{place}{page}")]);
    let json = |name: &str| serde_json::from_str::<serde_json::Value>(&page(name)).expect("JSON");
    assert_eq!(page("/healthz"), "ok");
    let node = field("{.spec.nodeName}");
    let port = "jsonpath={.status.daemonEndpoints.kubeletEndpoint.Port}";
    let port = cluster.skiff(&["get", "node", &node, "-o", port]);
    let healthz = |name: String| format!("/api/v1/nodes/{name}/proxy/healthz");
    for name in [format!("{node}:{port}"), format!("https:{node}:{port}")] {
        assert_eq!(cluster.skiff(&["get", "--raw", &healthz(name)]), "ok");
    }
    let rejected = cluster.fails(&["get", "--raw", &healthz(format!("{node}:1"))]);
    assert!(rejected.contains(&format!("only the kubelet's port {port}")), "{rejected}");
    assert_eq!(page("/healthz?verbose"), "[+]ping ok\nhealthz check passed\n");
    assert_eq!(json("/pods")["items"][1]["metadata"]["name"], "web");
    assert_eq!(json("/stats/summary")["pods"].as_array().map(Vec::len), Some(2));
    assert!(page("/metrics/resource").contains("node_memory_working_set_bytes"));
    assert!(page("/metrics/services").contains("# TYPE skiff_"));
    let pod = field("default_web_{.metadata.uid}/");
    assert!(page("/logs/pods/").contains(&pod));
    let log = page(&format!("/logs/pods/{pod}{}/0.log", field("{.spec.containers[0].name}")));
    assert!(log.contains(" stdout F serving version 1"), "{log}");
    let outside = format!("{place}/logs/pods/%2e%2e/kubeconfig");
    assert!(cluster.fails(&["get", "--raw", &outside]).contains("404 page not found"));
}

/// By a library of others, which holds the server to RFC 6455.
fn a_watch_over_a_web_socket(cluster: &Cluster) {
    let viewer = "create rolebinding viewer --clusterrole=view --serviceaccount=default:default";
    cluster.skiff(&viewer.split(' ').collect::<Vec<_>>());
    let token = cluster.skiff(&["create", "token", "default"]);
    // Debian's, which has python3-websockets.
    let mut python = cluster.host.command("/usr/bin/python3");
    python
        .arg(root().join("tests/e2e/tests/python/watch.py"))
        .arg(cluster.path("data").join("tls"));
    let done = python.arg(token.trim()).output().expect("Python starts");
    assert!(done.status.success(), "{}", text(&done.stderr));
}

/// The length of a page's body.
fn fetch(address: &str, path: &str) -> usize {
    eventually(&format!("GET {path}"), SOON, || {
        let mut connection = TcpStream::connect(address).map_err(|e| e.to_string())?;
        let request = format!("GET {path} HTTP/1.0\r\nHost: web\r\n\r\n");
        connection.write_all(request.as_bytes()).map_err(|e| e.to_string())?;
        let mut answer = Vec::new();
        connection.read_to_end(&mut answer).map_err(|e| e.to_string())?;
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n");
        let end = end.ok_or_else(|| format!("no answer: {:?}", text(&answer)))?;
        answer.starts_with(b"HTTP/1.").then_some(answer.len() - end - 4).ok_or("no HTTP".into())
    })
}
