//! The server that is measured.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use skiff_apiserver::{Config, Core, serve};
use skiff_client::grpc::Server;
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};
use skiff_kit::tls::Acceptor;
use skiff_store::Store;
use tempfile::TempDir;

/// The argument with which this program is the server.
pub const ROLE: &str = "serve";

/// A server as a process of its own.
pub struct Served {
    pid: u32,
    /// How an administrator reaches it.
    pub endpoint: Server,
    /// Of a server that was started here: it ends with this.
    own: Option<(Child, TempDir)>,
}

impl Served {
    pub fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let ca = Ca::load_or_create(dir.path(), "ca")?;
        let mut process = Command::new(std::env::current_exe()?)
            .arg(ROLE)
            .arg(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("starting the server")?;
        let mut url = String::new();
        let output = process.stdout.take().context("the server's output")?;
        BufReader::new(output).read_line(&mut url)?;
        let request = Request {
            common_name: "admin".into(),
            organization: Some("system:masters".into()),
            ..Request::default()
        };
        let admin = ca.issue(&request, LEAF_LIFETIME)?;
        let endpoint = Server {
            url: url.trim_end().to_owned(),
            ca_pem: ca.cert_pem.clone(),
            cert_pem: admin.cert_pem,
            key_pem: admin.key_pem,
            tls_name: String::new(),
        };
        Ok(Self { pid: process.id(), endpoint, own: Some((process, dir)) })
    }

    /// One that runs already, with the certificates that `skiff server` keeps in the folder `tls`.
    pub fn running(url: &str, tls: &Path, pid: u32) -> Result<Self> {
        let read = |name: &str| {
            let file = tls.join(name);
            std::fs::read_to_string(&file).with_context(|| format!("reading {}", file.display()))
        };
        let endpoint = Server {
            url: url.to_owned(),
            ca_pem: read("cluster-ca.crt")?,
            cert_pem: read("admin.crt")?,
            key_pem: read("admin.key")?,
            tls_name: String::new(),
        };
        Ok(Self { pid, endpoint, own: None })
    }

    /// The processor time of its threads so far, by the kernel's scheduler.
    pub fn cpu(&self) -> Result<Duration> {
        let mut used = Duration::ZERO;
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid));
        for thread in threads.context("reading the server's threads")? {
            // A thread may end between the listing and here.
            let stat = std::fs::read_to_string(thread?.path().join("schedstat"));
            let ran = stat.unwrap_or_default().split(' ').next().and_then(|ran| ran.parse().ok());
            used += Duration::from_nanos(ran.unwrap_or_default());
        }
        Ok(used)
    }

    /// A line of `/proc/PID/status`, such as `VmRSS`, in MiB.
    pub fn memory(&self, line: &str) -> Result<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        let value = status.lines().find_map(|text| text.strip_prefix(line)?.strip_prefix(':'));
        let kib = value.and_then(|text| text.split_whitespace().next()?.parse::<f64>().ok());
        Ok(kib.with_context(|| format!("{line} of the server"))? / 1024.0)
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let Some((process, _)) = &mut self.own else { return };
        // The end of its input is the end of its work.
        drop(process.stdin.take());
        let _ = process.wait();
    }
}

#[global_allocator]
static ALLOCATOR: skiff_kit::memory::Allocator = skiff_kit::memory::Allocator;

/// The server's side: says where it listens, and serves until its input ends.
pub fn run(dir: &str) -> Result<()> {
    let runtime = skiff_kit::memory::server_runtime()?;
    let (store, core) = runtime.block_on(start(Path::new(dir)))?;
    std::io::stdin().read_to_end(&mut Vec::new())?;
    core.config().shutdown.cancel();
    runtime.block_on(store.shutdown());
    Ok(())
}

async fn start(dir: &Path) -> Result<(Arc<Store>, Arc<Core>)> {
    let store = Store::open(skiff_store::Config::new("bench", dir.join("store"))).await?;
    let core = Core::new(store.clone(), Config::default()).await?;
    let ca = Ca::load_or_create(dir, "ca")?;
    let request = Request {
        common_name: "skiff".into(),
        ips: vec!["127.0.0.1".parse()?],
        ..Request::default()
    };
    let certificate = ca.issue(&request, LEAF_LIFETIME)?;
    let tls = Acceptor::new(&certificate, &ca.cert_pem)?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    println!("https://{}", listener.local_addr()?);
    tokio::spawn(serve(core.clone(), listener, tls, core.config().shutdown.clone()));
    Ok((store, core))
}
