//! The flags for container runtimes, sysctls, PID limits and container logs.

use clap::Args;
use skiff_kubelet::config::LOG_ROTATION;
use skiff_kubelet::host::cri_log::MAX_ROTATIONS;
use skiff_kubelet::runtime::handlers::{Handler, Handlers, KNOWN, RUNC, Shim};
use skiff_proto::Quantity;

use super::{Faults, is_subdomain, over};

/// The prefixes of the sysctls that belong to a network or IPC namespace.
const NAMESPACED: [&str; 5] = ["net.", "kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."];
/// The kernel's `PID_MAX_LIMIT`.
const PIDS_MAX: i64 = 1 << 22;

#[derive(Debug, Clone, Default, Args)]
pub struct RuntimeArgs {
    /// Additional RuntimeClass handlers. RUNTIME is the absolute path of an OCI runtime, or a
    /// containerd runtime type such as `io.containerd.runsc.v1`
    #[arg(long, value_name = "NAME=RUNTIME", value_delimiter = ',')]
    pub runtime_handler: Vec<String>,
    /// Handler for pods without a RuntimeClass [default: crun if it works, otherwise runc]
    #[arg(long, value_name = "NAME")]
    pub default_runtime: Option<String>,
    /// Shim for new pods: `skiff`, or `containerd` for containerd-shim-runc-v2 [default: skiff]
    #[arg(long, value_name = "NAME")]
    pub runtime_shim: Option<String>,
    /// Unsafe sysctls that pods may set. A name that ends in `*` is a prefix
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub allowed_unsafe_sysctls: Vec<String>,
    /// Maximum number of processes and threads in each new pod. 0 and -1 mean no limit [default: -1]
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    pub pod_max_pids: Option<i64>,
    /// Size at which the log file of a new container is rotated [default: 10Mi]
    #[arg(long, value_name = "SIZE")]
    pub container_log_max_size: Option<String>,
    /// Number of log files to keep for each new container, from 2 to 100 [default: 5]
    #[arg(long, value_name = "NUMBER")]
    pub container_log_max_files: Option<u32>,
}
over!(RuntimeArgs: runtime_handler default_runtime runtime_shim allowed_unsafe_sysctls pod_max_pids
    container_log_max_size container_log_max_files);

#[derive(Debug, Clone)]
pub struct Settings {
    pub handlers: Handlers,
    pub default_handler: String,
    pub prefers_crun: bool,
    pub shim: Shim,
    pub allowed_unsafe_sysctls: Vec<String>,
    pub pod_max_pids: Option<u32>,
}

/// The size and number of a container's log files.
pub(super) fn log_rotation(args: &RuntimeArgs, faults: &mut Faults) -> (u64, u32) {
    let (mut size, files) =
        (LOG_ROTATION.0, args.container_log_max_files.unwrap_or(LOG_ROTATION.1));
    if let Some(text) = &args.container_log_max_size {
        // Docker's `10m` is a hundredth of a byte here.
        match Quantity::parse(text).map(|quantity| quantity.value()) {
            Some(bytes @ 1000..) => size = bytes.unsigned_abs(),
            _ => faults.add("container-log-max-size", text, "must be at least 1k, such as 50Mi"),
        }
    }
    if !(2..=MAX_ROTATIONS).contains(&(files as usize)) {
        faults.add("container-log-max-files", files, &format!("must be from 2 to {MAX_ROTATIONS}"));
    }
    (size, files)
}

pub(super) fn checked(args: &RuntimeArgs, faults: &mut Faults) -> Settings {
    let mut handlers = Handlers::new();
    for entry in &args.runtime_handler {
        let (name, runtime) = entry.trim().split_once('=').unwrap_or_default();
        let is_type = is_subdomain(runtime) && runtime.contains('.');
        let handler =
            if is_type { Handler::Shim(runtime.into()) } else { Handler::Program(runtime.into()) };
        if !is_subdomain(name) || name.contains('.') || !(is_type || runtime.starts_with('/')) {
            let why = "must look like NAME=/path/to/runtime or NAME=io.containerd.runsc.v1";
            faults.add("runtime-handler", entry, why);
        } else if handlers.insert(name.into(), handler).is_some() {
            faults.add("runtime-handler", name, "is defined twice");
        }
    }
    let default = args.default_runtime.as_deref().unwrap_or(RUNC);
    if default != RUNC && !handlers.contains_key(default) && KNOWN.iter().all(|k| k.0 != default) {
        faults.add("default-runtime", default, "is unknown: define it with --runtime-handler");
    }
    let prefers_crun = args.default_runtime.is_none() && !handlers.contains_key(RUNC);
    let shim = args.runtime_shim.as_deref().unwrap_or("skiff");
    if !matches!(shim, "skiff" | "containerd") {
        faults.add("runtime-shim", shim, "must be skiff or containerd");
    }
    let shim = if shim == "skiff" { Shim::Skiff } else { Shim::Containerd };
    let sysctls = args.allowed_unsafe_sysctls.iter().map(|name| name.trim().replace('/', "."));
    let allowed_unsafe_sysctls: Vec<_> = sysctls.filter(|name| !name.is_empty()).collect();
    for pattern in &allowed_unsafe_sysctls {
        let name = pattern.strip_suffix('*').unwrap_or(pattern);
        let is_name = name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '.' | '_' | '-'));
        if !is_name || !NAMESPACED.iter().any(|prefix| name.starts_with(prefix)) {
            let why = format!("must be a namespaced sysctl: {}*", NAMESPACED.join("*, "));
            faults.add("allowed-unsafe-sysctls", pattern, &why);
        }
    }
    let pids = args.pod_max_pids.unwrap_or(-1);
    if !(-1..=PIDS_MAX).contains(&pids) {
        faults.add("pod-max-pids", pids, &format!("must be from -1 to {PIDS_MAX}"));
    }
    let pod_max_pids = u32::try_from(pids).ok().filter(|pids| *pids > 0);
    Settings {
        handlers,
        default_handler: default.into(),
        prefers_crun,
        shim,
        allowed_unsafe_sysctls,
        pod_max_pids,
    }
}
