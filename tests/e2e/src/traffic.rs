//! A backend, and clients of a node's ingress and DNS server. All are threads in the node's network namespace.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use skiff_test_support::netns;

use crate::{TIMEOUT, eventually};

const PAUSE: Duration = Duration::from_millis(5);
const DNS_SERVER: &str = "10.43.0.10:53";
const SERVICE_IP: [u8; 4] = [10, 43, 7, 7];

/// A node, as its clients see it.
#[derive(Clone)]
pub struct Target {
    pub netns: String,
    pub address: String,
}

impl Target {
    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce(Self) -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let this = self.clone();
        thread::spawn(move || {
            netns::enter(&this.netns);
            work(this)
        })
    }

    pub fn run<T: Send + 'static>(&self, work: impl FnOnce(Self) -> T + Send + 'static) -> T {
        self.spawn(work).join().expect("no panic")
    }

    /// Starts a backend, and returns the manifest that routes `web.test` to it. It runs until the test ends.
    pub fn start_backend(&self) -> String {
        let listener = self.run(|target| TcpListener::bind((&*target.address, 0))).expect("binds");
        let (address, port) = (&self.address, listener.local_addr().expect("bound").port());
        thread::spawn(move || {
            listener
                .incoming()
                .flatten()
                .for_each(|stream| drop(thread::spawn(|| respond(stream))));
        });
        format!(
            "{{apiVersion: v1, kind: Service, metadata: {{name: edge}}, spec: {{clusterIP: 10.43.7.7, ports: [{{port: 80}}]}}}}
---
{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {{name: edge, labels: {{kubernetes.io/service-name: edge}}}},
  addressType: IPv4, ports: [{{name: '', port: {port}}}], endpoints: [{{addresses: [{address}]}}]}}
---
{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: edge}}, spec: {{rules: [{{host: web.test,
  http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: edge, port: {{number: 80}}}}}}}}]}}}}]}}}}
"
        )
    }

    /// Call it in the namespace.
    pub fn connect(&self, timeout: Duration) -> io::Result<Connection> {
        let address = SocketAddr::new(self.address.parse().expect("an address"), 80);
        let stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Connection(BufReader::new(stream)))
    }

    /// One request on a new connection, and one lookup.
    pub fn check(&self) -> Result<(), String> {
        let both = |target: Self| target.connect(TIMEOUT)?.get().and_then(|_| look_up(TIMEOUT));
        self.run(both).map_err(|error| error.to_string())
    }

    pub fn websocket(&self) -> Connection {
        let mut connection = self.run(|target| target.connect(TIMEOUT)).expect("connects");
        let head = connection.exchange("Connection: Upgrade\r\nUpgrade: websocket\r\n");
        assert!(head.as_ref().is_ok_and(|head| head.starts_with("http/1.1 101")), "{head:?}");
        connection
    }
}

fn read_head(stream: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head.to_lowercase())
}

fn respond(mut stream: TcpStream) -> io::Result<u64> {
    let mut reader = BufReader::new(stream.try_clone()?);
    while !read_head(&mut reader)?.contains("upgrade: websocket") {
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")?;
    }
    stream.write_all(b"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")?;
    io::copy(&mut reader, &mut stream)
}

pub struct Connection(BufReader<TcpStream>);

impl Connection {
    fn exchange(&mut self, headers: &str) -> io::Result<String> {
        let request = format!("GET / HTTP/1.1\r\nHost: web.test\r\n{headers}\r\n");
        self.0.get_mut().write_all(request.as_bytes())?;
        read_head(&mut self.0)
    }

    /// Returns whether the connection stays open.
    pub fn get(&mut self) -> io::Result<bool> {
        match self.exchange("")? {
            head if head.starts_with("http/1.1 200") => Ok(!head.contains("connection: close")),
            head => Err(io::Error::other(head)),
        }
    }

    /// For a WebSocket.
    pub fn echo(&mut self) -> io::Result<()> {
        self.0.get_mut().write_all(b"x")?;
        self.0.read_exact(&mut [0])
    }
}

/// Sends one query for the backend's Service. Call it in the namespace.
pub fn look_up(timeout: Duration) -> io::Result<()> {
    let (socket, mut response) = (UdpSocket::bind("0.0.0.0:0")?, [0; 512]);
    socket.connect(DNS_SERVER)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.send(b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x04edge\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01")?;
    let length = socket.recv(&mut response)?;
    match &response[..length] {
        response if response.ends_with(&SERVICE_IP) => Ok(()),
        response => Err(io::Error::other(format!("wrong response {response:?}"))),
    }
}

/// Its name, its number of responses and its thread.
type Client = (&'static str, Arc<AtomicUsize>, JoinHandle<io::Result<()>>);

/// Three clients that never retry: new connections, one connection with keep-alive, and lookups.
pub struct Traffic {
    stop: Arc<AtomicBool>,
    clients: Vec<Client>,
}

impl Traffic {
    pub fn start(target: &Target) -> Self {
        eventually("the route and the name", TIMEOUT, || target.check());
        let mut traffic = Self { stop: Arc::default(), clients: Vec::new() };
        traffic.add("new connections", target, |target| target.connect(TIMEOUT)?.get().map(drop));
        let mut kept = None;
        traffic.add("keep-alive", target, move |target| {
            let mut connection = kept.take().map_or_else(|| target.connect(TIMEOUT), Ok)?;
            kept = connection.get()?.then_some(connection);
            Ok(())
        });
        traffic.add("lookups", target, |_| look_up(TIMEOUT));
        traffic
    }

    fn add(
        &mut self,
        name: &'static str,
        target: &Target,
        mut once: impl FnMut(&Target) -> io::Result<()> + Send + 'static,
    ) {
        let (stop, count) = (self.stop.clone(), Arc::<AtomicUsize>::default());
        let done = count.clone();
        let client = target.spawn(move |target| {
            while !stop.load(Ordering::Relaxed) {
                once(&target)?;
                done.fetch_add(1, Ordering::Relaxed);
                thread::sleep(PAUSE);
            }
            Ok(())
        });
        self.clients.push((name, count, client));
    }

    /// Waits for more responses to each client. Panics if one has ever failed.
    #[track_caller]
    pub fn assert_served(&mut self) {
        for (name, count, client) in std::mem::take(&mut self.clients) {
            let wanted = count.load(Ordering::Relaxed) + 20;
            while count.load(Ordering::Relaxed) < wanted && !client.is_finished() {
                thread::sleep(PAUSE);
            }
            if client.is_finished() {
                panic!("{name}: {:?}", client.join());
            }
            self.clients.push((name, count, client));
        }
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}
