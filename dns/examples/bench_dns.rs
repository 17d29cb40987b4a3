//! Names of the cluster a second, beside unbound and dnsmasq where they are installed, on the same
//! cores as the load: `cargo run --release -p skiff-dns --example bench_dns -- [SECONDS]`.
//!
//! Two threads of another process ask each server for the addresses of the same 5,000 Services by UDP on loopback, many
//! questions at a time: dnsperf takes more of the processor for a question than the servers do, and would measure itself.
//! First as fast as answers come, then at half that pace for the latency. Processor time is the server's alone.

use std::env;
use std::fmt::Write as _;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;
use skiff_dns::server::Serving;
use skiff_dns::{Config, Sockets, resolver};
use skiff_proto::ObjectKey;

const SERVICES: u32 = 5000;
const ENDPOINTS: u32 = 5;
const THREADS: usize = 2;

fn main() {
    let words: Vec<String> = env::args().skip(1).collect();
    let number = |at: usize| words.get(at).and_then(|text| text.parse::<f64>().ok());
    if let (Some("ask"), Some(port), Some(seconds), Some(pace)) =
        (words.first().map(String::as_str), number(1), number(2), number(3))
    {
        return ask(port as u16, Duration::from_secs_f64(seconds), pace);
    }
    let seconds = number(0).unwrap_or(5.0);
    // The load must not reach another program.
    if let Err(error) = UdpSocket::bind(("127.0.0.1", PEER_PORT)) {
        panic!("the benchmark needs port {PEER_PORT}: {error}");
    }
    let dir = env::temp_dir().join(format!("skiff-bench-dns-{}", std::process::id()));
    fs::create_dir_all(&dir).expect("a folder");
    let names: Vec<String> = (0..SERVICES).map(name).collect();

    let before = resident_kib();
    let port = ours();
    println!(
        "skiff: {} KiB more for {SERVICES} services of {ENDPOINTS} endpoints",
        resident_kib() - before
    );
    measure("skiff", std::process::id(), port, seconds);
    for (name, start) in
        [("unbound", unbound as fn(&Path, &[String]) -> Option<Child>), ("dnsmasq", dnsmasq)]
    {
        match start(&dir, &names) {
            Some(mut server) => {
                wait_for(PEER_PORT);
                measure(name, server.id(), PEER_PORT, seconds);
                server.kill().and_then(|()| server.wait()).expect("ends");
            }
            None => println!("{name}: not installed"),
        }
    }
    fs::remove_dir_all(&dir).expect("removes");
}

/// The server's own threads, on a zone that needs no API server.
fn ours() -> u16 {
    let mut config = Config::new(SocketAddr::from(([127, 0, 0, 1], 0)), "bench");
    config.threads = THREADS;
    let resolver = Arc::new(resolver(&config).expect("a resolver"));
    let mut directory = resolver.change();
    directory.synced = true;
    directory.zone.set_namespace("demo", true);
    for n in 0..SERVICES {
        let (key, [_, _, high, low]) =
            (ObjectKey::new("demo", format!("web-{n}")), n.to_be_bytes());
        let ip = format!("10.43.{high}.{low}");
        let service = json!({"spec": {"clusterIP": ip, "clusterIPs": [ip],
            "ports": [{"name": "http", "port": 80, "protocol": "TCP"}]}});
        let service = serde_json::from_value(service).expect("a service");
        directory.zone.set_service(&key, Some(&service));
        let endpoints: Vec<_> = (0..ENDPOINTS)
            .map(|e| json!({"addresses": [format!("10.{}.{high}.{low}", 100 + e)]}))
            .collect();
        let slice = json!({"metadata": {"labels": {"kubernetes.io/service-name": key.name}},
            "endpoints": endpoints, "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}]});
        let slice = serde_json::from_value(slice).expect("a slice");
        let key = ObjectKey::new("demo", format!("web-{n}-abcde"));
        directory.zone.set_slice(&key, Some(&slice));
    }
    drop(directory);
    let sockets = Sockets::bind(&config).expect("sockets");
    let port = sockets.addresses()[0].port();
    // No query here needs a task, so the runtime never runs.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let _entered = Box::leak(Box::new(runtime.expect("a runtime"))).enter();
    std::mem::forget(Serving::start(resolver, sockets).expect("threads"));
    port
}

const PEER_PORT: u16 = 5399;

fn unbound(dir: &Path, names: &[String]) -> Option<Child> {
    let mut conf = format!(
        "server:\n interface: 127.0.0.1\n port: {PEER_PORT}\n num-threads: {THREADS}\n so-reuseport: yes\n \
         do-daemonize: no\n username: \"\"\n chroot: \"\"\n pidfile: \"\"\n use-syslog: no\n \
         access-control: 127.0.0.0/8 allow\n local-zone: \"cluster.local.\" static\n"
    );
    for name in names {
        let _ = writeln!(conf, " local-data: \"{name}. 5 IN A 10.43.0.1\"");
    }
    let file = dir.join("unbound.conf");
    fs::write(&file, conf).expect("writes");
    quiet(Command::new("unbound").arg("-c").arg(file))
}

fn dnsmasq(dir: &Path, names: &[String]) -> Option<Child> {
    let file = dir.join("hosts");
    let hosts = names.iter().fold(String::new(), |all, name| all + "10.43.0.1 " + name + "\n");
    fs::write(&file, hosts).expect("writes");
    quiet(
        Command::new("dnsmasq")
            .args(["--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"])
            .args(["--pid-file=", "--user=root", "--listen-address=127.0.0.1", "--bind-interfaces"])
            .args([format!("--port={PEER_PORT}"), format!("--addn-hosts={}", file.display())]),
    )
}

fn quiet(command: &mut Command) -> Option<Child> {
    command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()
}

fn measure(name: &str, pid: u32, port: u16, seconds: f64) {
    let cpu = processor_seconds(pid);
    let [answers, lost, ..] = load(port, seconds, f64::INFINITY);
    let cpu = processor_seconds(pid) - cpu;
    println!(
        "{name}: {:.0} answers/s, {lost} lost, {:.3} s of CPU time per 100,000",
        answers / seconds,
        cpu / answers * 1e5,
    );
    let [.., median, slow] = load(port, seconds, answers / seconds / 2.0);
    println!("{name}: latency at half that rate: p50 {median:.3} ms, p99 {slow:.3} ms");
}

/// What `ask` says in a process of its own: answers, those lost, and the times of single questions in milliseconds.
fn load(port: u16, seconds: f64, pace: f64) -> [f64; 4] {
    let this = env::current_exe().expect("its path");
    let words = ["ask".to_owned(), port.to_string(), seconds.to_string(), pace.to_string()];
    let said = Command::new(this).args(words).output().expect("runs").stdout;
    let said = String::from_utf8_lossy(&said);
    let numbers: Vec<f64> = said.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    numbers.try_into().expect("four numbers")
}

/// Of each thread: the kernel shares clients among a server's threads by their ports.
const CLIENTS: usize = 8;
/// Asked by each client before it waits for the answers.
const AT_ONCE: usize = 16;

/// `pace`: questions a second.
fn ask(port: u16, lasts: Duration, pace: f64) {
    let until = Instant::now() + lasts;
    let (asked, answered, mut times) = thread::scope(|scope| {
        let threads = [(); 2].map(|()| scope.spawn(|| flood(port, until, pace / 2.0)));
        let times = if pace.is_finite() { single(port, until) } else { vec![0.0] };
        let counts = threads.map(|thread| thread.join().expect("ends"));
        (counts[0].0 + counts[1].0, counts[0].1 + counts[1].1, times)
    });
    times.sort_by(f64::total_cmp);
    let [median, slow] = [2, 100].map(|part| times[times.len() - 1 - times.len() / part]);
    println!("{answered} {} {median} {slow}", asked - answered);
}

/// How many questions were asked, and how many answered.
fn flood(port: u16, until: Instant, pace: f64) -> (usize, usize) {
    let (begin, clients) = (Instant::now(), [(); CLIENTS].map(|()| client(port)));
    let questions: Vec<Vec<u8>> = (0..SERVICES).map(question).collect();
    let (mut asked, mut answered) = (0, 0);
    while Instant::now() < until {
        for client in &clients {
            for _ in 0..AT_ONCE {
                client.send(&questions[asked % questions.len()]).expect("sends");
                asked += 1;
            }
        }
        for client in &clients {
            answered += (0..AT_ONCE).take_while(|_| is_answered(client)).count();
        }
        let due = begin + Duration::from_secs_f64(asked as f64 / pace);
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    (asked, answered)
}

/// How long single questions take meanwhile.
fn single(port: u16, until: Instant) -> Vec<f64> {
    let (client, mut times) = (client(port), Vec::new());
    while Instant::now() < until {
        let begin = Instant::now();
        client.send(&question(times.len() as u32 % SERVICES)).expect("sends");
        // One that is lost counts with the time that was waited for it.
        is_answered(&client);
        times.push(begin.elapsed().as_secs_f64() * 1e3);
        thread::sleep(Duration::from_micros(200));
    }
    times
}

/// It reads its names first.
fn wait_for(port: u16) {
    let client = client(port);
    let is_there = |_: &u32| client.send(&question(0)).is_ok() && is_answered(&client);
    let pause = |_: &u32| thread::sleep(Duration::from_millis(10));
    (0..1000).inspect(pause).find(is_there).expect("answers within seconds");
}

fn client(port: u16) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    socket.connect(("127.0.0.1", port)).expect("connects");
    socket.set_read_timeout(Some(Duration::from_secs(1))).expect("is set");
    socket
}

/// By one address at least.
fn is_answered(client: &UdpSocket) -> bool {
    let mut answer = [0; 512];
    client.recv(&mut answer).is_ok_and(|_| answer[3] & 0xf == 0 && answer[7] > 0)
}

fn name(service: u32) -> String {
    format!("web-{service}.demo.svc.cluster.local")
}

/// For the name's IPv4 addresses.
fn question(service: u32) -> Vec<u8> {
    let mut message = vec![0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name(service).split('.') {
        message.push(label.len() as u8);
        message.extend(label.as_bytes());
    }
    message.extend([0, 0, 1, 0, 1]);
    message
}

/// Its own and the kernel's for it.
fn processor_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("reads");
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    let ticks: f64 = fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum();
    ticks / 100.0
}

fn resident_kib() -> u64 {
    let statm = fs::read_to_string("/proc/self/statm").expect("reads");
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0) * 4
}
