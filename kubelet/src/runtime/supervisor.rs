//! skiff's own containerd: started when no other is named, kept running, and left alone when skiff is
//! killed, so that the next skiff takes it over with all its containers.

mod config_file;
mod integrity;
mod process;
mod reset;
mod task_dirs;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use skiff_host::file::{self, Survives};
use skiff_kit::process_log;
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub use self::config_file::render;
pub use self::integrity::{Damaged, has_records};
use self::process::Running;
pub(crate) use self::process::end_process;
pub use self::reset::{reset, shims};
use super::program::{self, Identity, SHIM};

/// From the start of the program to its answer; a slow disk takes its time.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// One that is there already answers at once, or is not well.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
const BACKOFF_LAST: Duration = Duration::from_secs(10);
/// Who ran that long was well: the next restart is quick again.
const WELL_AFTER: Duration = Duration::from_secs(60);
/// With containerd's shim, runc logs each failed exec to a file in the run directory, which is memory.
const RUNC_LOG_MAX_BYTES: u64 = 256 << 10;

/// Where the private containerd lives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Config {
    /// The program; looked for in the path when it has no slash.
    pub binary: PathBuf,
    /// Kept: images, snapshots, records.
    pub root: PathBuf,
    /// Gone after a reboot: the socket, tasks, the pid file.
    pub state: PathBuf,
}

impl Config {
    pub fn new(root: impl Into<PathBuf>, state: impl Into<PathBuf>) -> Config {
        Config { binary: PathBuf::from("containerd"), root: root.into(), state: state.into() }
    }

    /// `/run/skiff/containerd/containerd.sock`
    pub fn socket(&self) -> PathBuf {
        self.state.join("containerd.sock")
    }

    fn file(&self) -> PathBuf {
        self.root.join("config.toml")
    }

    fn log(&self) -> PathBuf {
        self.root.join("containerd.log")
    }

    fn pid_file(&self) -> PathBuf {
        self.state.join("containerd.pid")
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SupervisorError {
    #[error(transparent)]
    Damaged(#[from] Damaged),
    #[error("{operation} {path}: {source}")]
    Io { operation: &'static str, path: String, source: std::io::Error },
    #[error("start {binary}: {why}; {}", skiff_requirements::how_to_install(&["containerd"]))]
    Start { binary: String, why: String },
    #[error("containerd exited during startup ({status}); its log {log} says: {words}")]
    Ended { status: String, log: String, words: String },
    #[error("containerd did not respond on {socket} within {seconds} s; see its log {log}")]
    Silent { socket: String, seconds: u64, log: String },
}

/// A running private containerd. Dropping this leaves containerd running.
pub struct Supervisor {
    config: Arc<Config>,
    ready: watch::Receiver<bool>,
    pid: watch::Receiver<u32>,
    error: watch::Receiver<Option<String>>,
    watcher: JoinHandle<()>,
}

impl Supervisor {
    /// Takes over the one that runs, or starts one; returns when it answers.
    /// Boxed: see "Build time" in ARCHITECTURE.md.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Supervisor, SupervisorError>> {
        Box::pin(async move {
            // The root has private images. Pods in a user namespace must traverse the state.
            for (dir, mode) in [(&config.root, 0o700), (&config.state, 0o711)] {
                crate::host::private_dir::create(dir, mode)
                    .map_err(|source| io_error("create the directory", dir, source))?;
            }
            has_records(&config.root)?;
            let running = match take_over(&config).await {
                Some(running) => running,
                None => launch(&config).await?,
            };
            let (set_ready, ready) = watch::channel(true);
            let (set_pid, pid) = watch::channel(running.pid());
            let config = Arc::new(config);
            let (set_error, error) = watch::channel(None);
            let watching = keep_running(config.clone(), running, set_ready, set_pid, set_error);
            let log_config = config.clone();
            let rotating = process_log::keep_small(move || logs(&log_config));
            let watcher = skiff_kit::spawn(async {
                tokio::join!(watching, rotating);
            });
            Ok(Supervisor { config, ready, pid, error, watcher })
        })
    }

    pub fn address(&self) -> PathBuf {
        self.config.socket()
    }

    pub fn pid(&self) -> u32 {
        *self.pid.borrow()
    }

    /// Whether it answers now; changes with every end and restart.
    pub fn ready(&self) -> watch::Receiver<bool> {
        self.ready.clone()
    }

    /// Has a message while containerd cannot be restarted.
    pub fn error(&self) -> watch::Receiver<Option<String>> {
        self.error.clone()
    }

    /// Ends containerd. Containers go on in their shims.
    pub async fn stop(self) {
        self.watcher.abort();
        let pid = self.pid();
        if let Err(why) = process::stop(pid).await {
            tracing::warn!(pid, error = %why, "containerd did not stop");
        }
        let _ = std::fs::remove_file(self.config.pid_file());
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

/// The PID and root of a containerd that serves this state directory, but was started for another root.
pub async fn other_containerd(config: &Config) -> Option<(u32, PathBuf)> {
    let peer = tokio::net::UnixStream::connect(config.socket()).await.ok()?.peer_cred().ok()?;
    let pid = u32::try_from(peer.pid()?).ok()?;
    let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
    let file = Path::new(command.split('\0').skip_while(|word| *word != "--config").nth(1)?);
    // The PID file shows that skiff started it.
    process::find(&config.pid_file(), file).filter(|running| running.pid() == pid)?;
    (file.as_os_str() != config.file()).then_some((pid, file.parent()?.to_owned()))
}

/// Ends the containerd that an earlier process left running, if there is one.
pub async fn stop_running(config: &Config) {
    if let Some(running) = process::find(&config.pid_file(), &config.file()) {
        stop_old(running.pid()).await;
    }
}

async fn take_over(config: &Config) -> Option<Running> {
    // Without its socket, it would hold the lock on its database forever.
    if let Some((pid, _)) = other_containerd(config).await {
        stop_old(pid).await;
    }
    let running = process::find(&config.pid_file(), &config.file())?;
    let pid = running.pid();
    if !process::answers(&config.socket(), TAKEOVER_TIMEOUT, &running).await {
        tracing::warn!(pid, "the running containerd is not responding; starting a new one");
    } else if has_other_umask(config, pid).await {
        tracing::info!(pid, "containerd has another umask than skiff; restarting containerd");
    } else if !is_replaced(config, running.program).await {
        tracing::info!(pid, "took over the running containerd");
        // An earlier release may have let other users write to it.
        if let Err(error) = write_pid_file(config, pid) {
            tracing::warn!(%error, "cannot make containerd's PID file private");
        }
        return Some(running);
    }
    stop_old(pid).await;
    None
}

async fn stop_old(pid: u32) {
    if let Err(why) = process::stop(pid).await {
        tracing::warn!(pid, error = %why, "the old containerd did not stop");
    }
}

fn other_program(config: &Config, running: Identity) -> Option<PathBuf> {
    let installed = program::find(&config.binary)?.canonicalize().ok();
    installed.filter(|file| program::identity(file) != running)
}

fn write_pid_file(config: &Config, pid: u32) -> std::io::Result<()> {
    file::replace(&config.pid_file(), pid.to_string().as_bytes(), 0o600, Survives::Restart)
}

/// True if the running containerd should be restarted for its umask. Earlier releases passed on their
/// caller's, which can keep containers from reading their own root directory.
async fn has_other_umask(config: &Config, pid: u32) -> bool {
    let umask = |process: &str| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("Umask:")).map(str::to_owned)
    };
    if umask(&pid.to_string()).zip(umask("self")).is_none_or(|(its, own)| its == own) {
        return false;
    }
    match program::find(&config.binary).and_then(|file| file.canonicalize().ok()) {
        Some(file) => can_take_over(config, &file).await,
        None => false,
    }
}

/// True if the installed containerd, which is `file`, would keep the running containers.
async fn can_take_over(config: &Config, file: &Path) -> bool {
    // A containerd that starts without the shim's program drops the running containers.
    let has_shim = program::find(SHIM).is_some() || file.with_file_name(SHIM).exists();
    let mut command = tokio::process::Command::new(&config.binary);
    let version = command.arg("--version").kill_on_drop(true).output();
    let version = tokio::time::timeout(READY_TIMEOUT, version).await;
    has_shim && matches!(version, Ok(Ok(output)) if output.status.success())
}

/// True if another containerd is installed, and can take over from the running one.
async fn is_replaced(config: &Config, running: Identity) -> bool {
    let Some(file) = other_program(config, running) else { return false };
    let works = can_take_over(config, &file).await;
    match works {
        true => tracing::info!(?file, "containerd's program changed; restarting containerd"),
        false => {
            tracing::warn!(?file, "the new containerd fails or has no shim; keeping the old one")
        }
    }
    works
}

async fn launch(config: &Config) -> Result<Running, SupervisorError> {
    if !has_records(&config.root)? && !shims(config).is_empty() {
        return Err(Damaged::records(&config.root).into());
    }
    super::embedded::restore_shim(&config.root, bundles(&config.state))
        .map_err(|source| io_error("restore the shim in", &config.root, source))?;
    if let Err(error) = task_dirs::restore_namespaces(&config.root, &config.state) {
        tracing::warn!(%error, "cannot prepare the cleanup of containerd's old task directories");
    }
    let file = config.file();
    let text = render(config);
    // As it is already, it needs no room on a disk that has none.
    if std::fs::read(&file).ok().as_deref() != Some(text.as_bytes()) {
        std::fs::write(&file, text).map_err(|source| io_error("write", &file, source))?;
    }
    let log = config.log();
    // This frees space if the log has filled the disk.
    let _ = process_log::rotate(&log, process_log::MAX_BYTES);
    let mut running = process::spawn(&config.binary, &file, &log).map_err(|why| {
        SupervisorError::Start { binary: config.binary.display().to_string(), why: why.to_string() }
    })?;
    write_pid_file(config, running.pid())
        .map_err(|source| io_error("write", &config.pid_file(), source))?;
    if process::answers(&config.socket(), READY_TIMEOUT, &running).await {
        return Ok(running);
    }
    let log_name = log.display().to_string();
    match running.exit_status() {
        Some(status) => {
            Err(SupervisorError::Ended { status, words: process::last_words(&log), log: log_name })
        }
        None => {
            let _ = process::stop(running.pid()).await;
            Err(SupervisorError::Silent {
                socket: config.socket().display().to_string(),
                seconds: READY_TIMEOUT.as_secs(),
                log: log_name,
            })
        }
    }
}

/// Restarts containerd, with a back-off, when it exits or its program changes.
async fn keep_running(
    config: Arc<Config>,
    mut running: Running,
    ready: watch::Sender<bool>,
    pid: watch::Sender<u32>,
    error: watch::Sender<Option<String>>,
) {
    let mut backoff = BACKOFF_FIRST;
    let mut programs = program::Watch::new(vec![config.binary.clone(), SHIM.into()]);
    loop {
        let (since, old, program) = (Instant::now(), running.pid(), running.program);
        let replaced = async {
            while !is_replaced(&config, program).await {
                let is_rejected = other_program(&config, program).is_some();
                tokio::select! {
                    () = programs.changed() => {}
                    // It may work once its libraries are installed too.
                    () = tokio::time::sleep(Duration::from_secs(60)), if is_rejected => {}
                }
            }
        };
        tokio::select! {
            () = running.ended() => tracing::warn!(pid = old, "containerd exited; restarting it"),
            () = replaced => stop_old(old).await,
        }
        ready.send_replace(false);
        if since.elapsed() > WELL_AFTER {
            backoff = BACKOFF_FIRST;
        }
        running = loop {
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_LAST);
            match launch(&config).await {
                Ok(running) => break running,
                Err(why) => {
                    tracing::error!(error = %why, "failed to restart containerd; retrying");
                    error.send_replace(Some(format!("cannot restart containerd: {why}")));
                }
            }
        };
        pid.send_replace(running.pid());
        error.send_replace(None);
        ready.send_replace(true);
    }
}

/// The logs that grow while containerd runs, with their size limits.
fn logs(config: &Config) -> Vec<(PathBuf, u64)> {
    let of_runc = bundles(&config.state).map(|dir| (dir.join("log.json"), RUNC_LOG_MAX_BYTES));
    of_runc.chain([(config.log(), process_log::MAX_BYTES)]).collect()
}

/// The directories of containerd's tasks.
fn bundles(state: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = |dir| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|e| e.path());
    entries(state.join(task_dirs::TASKS)).flat_map(entries)
}

fn io_error(operation: &'static str, path: &Path, source: std::io::Error) -> SupervisorError {
    SupervisorError::Io { operation, path: path.display().to_string(), source }
}
