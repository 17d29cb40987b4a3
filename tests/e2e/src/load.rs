//! Clients of a whole cluster, while something happens to it: some ask a Service on every machine, one writes to the API
//! through whichever server answers. They count what failed, what was lost, and how long nothing was answered.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use skiff_client::dial::Dialer;
use skiff_client::{Api, GrpcApi, Kubeconfig, ListOptions, Target, WriteOptions, grpc};
use skiff_proto::resource::CONFIG_MAPS;

/// Between two calls of a client: a load, but a bounded one.
const PAUSE: Duration = Duration::from_millis(20);
/// Of who asks for a page.
const PATIENCE: Duration = Duration::from_secs(2);
/// A server that leaves a writer waiting for so long, and for many times the usual, is left for the next one.
const WRITE_PATIENCE: Duration = Duration::from_millis(500);
const MANY_TIMES: u32 = 10;

/// Where pages are asked for.
#[derive(Clone)]
pub struct Page {
    pub machine: String,
    pub place: SocketAddr,
    /// As the request has it.
    pub host: String,
}

impl Page {
    /// Asks once; any answer but 200 is an error.
    pub fn ask(&self) -> std::io::Result<()> {
        let mut stream = TcpStream::connect_timeout(&self.place, PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        write!(stream, "GET / HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", self.host)?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        match answer.split(' ').nth(1) == Some("200") {
            true => Ok(()),
            false => Err(std::io::Error::other(answer)),
        }
    }
}

#[derive(Debug, Default, Clone)]
pub struct Asked {
    pub requests: usize,
    pub failed: usize,
    /// What the first failure was.
    pub why: String,
}

impl Asked {
    fn ask(&mut self, page: &Page) {
        self.requests += 1;
        if let Err(why) = page.ask() {
            self.failed += 1;
            if self.why.is_empty() {
                self.why = why.to_string();
            }
        }
    }
}

#[derive(Debug, Default)]
pub struct Written {
    pub acknowledged: Vec<String>,
    pub failed: usize,
    /// Between two acknowledged ones.
    pub longest_gap: Duration,
}

/// Running clients.
pub struct Load {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    askers: Vec<(Page, JoinHandle<Asked>)>,
    writer: JoinHandle<Written>,
}

pub struct Report {
    /// By the machine that was asked.
    pub asked: BTreeMap<String, Asked>,
    pub written: Written,
}

impl Load {
    /// `kubeconfig` names all servers; objects are called `name-N`.
    pub fn start(pages: &[Page], kubeconfig: &Path, name: &str) -> Self {
        let (stop, acknowledged) = <(Arc<AtomicBool>, Arc<AtomicUsize>)>::default();
        let ask = |page: &Page| {
            let (stop, page) = (stop.clone(), page.clone());
            let asked = page.clone();
            let asker = std::thread::spawn(move || {
                let mut asked = Asked::default();
                while !stop.load(Ordering::Relaxed) {
                    asked.ask(&page);
                    std::thread::sleep(PAUSE);
                }
                asked
            });
            (asked, asker)
        };
        let askers = pages.iter().map(ask).collect();
        let writer = Writer {
            stop: stop.clone(),
            acknowledged: acknowledged.clone(),
            name: name.to_owned(),
            dialer: dialer(kubeconfig),
        };
        let writer = std::thread::spawn(move || runtime().block_on(writer.write()));
        let load = Self { stop, acknowledged, askers, writer };
        load.wait_writes(5);
        load
    }

    /// Waits for so many more acknowledged writes.
    pub fn wait_writes(&self, more: usize) {
        let from = self.acknowledged.load(Ordering::Relaxed);
        crate::eventually("writes go on", Duration::from_secs(60), || {
            let done = self.acknowledged.load(Ordering::Relaxed) - from;
            if done >= more { Ok(()) } else { Err(format!("{done} of {more}")) }
        });
    }

    pub fn finish(self) -> Report {
        self.stop.store(true, Ordering::Relaxed);
        let mut asked = BTreeMap::<String, Asked>::new();
        for (page, asker) in self.askers {
            let one = asker.join().expect("asks");
            let sum = asked.entry(page.machine).or_default();
            sum.requests += one.requests;
            sum.failed += one.failed;
            if sum.why.is_empty() {
                sum.why = one.why;
            }
        }
        Report { asked, written: self.writer.join().expect("writes") }
    }
}

impl Report {
    /// Of the acknowledged writes, those that no server has any more.
    pub fn lost(&self, kubeconfig: &Path) -> Vec<String> {
        let target = Target::all(&CONFIG_MAPS, "default");
        let list = || async {
            let api = GrpcApi::dialled(dialer(kubeconfig));
            api.list(&target, &ListOptions::default()).await.map_err(|status| status.to_string())
        };
        // The servers may be electing a leader.
        let there =
            crate::eventually("a list", Duration::from_secs(60), || runtime().block_on(list()))
                .items;
        let there: std::collections::BTreeSet<&str> = there.iter().map(|o| o.name()).collect();
        let written = self.written.acknowledged.iter();
        written.filter(|name| !there.contains(name.as_str())).cloned().collect()
    }

    /// Of all machines but these.
    pub fn asked_but(&self, machines: &[&str]) -> Asked {
        let others = self.asked.iter().filter(|(name, _)| !machines.contains(&name.as_str()));
        others.fold(Asked::default(), |sum, (name, one)| Asked {
            requests: sum.requests + one.requests,
            failed: sum.failed + one.failed,
            why: if one.why.is_empty() {
                sum.why
            } else {
                format!("{}{name}: {}; ", sum.why, one.why)
            },
        })
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

fn dialer(kubeconfig: &Path) -> Arc<Dialer> {
    let config = Kubeconfig::load(kubeconfig).expect("a kubeconfig");
    grpc::dialer(&config.to_endpoint("").expect("servers")).expect("URLs")
}

struct Writer {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
    name: String,
    dialer: Arc<Dialer>,
}

impl Writer {
    async fn write(self) -> Written {
        // From now on it can leave a server that hangs.
        self.dialer.learn(&[]);
        let api = GrpcApi::dialled(self.dialer.clone());
        let target = Target::all(&CONFIG_MAPS, "default");
        let (mut written, mut last) = (Written::default(), None::<Instant>);
        // The first one makes the connection.
        let mut usual = PATIENCE;
        for n in 0.. {
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            let name = format!("{}-{n}", self.name);
            let body = serde_json::json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
            let options = WriteOptions::default();
            let create = api.create(&target, body.to_string().into(), &options);
            let (begun, patience) = (Instant::now(), WRITE_PATIENCE.max(usual * MANY_TIMES));
            match tokio::time::timeout(patience, create).await {
                Ok(Ok(_)) => {
                    usual = begun.elapsed();
                    let gap = last.replace(Instant::now()).map(|last| last.elapsed());
                    written.longest_gap = written.longest_gap.max(gap.unwrap_or_default());
                    written.acknowledged.push(name);
                    self.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                other => {
                    written.failed += 1;
                    if other.is_err() {
                        self.dialer.pass_over();
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        written
    }
}
