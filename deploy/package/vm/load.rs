//! The backend and the clients of upgrade.sh. An emulated machine is too slow for the benchmark's Python.
//!
//! `load backend` serves port 8080. `load RATE COMMAND...` sends RATE requests and RATE lookups per second while the
//! command runs. No client retries. It fails if one gets an error.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const INGRESS: &str = "198.19.255.2:80";
const SERVICE: &str = "10.43.7.7:80";
const QUERY: &[u8] =
    b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
const UPGRADE: &str = "connection: upgrade\r\nupgrade: websocket\r\n";
const TIMEOUT: Duration = Duration::from_secs(10);
/// The load runs this long before and after the command.
const MARGIN: Duration = Duration::from_secs(10);
const REQUESTS_PER_CONNECTION: u32 = 20;
const RATE_PER_THREAD: u32 = 25;

static IS_DONE: AtomicBool = AtomicBool::new(false);

type Stream = BufReader<TcpStream>;

fn read_head(stream: &mut Stream) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head.to_ascii_lowercase())
}

fn respond(mut stream: TcpStream) -> io::Result<u64> {
    let mut reader = BufReader::new(stream.try_clone()?);
    while !read_head(&mut reader)?.contains("websocket") {
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")?;
    }
    stream.write_all(format!("HTTP/1.1 101 OK\r\n{UPGRADE}\r\n").as_bytes())?;
    io::copy(&mut reader, &mut stream)
}

fn connect(address: &str) -> io::Result<Stream> {
    let stream = TcpStream::connect_timeout(&address.parse().expect("an address"), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(BufReader::new(stream))
}

fn get(stream: &mut Stream, headers: &str, status: &str) -> io::Result<String> {
    stream
        .get_mut()
        .write_all(format!("GET / HTTP/1.1\r\nHost: web\r\n{headers}\r\n").as_bytes())?;
    let head = read_head(stream)?;
    if head.split(' ').nth(1) == Some(status) { Ok(head) } else { Err(io::Error::other(head)) }
}

fn requests(address: &str) -> impl FnMut() -> io::Result<()> {
    let (mut kept, mut count) = (None, 0);
    move || {
        let mut stream = kept.take().map_or_else(|| connect(address), Ok)?;
        let is_closed = get(&mut stream, "", "200")?.contains("connection: close");
        count += 1;
        kept = (!is_closed && count % REQUESTS_PER_CONNECTION != 0).then_some(stream);
        Ok(())
    }
}

fn lookups() -> impl FnMut() -> io::Result<()> {
    let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
    socket.connect("10.43.0.10:53").expect("a route");
    socket.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
    move || {
        let mut response = [0; 512];
        let length = socket.send(QUERY).and_then(|_| socket.recv(&mut response))?;
        let is_right = response[..length].ends_with(&[10, 43, 7, 7]);
        if is_right { Ok(()) } else { Err(io::Error::other("wrong response")) }
    }
}

fn echoes(address: &str) -> impl FnMut() -> io::Result<()> {
    let mut stream = connect(address).expect("a connection");
    get(&mut stream, UPGRADE, "101").expect("a WebSocket");
    move || stream.get_mut().write_all(b"x").and_then(|()| stream.read_exact(&mut [0]))
}

/// Returns each attempt's time and result. A client that has fallen behind its schedule catches up.
fn repeat(
    interval: Duration,
    mut once: impl FnMut() -> io::Result<()>,
) -> Vec<(Duration, io::Result<()>)> {
    let (mut due, mut attempts) = (Instant::now(), Vec::new());
    while !IS_DONE.load(Ordering::Relaxed) {
        let (begin, result) = (Instant::now(), once());
        attempts.push((begin.elapsed(), result));
        due += interval;
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    attempts
}

/// Prints the results, and returns true if they pass.
fn measure<C>(name: &str, rate: u32, client: fn() -> C) -> bool
where
    C: FnMut() -> io::Result<()> + 'static,
{
    let (begin, count) = (Instant::now(), rate.div_ceil(RATE_PER_THREAD));
    let interval = Duration::from_secs(1) * count / rate;
    let threads: Vec<_> =
        (0..count).map(|_| thread::spawn(move || repeat(interval, client()))).collect();
    let attempts: Vec<_> =
        threads.into_iter().flat_map(|thread| thread.join().expect("no panic")).collect();
    let errors: Vec<_> = attempts.iter().filter_map(|(_, result)| result.as_ref().err()).collect();
    let slowest = attempts.iter().map(|(time, _)| time.as_millis()).max().unwrap_or_default();
    let (sent, failed) = (attempts.len(), errors.len());
    let reached = sent as f64 / begin.elapsed().as_secs_f64();
    println!(
        "{name}: {failed} of {sent} failed, {reached:.0} per second, the slowest took {slowest} ms"
    );
    errors.iter().take(3).for_each(|error| println!("{name}: {error}"));
    if reached < 0.95 * f64::from(rate) {
        println!("{name}: warning: the machine is too slow for {rate} per second");
    }
    failed == 0
}

fn main() -> io::Result<ExitCode> {
    let args: Vec<String> = std::env::args().collect();
    if args[1] == "backend" {
        for stream in TcpListener::bind("0.0.0.0:8080")?.incoming().flatten() {
            thread::spawn(|| respond(stream));
        }
    }
    let rate = args[1].parse().map_err(io::Error::other)?;
    let loads = [
        thread::spawn(move || measure("ingress requests", rate, || requests(INGRESS))),
        thread::spawn(move || measure("lookups", rate, lookups)),
        thread::spawn(|| measure("Service requests", 20, || requests(SERVICE))),
        thread::spawn(|| measure("ingress WebSocket", 2, || echoes(INGRESS))),
        thread::spawn(|| measure("Service WebSocket", 2, || echoes(SERVICE))),
    ];
    thread::sleep(MARGIN);
    let status = Command::new(&args[2]).args(&args[3..]).status()?;
    thread::sleep(MARGIN);
    IS_DONE.store(true, Ordering::Relaxed);
    let has_failed = loads.map(|load| load.join().unwrap_or(false)).contains(&false);
    Ok(ExitCode::from(u8::from(has_failed || !status.success())))
}
