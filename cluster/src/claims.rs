//! What a server has for itself alone on its host, and who has it when it cannot be had.
//!
//! Two servers would take each other's containerd, write each other's rules and remove each other's pods. So each
//! takes what it is going to use before it touches anything, and keeps it as long as it lives; the kernel lets go of
//! it with the process, however that ends. Folders are locked (flock), since they belong to whoever sees them. Rules
//! and the bridge belong to the network namespace, and so does an abstract socket.

use std::fs::{File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, UnixAddr, connect, getsockopt, socket, sockopt,
};
use skiff_host::file::is_same;

use crate::directories::{self, Dirs, LOCK_FILE, Usage};
use crate::privacy;

/// Abstract sockets, one for each thing of a network namespace.
const SERVICE_RULES: &str = "skiff/service-rules";
const POD_NETWORK: &str = "skiff/pod-network";
const CLUSTER_DNS: &str = "skiff/cluster-dns";

/// A program that a killed server was just starting keeps its locks until it is replaced by its own: so long at most.
const LET_GO_WITHIN: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);
/// Of a command line in a message.
const COMMAND_CHARS: usize = 1000;

#[derive(Debug, thiserror::Error)]
#[error(
    "the containers in {run_dir} belong to the data directory {owner}, so nothing was changed. Use --data-dir {owner}. \
     To switch to {given}, first remove the containers: run `{command}` \
     with that node's other flags",
    command = cleanup_command(.owner, .run_dir)
)]
pub struct WrongDataDir {
    run_dir: PathBuf,
    owner: PathBuf,
    given: PathBuf,
}

fn cleanup_command(data_dir: &Path, run_dir: &Path) -> skiff_command::Command {
    let cleanup = skiff_command::host("cleanup").flag("--data-dir", data_dir.display());
    cleanup.flag("--run-dir", run_dir.display())
}

/// Without its records of the run directory's containers, a node kills them. That is right only if
/// their data directory is lost.
fn check_data_dir(Dirs { run_dir, data_dir, .. }: &Dirs) -> Result<(), WrongDataDir> {
    if let Some(owner) = last_data_dir(run_dir)
        && owner.join("kubelet").exists()
        && !is_same(&owner, data_dir)
        && has_containers(run_dir)
    {
        return Err(WrongDataDir { run_dir: run_dir.clone(), owner, given: data_dir.clone() });
    }
    Ok(())
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the containers in {run_dir} belong to the data directory {owner}, and {given} does not have its data, so nothing \
     was changed. If it has moved, set --data-dir to its new place, or mount its disk. If it is lost, first remove the \
     containers: run `{command}` with that node's other flags",
    command = cleanup_command(.owner, .run_dir)
)]
pub struct MissingDataDir {
    run_dir: PathBuf,
    owner: PathBuf,
    given: PathBuf,
}

/// A node that starts with a new data directory would kill the containers of the one that is missing.
fn check_not_missing(Dirs { run_dir, data_dir, .. }: &Dirs) -> Result<(), MissingDataDir> {
    match last_data_dir(run_dir) {
        Some(owner)
            if has_containers(run_dir)
                && !directories::is_data_dir(data_dir)
                && !owner.join("kubelet").exists() =>
        {
            Err(MissingDataDir { run_dir: run_dir.clone(), owner, given: data_dir.clone() })
        }
        _ => Ok(()),
    }
}

fn has_containers(run_dir: &Path) -> bool {
    run_dir.join("containers").read_dir().is_ok_and(|mut all| all.next().is_some())
}

/// The data directory of the process that last used a run directory.
pub fn last_data_dir(run_dir: &Path) -> Option<PathBuf> {
    Holder::parse(&std::fs::read_to_string(run_dir.join(LOCK_FILE)).ok()?).data_dir
}

fn create_dir(dir: &Path) -> anyhow::Result<()> {
    privacy::create_dir(dir).with_context(|| format!("create directory {}", dir.display()))
}

/// Held until it is dropped.
#[derive(Default)]
pub struct Claims {
    #[allow(dead_code, reason = "what is open is locked")]
    files: Vec<File>,
    #[allow(dead_code, reason = "what is bound is taken")]
    sockets: Vec<UnixListener>,
}

impl Claims {
    /// Claims everything that a server or an agent uses, or names the process that has some of it.
    /// Creates the directories.
    pub fn take(usage: &Usage) -> anyhow::Result<Claims> {
        usage.check_disks()?;
        directories::check_unshared(&usage.dirs)?;
        check_not_missing(&usage.dirs)?;
        let claims = Claims::all(usage, create_dir)?;
        usage.record_disks()?;
        privacy::protect(usage);
        Ok(claims)
    }

    /// The same, of folders that are there.
    pub fn of_what_is_there(usage: &Usage) -> anyhow::Result<Claims> {
        Claims::all(usage, |_| Ok(()))
    }

    fn all(usage: &Usage, prepare: fn(&Path) -> anyhow::Result<()>) -> anyhow::Result<Claims> {
        let (mut claims, dirs) = (Claims::default(), &usage.dirs);
        prepare(&dirs.run_dir)?;
        claims.run_folder(dirs)?;
        prepare(&dirs.data_dir)?;
        claims.folder("data directory", &dirs.data_dir, "--data-dir")?;
        if usage.kubelet {
            prepare(&dirs.log_dir)?;
            claims.folder("container log directory", &dirs.log_dir, "--log-dir")?;
        }
        claims.network(usage)?;
        Ok(claims)
    }

    /// For a standalone component, which may share its directories with the host's other components.
    pub fn standalone(usage: &Usage) -> anyhow::Result<Claims> {
        let (mut claims, dirs) = (Claims::default(), &usage.dirs);
        let has_files = usage.kubeconfig.is_some() || usage.kubelet;
        if has_files {
            usage.check_disks()?;
        }
        if usage.kubeconfig.is_some() {
            claims.own_folder("CA directory", &dirs.data_dir.join("tls"), "--data-dir")?;
        }
        if usage.kubelet {
            directories::check_unshared(dirs)?;
            check_not_missing(dirs)?;
            create_dir(&dirs.run_dir)?;
            claims.run_folder(dirs)?;
            claims.own_folder("kubelet directory", &dirs.data_dir.join("kubelet"), "--data-dir")?;
            claims.own_folder("container log directory", &dirs.log_dir, "--log-dir")?;
        }
        claims.network(usage)?;
        if has_files {
            usage.record_disks()?;
            privacy::protect(usage);
        }
        Ok(claims)
    }

    /// Whether what a part has in this network namespace would be no other skiff's.
    pub fn is_nobody_elses(&self, part: &str) -> bool {
        let name = match part {
            "proxy" => SERVICE_RULES,
            "dns" => CLUSTER_DNS,
            // Policies are enforced by whoever has the pods.
            _ => POD_NETWORK,
        };
        let Ok(address) = SocketAddr::from_abstract_name(name) else { return false };
        let is_it = |socket: &UnixListener| {
            socket.local_addr().is_ok_and(|at| at.as_abstract_name() == address.as_abstract_name())
        };
        self.sockets.iter().any(is_it) || UnixListener::bind_addr(&address).is_ok()
    }

    fn own_folder(&mut self, what: &str, dir: &Path, flag: &str) -> anyhow::Result<()> {
        create_dir(dir)?;
        self.folder(what, dir, flag)
    }

    fn network(&mut self, usage: &Usage) -> anyhow::Result<()> {
        if usage.proxy {
            let fix = "disable the proxy in one of them (--disable proxy)";
            self.of_network(SERVICE_RULES, "the Service rules", fix)?;
        }
        if usage.dns {
            let fix = "disable DNS in one of them (--disable dns)";
            self.of_network(CLUSTER_DNS, "the cluster DNS address", fix)?;
        }
        if usage.pod_network {
            let fix = "use another CNI configuration for one of them (--cni-conf-dir)";
            self.of_network(POD_NETWORK, "the pod network (the bridge skiff0)", fix)?;
        }
        Ok(())
    }

    /// The first claim of all: with the run folder go containerd's socket, the pods' namespaces and mounts.
    fn run_folder(&mut self, dirs: &Dirs) -> anyhow::Result<()> {
        let dir = &dirs.run_dir;
        if !dir.exists() {
            return Ok(());
        }
        let path = dir.join(LOCK_FILE);
        let opened = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(&path);
        let mut file =
            opened.with_context(|| format!("lock the run directory: {}", path.display()))?;
        if !locks(&file).with_context(|| format!("lock {}", path.display()))? {
            let holder = Holder::noted(&mut file, &path);
            anyhow::bail!(refusal(
                &format!("the run directory {}", dir.display()),
                &holder,
                "--run-dir"
            ));
        }
        check_data_dir(dirs)?;
        let note = Holder::this(&dirs.data_dir).note();
        let noted = file.set_len(0).and_then(|()| file.write_all(note.as_bytes()));
        if let Err(error) = noted {
            // On a full disk the lock holds all the same.
            tracing::warn!(%error, "cannot record the lock holder in {}", path.display());
        }
        self.files.push(file);
        Ok(())
    }

    fn folder(&mut self, what: &str, dir: &Path, flag: &str) -> anyhow::Result<()> {
        self.path(&format!("the {what} {}", dir.display()), dir, flag)
    }

    fn path(&mut self, what: &str, path: &Path, flag: &str) -> anyhow::Result<()> {
        match File::open(path) {
            Ok(file) => self.file(file, what, flag),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error).with_context(|| format!("open {what}")),
        }
    }

    fn file(&mut self, file: File, what: &str, flag: &str) -> anyhow::Result<()> {
        let inode = |file: &File| file.metadata().ok().map(|meta| (meta.dev(), meta.ino()));
        let this = inode(&file);
        // A lock is of an open file: asked for twice, it would keep its own holder out.
        if this.is_some() && self.files.iter().any(|held| inode(held) == this) {
            return Ok(());
        }
        match locks(&file) {
            Ok(true) => self.files.push(file),
            Ok(false) => anyhow::bail!(refusal(what, &Holder::of_lock(&file), flag)),
            // Some network filesystems have no locks; what matters most is on none of these.
            Err(error) => tracing::warn!(%error, "cannot lock {what}"),
        }
        Ok(())
    }

    /// The kubeconfig that is there, if another server wrote it and still runs.
    pub fn kubeconfig(&mut self, path: &Path) -> anyhow::Result<()> {
        self.path(&format!("the kubeconfig {}", path.display()), path, "--write-kubeconfig")
    }

    fn of_network(&mut self, name: &str, what: &str, mend: &str) -> anyhow::Result<()> {
        let address = SocketAddr::from_abstract_name(name)?;
        let begin = Instant::now();
        loop {
            match UnixListener::bind_addr(&address) {
                Ok(socket) => {
                    self.sockets.push(socket);
                    return Ok(());
                }
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                    return Err(error).with_context(|| format!("claim {what}"));
                }
                Err(_) if begin.elapsed() < LET_GO_WITHIN => std::thread::sleep(PAUSE),
                Err(_) => break,
            }
        }
        anyhow::bail!(
            "another skiff is using {what} in this network namespace: {}. Stop it, {mend}, or start this one in a \
             separate network namespace (ip netns exec NAME skiff server ...)",
            Holder::of_socket(name)
        )
    }
}

/// `process 7 (skiff server)`
pub fn process(pid: u32) -> String {
    Holder::of_pid(pid).to_string()
}

/// The process that has this run folder.
pub fn holder(run_dir: &Path) -> Option<i32> {
    let holder = Holder::of_lock(&File::open(run_dir.join(LOCK_FILE)).ok()?);
    i32::try_from(holder.pid?).ok()
}

/// Whether the lock is ours now.
fn locks(file: &File) -> io::Result<bool> {
    let begin = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(true),
            Err(TryLockError::Error(error)) => return Err(error),
            Err(TryLockError::WouldBlock) if begin.elapsed() < LET_GO_WITHIN => {
                std::thread::sleep(PAUSE);
            }
            Err(TryLockError::WouldBlock) => return Ok(false),
        }
    }
}

fn refusal(what: &str, holder: &Holder, flag: &str) -> String {
    format!(
        "another skiff is using {what}: {holder}. Stop it first, or set a different {flag} (two servers on one host \
         need different values for --run-dir, --data-dir, --log-dir, --write-kubeconfig, --https-listen-port, \
         --store-listen-port, --kubelet-port, --ingress-http-port and --ingress-https-port)"
    )
}

/// True for a flag whose value may be a credential.
pub fn is_secret_flag(flag: &str) -> bool {
    let endings = ["-token", "-secret-key", "-password", "-datastore-endpoint"];
    flag.starts_with('-') && endings.iter().any(|end| flag.ends_with(end))
}

/// The words of a command, without the values of flags that may hold secrets.
fn without_secrets<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut previous = "";
    let shown = words.map(|word| match word.split_once('=') {
        _ if is_secret_flag(std::mem::replace(&mut previous, word)) => "...".to_owned(),
        Some((flag, _)) if is_secret_flag(flag) => format!("{flag}=..."),
        _ => skiff_kit::redact::urls(word),
    });
    shown.collect()
}

/// A process that has something, as far as it can be found out.
#[derive(Debug, Default, PartialEq, Eq)]
struct Holder {
    pid: Option<u32>,
    command: Option<String>,
    data_dir: Option<PathBuf>,
}

impl Holder {
    fn this(data_dir: &Path) -> Holder {
        Holder { data_dir: Some(data_dir.to_owned()), ..Holder::of_pid(std::process::id()) }
    }

    fn of_pid(pid: u32) -> Holder {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).ok();
        let command = command.map(|bytes| {
            let text = String::from_utf8_lossy(&bytes);
            let words = without_secrets(text.trim_end_matches('\0').split('\0')).join(" ");
            words
                .chars()
                .map(|c| if c.is_control() { ' ' } else { c })
                .take(COMMAND_CHARS)
                .collect()
        });
        Holder { pid: Some(pid), command, data_dir: None }
    }

    /// As the lock file has it. The lock itself knows who has it now: what is noted may be of the one before.
    fn noted(file: &mut File, path: &Path) -> Holder {
        let mut text = String::new();
        let read = file.rewind().and_then(|()| file.take(4096).read_to_string(&mut text));
        if let Err(error) = read {
            tracing::debug!(%error, "cannot read {}", path.display());
        }
        let (noted, locked) = (Holder::parse(&text), Holder::of_lock(file));
        if locked.pid.is_some() && locked.pid != noted.pid { locked } else { noted }
    }

    fn note(&self) -> String {
        let pid = self.pid.map(|pid| pid.to_string()).unwrap_or_default();
        let data_dir = self.data_dir.as_ref().map(|dir| dir.display().to_string());
        format!(
            "pid={pid}\ncommand={}\ndata-dir={}\n",
            self.command.as_deref().unwrap_or_default(),
            data_dir.unwrap_or_default()
        )
    }

    fn parse(text: &str) -> Holder {
        let value = |key: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
            line.filter(|value| !value.is_empty())
        };
        Holder {
            pid: value("pid").and_then(|pid| pid.parse().ok()),
            command: value("command").map(str::to_owned),
            data_dir: value("data-dir").map(PathBuf::from),
        }
    }

    /// The kernel lists who has which lock, by device and inode.
    fn of_lock(file: &File) -> Holder {
        let found = || {
            let meta = file.metadata().ok()?;
            let (major, minor) =
                (nix::sys::stat::major(meta.dev()), nix::sys::stat::minor(meta.dev()));
            let locks = std::fs::read_to_string("/proc/locks").ok()?;
            lock_holder(&locks, &format!("{major:02x}:{minor:02x}:{}", meta.ino()))
        };
        found().map(Holder::of_pid).unwrap_or_default()
    }

    /// The kernel tells who listens on a socket. Nobody accepts there, so this must not wait for it.
    fn of_socket(name: &str) -> Holder {
        let peer = || -> nix::Result<u32> {
            let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
            let asks: OwnedFd = socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
            connect(asks.as_raw_fd(), &UnixAddr::new_abstract(name.as_bytes())?)?;
            Ok(getsockopt(&asks, sockopt::PeerCredentials)?.pid() as u32)
        };
        match peer() {
            Ok(pid) if pid > 0 => Holder::of_pid(pid),
            _ => Holder::default(),
        }
    }
}

impl std::fmt::Display for Holder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.pid {
            Some(pid) => write!(f, "process {pid}")?,
            None => f.write_str("an unknown process")?,
        }
        if let Some(command) = &self.command {
            write!(f, " ({command})")?;
        }
        if let Some(dir) = &self.data_dir {
            write!(f, " with the data directory {}", dir.display())?;
        }
        Ok(())
    }
}

/// `1: FLOCK  ADVISORY  WRITE 1234 08:01:5678 0 EOF`
fn lock_holder(locks: &str, file: &str) -> Option<u32> {
    locks.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            [_, "FLOCK", _, _, pid, of, ..] if *of == file => {
                pid.parse().ok().filter(|pid| *pid > 0)
            }
            _ => None,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(dir: &Path, name: &str) -> Dirs {
        let [run_dir, data_dir, log_dir] =
            ["run", "data", "logs"].map(|kind| dir.join(format!("{name}-{kind}")));
        Dirs { run_dir, data_dir, log_dir }
    }

    /// What is of the network namespace is the machine's, and not for a test to take.
    fn usage(dirs: &Dirs) -> Usage {
        Usage { kubelet: true, ..Usage::new(dirs.clone()) }
    }

    fn refused(dirs: &Dirs) -> String {
        Claims::take(&usage(dirs)).err().expect("is refused").to_string()
    }

    #[test]
    fn each_folder_is_for_one_and_the_other_is_named() {
        let dir = tempfile::tempdir().expect("a folder");
        let one = config(dir.path(), "one");
        let held = Claims::take(&usage(&one)).expect("nobody has them");
        let pid = std::process::id();
        let text = refused(&one);
        let run = format!(
            "another skiff is using the run directory {}: process {pid} (",
            one.run_dir.display()
        );
        assert!(text.starts_with(&run), "{text}");
        assert!(
            text.contains(&format!("with the data directory {}", one.data_dir.display())),
            "{text}"
        );
        assert!(text.contains("set a different --run-dir "), "{text}");
        let other = config(dir.path(), "other");
        for (broken, part) in [
            (
                Dirs { data_dir: one.data_dir.clone(), ..other.clone() },
                "set a different --data-dir ",
            ),
            (Dirs { log_dir: one.log_dir.clone(), ..other.clone() }, "set a different --log-dir "),
        ] {
            let text = refused(&broken);
            assert!(text.contains(part) && text.contains(&format!("process {pid}")), "{text}");
        }
        drop(held);
        Claims::take(&usage(&one)).expect("they were let go");
    }

    #[test]
    fn containers_tie_the_run_directory_to_their_data_directory() {
        for remedy in
            ["ln -s one-data two-data", "mv one-data two-data", "rmdir one-run/containers/a"]
        {
            let dir = tempfile::tempdir().expect("a directory");
            let run = |script| {
                let mut shell = std::process::Command::new("sh");
                assert!(
                    shell.args(["-c", script]).current_dir(&dir).status().expect("runs").success()
                );
            };
            let one = config(dir.path(), "one");
            let two = Dirs { data_dir: dir.path().join("two-data"), ..one.clone() };
            Claims::take(&usage(&one)).expect("is free");
            run(
                "mkdir -p one-data/kubelet one-run/containers/a; touch one-data/node-name; mv one-data moved",
            );
            for config in [&one, &two] {
                assert!(
                    Claims::take(&usage(config)).is_err_and(|error| error.is::<MissingDataDir>())
                );
            }
            run("mv moved one-data");
            for claims in [Claims::take(&usage(&two)), Claims::standalone(&usage(&two))] {
                assert!(claims.is_err_and(|error| error.is::<WrongDataDir>()));
            }
            assert!(!two.data_dir.exists());
            run(remedy);
            Claims::take(&usage(&two)).expect(remedy);
        }
    }

    #[test]
    fn a_kubeconfig_of_a_running_server_is_not_overwritten() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("kubeconfig");
        let (mut one, mut other) = (Claims::default(), Claims::default());
        one.kubeconfig(&path).expect("there is none");
        std::fs::write(&path, "text").expect("writes");
        one.kubeconfig(&path).expect("nobody has it");
        one.kubeconfig(&path).expect("it has it already");
        let text = other.kubeconfig(&path).expect_err("is refused").to_string();
        assert!(text.contains("set a different --write-kubeconfig "), "{text}");
        drop(one);
        other.kubeconfig(&path).expect("it was let go");
    }

    #[test]
    fn what_is_of_the_network_namespace_is_for_one() {
        let name = format!("skiff/test-{}", std::process::id());
        let (mut one, mut other) = (Claims::default(), Claims::default());
        one.of_network(&name, "the rules", "mend it").expect("nobody has it");
        let text =
            other.of_network(&name, "the rules", "mend it").expect_err("is refused").to_string();
        let pid = std::process::id();
        assert!(
            text.starts_with("another skiff is using the rules in this network namespace: process"),
            "{text}"
        );
        assert!(text.contains(&format!("process {pid} (")) && text.contains("mend it"), "{text}");
        drop(one);
        other.of_network(&name, "the rules", "mend it").expect("it was let go");
    }

    #[test]
    fn a_note_reads_back_and_a_strange_one_is_nobody() {
        let holder = Holder {
            pid: Some(7),
            command: Some("skiff server --data-dir /a b".into()),
            data_dir: Some("/a b".into()),
        };
        assert_eq!(Holder::parse(&holder.note()), holder);
        assert_eq!(Holder::parse("pid=x\ncommand\n"), Holder::default());
        let locks = "1: POSIX  ADVISORY  WRITE 9 08:01:55 0 EOF\n2: FLOCK  ADVISORY  WRITE 1234 08:01:55 0 EOF\n";
        assert_eq!(lock_holder(locks, "08:01:55"), Some(1234));
        assert_eq!(lock_holder(locks, "08:01:5"), None);
    }
}
