//! The operating system: files, mounts, cgroups, namespaces and local sockets.

pub mod apparmor;
pub mod capacity;
pub mod cgroup;
pub mod cni_dirs;
pub mod cri_log;
pub mod inspection;
pub mod keyed_mutex;
pub mod last_logs;
pub mod overlay;
pub mod private_dir;
pub mod rpc;
pub mod rpc_server;
pub mod session;
pub mod start_limit;
pub mod thread;
pub mod upload;
pub mod user_namespace;
