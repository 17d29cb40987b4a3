//! The ports that a server listens on, and who has one that is taken.
//!
//! A pod in the host's network may take one while the server is away, and only a server that runs could remove that
//! pod. So its container ends. The kubelet starts it again, and then the port is the server's, as it was before.

use std::fs;
use std::io::{Error, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::TcpListener;

use crate::claims::process;
use crate::directories::Dirs;

/// A container that has ended lets go of its port; one that was just starting is ended once more.
const FREE_WITHIN: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// A port that another program has is an error that names it.
pub async fn bind(address: SocketAddr, flag: &str) -> anyhow::Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|error| refusal(address, flag, &error))
}

/// Fails if the API port is in use. A joining server cannot choose another, because all servers share it.
pub async fn check_api_port(address: SocketAddr) -> anyhow::Result<()> {
    TcpListener::bind(address).await.map(drop).map_err(|error| {
        anyhow::anyhow!(
            "{}. All servers of this cluster use this API port, so it must be free before this server joins",
            bind_error(address, &error)
        )
    })
}

/// Like [`bind`], for a port of a node's own, which its pods have to give back.
pub async fn take(dirs: &Dirs, address: SocketAddr, flag: &str) -> anyhow::Result<TcpListener> {
    let (begin, mut ended) = (Instant::now(), false);
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                ended |= end_containers_at(address, dirs);
                if !ended || begin.elapsed() > FREE_WITHIN {
                    return Err(refusal(address, flag, &error));
                }
                tokio::time::sleep(PAUSE).await;
            }
            bound => return bound.map_err(|error| refusal(address, flag, &error)),
        }
    }
}

/// The pid of the skiff process that listens on this port.
pub fn skiff_listener(port: u16) -> Option<u32> {
    let own = fs::read_link("/proc/self/exe").ok();
    // An upgrade replaces the file while the old process runs, and the link then ends in " (deleted)".
    let is_skiff = |program: PathBuf| {
        Some(&program) == own.as_ref()
            || program.file_name().is_some_and(|name| name == "skiff" || name == "skiff (deleted)")
    };
    let pids = listeners(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
    pids.into_iter().find(|pid| fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(is_skiff))
}

fn refusal(address: SocketAddr, flag: &str, error: &Error) -> anyhow::Error {
    let message = bind_error(address, error);
    if listeners(address).is_empty() {
        anyhow::anyhow!("{message}; choose another port with {flag}")
    } else {
        anyhow::anyhow!("{message}. Stop it first, or choose another port with {flag}")
    }
}

/// Names the processes that use the port, if there are any.
fn bind_error(address: SocketAddr, error: &Error) -> String {
    let holders: Vec<String> = listeners(address).into_iter().map(process).collect();
    match holders.join(" and ").as_str() {
        "" => format!("listen on {address}: {error}"),
        holders => format!("listen on {address}: {holders} is using port {}", address.port()),
    }
}

/// Whether there was one of this node's.
fn end_containers_at(address: SocketAddr, dirs: &Dirs) -> bool {
    let groups = listeners(address).into_iter().filter_map(|pid| container_group(pid, dirs));
    let mut groups: Vec<String> = groups.collect();
    groups.sort();
    groups.dedup();
    for group in &groups {
        tracing::warn!(
            pod = pod_of(group, &dirs.log_dir),
            "restarting a container that uses port {}, which skiff needs",
            address.port()
        );
        for pid in processes().filter(|pid| container_group(*pid, dirs).as_ref() == Some(group)) {
            // One that has ended by itself is as good.
            let _ = kill(Pid::from_raw(pid as i32), Signal::SIGKILL);
        }
    }
    !groups.is_empty()
}

/// `/kubepods/burstable/pod<uid>/<container>`, if the process is in a container of this node.
fn container_group(pid: u32, dirs: &Dirs) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    // `/kubepods` may belong to another kubelet.
    let is_own = |uid: &str| dirs.data_dir.join("kubelet/pods").join(uid).exists();
    group_below(&text, &dirs.cgroup_root(), |_| true)
        .or_else(|| group_below(&text, "/kubepods", is_own))
}

/// From `/proc/PID/cgroup`: `4:memory:/skiff/burstable/pod1/abc/of-its-own`. Pure.
fn group_below(text: &str, root: &str, is_own_pod: impl Fn(&str) -> bool) -> Option<String> {
    text.lines().find_map(|line| {
        let group = line.splitn(3, ':').nth(2)?;
        let below = group.strip_prefix(root).filter(|below| below.starts_with('/'))?;
        let (class, rest) = below.split_once("/pod")?;
        let mut rest = rest.split('/');
        let (uid, container) = (rest.next()?, rest.next()?);
        is_own_pod(uid).then(|| format!("{root}{class}/pod{uid}/{container}"))
    })
}

/// `namespace_name_uid`, as the folder of its logs is called.
fn pod_of(group: &str, logs: &Path) -> String {
    let uid = group.rsplit('/').nth(1).unwrap_or_default().trim_start_matches("pod");
    let names = fs::read_dir(logs).into_iter().flatten().flatten();
    let mut names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.find(|name| name.ends_with(uid)).unwrap_or_else(|| uid.to_owned())
}

/// The processes that have a socket which keeps others from listening there.
fn listeners(address: SocketAddr) -> Vec<u32> {
    let table = |name: &str| fs::read_to_string(format!("/proc/self/net/{name}"));
    let tables = ["tcp", "tcp6"].into_iter().filter_map(|name| table(name).ok());
    let sockets: Vec<String> = tables
        .flat_map(|text| listening(&text))
        .filter(|(at, _)| meets(*at, address))
        .map(|(_, inode)| format!("socket:[{inode}]"))
        .collect();
    if sockets.is_empty() {
        return Vec::new();
    }
    let has_one = |pid: &u32| {
        let open = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        let mut open = open.filter_map(|file| fs::read_link(file.path()).ok());
        open.any(|file| sockets.iter().any(|socket| file == Path::new(socket)))
    };
    processes().filter(has_one).collect()
}

fn processes() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Who listens everywhere listens at each address.
fn meets(one: SocketAddr, other: SocketAddr) -> bool {
    let (a, b) = (one.ip().to_canonical(), other.ip().to_canonical());
    one.port() == other.port() && (a == b || a.is_unspecified() || b.is_unspecified())
}

/// The listening sockets in `/proc/net/tcp`, each with its inode. Pure.
fn listening(table: &str) -> Vec<(SocketAddr, u64)> {
    const LISTEN: &str = "0A";
    let read = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
        let at = (*state == LISTEN).then(|| socket_address(local)).flatten()?;
        Some((at, inode.parse().ok()?))
    };
    table.lines().skip(1).filter_map(read).collect()
}

/// `0100007F:192B`: each 32 bits of the address as this machine has a number in memory.
fn socket_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let words = address.as_bytes().chunks(8).map(|word| {
        let word = u32::from_str_radix(std::str::from_utf8(word).ok()?, 16).ok()?;
        Some(word.to_ne_bytes())
    });
    let bytes = words.collect::<Option<Vec<_>>>()?.concat();
    let ip: IpAddr = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(bytes) => Ipv4Addr::from(bytes).into(),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).into(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_has_a_port_is_named() {
        let held = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let address = held.local_addr().expect("an address");
        assert_eq!(listeners(address), [std::process::id()]);
        let everywhere = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port());
        let refused = bind(everywhere, "--https-listen-port").await.expect_err("it is taken");
        let (pid, port) = (std::process::id(), address.port());
        let text = refused.to_string();
        assert!(text.starts_with(&format!("listen on 0.0.0.0:{port}: process {pid} (")), "{text}");
        assert!(text.ends_with("or choose another port with --https-listen-port"), "{text}");
        drop(held);
        bind(everywhere, "--https-listen-port").await.expect("it is free");
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn the_kernels_table_reads_as_addresses() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
            0: 0100007F:192B 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1 0 100 0 0 10 0\n\
            1: 0100007F:192B 0100007F:D431 01 00000000:00000000 00:00000000 00000000     0        0 4712 1 0 20 4 30 10 -1\n";
        assert_eq!(listening(table), [("127.0.0.1:6443".parse().expect("an address"), 4711)]);
        let v6 = "00000000000000000000000001000000:0050";
        assert_eq!(socket_address(v6), "[::1]:80".parse().ok());
    }

    #[test]
    fn containers_are_told_by_their_control_groups() {
        let group_below = |text: &str, root| group_below(text, root, |uid| uid == "1");
        for group in
            ["/skiff/burstable/pod1/abc", "/skiff/kubepods/besteffort/pod1/abc", "/skiff/pod1/abc"]
        {
            let text = format!("4:memory:{group}/own\n0::/\n");
            assert_eq!(group_below(&text, "/skiff").as_deref(), Some(group));
        }
        assert_eq!(group_below("0::/kubepods/pod2/abc\n", "/kubepods"), None);
        for other in ["0::/skiff\n", "0::/skiff-0/burstable/pod1/abc\n", "0::/system.slice/x\n"] {
            assert_eq!(group_below(other, "/skiff"), None, "{other}");
        }
    }
}
