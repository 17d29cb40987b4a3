//! Flags of every verb, and the name that the program goes by.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use clap::Args;
use skiff_inspect::local::LocalCluster;

use crate::duration::GoDuration;

/// The name for messages and completions: `skiff`, `skiffctl` or `kubectl`.
pub fn program() -> &'static str {
    program_or("skiff")
}

/// `kubectl` if the binary was started under that name, else `own_name`. The first call decides.
pub(crate) fn program_or(own_name: &'static str) -> &'static str {
    static PROGRAM: OnceLock<&str> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let called = std::env::args_os().next().unwrap_or_default();
        match Path::new(&called).file_stem().is_some_and(|name| name == "kubectl") {
            true => "kubectl",
            false => own_name,
        }
    })
}

/// Which cluster, in whose name, and where in it. `options` lists them all; what is seldom
/// needed stays out of the verbs' own help.
#[derive(Clone, Default, Args)]
pub struct Global {
    /// Kubeconfig file to use [default: $KUBECONFIG, else /etc/skiff/skiff.yaml or ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use [default: the current context]
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Namespace to use [default: the context's namespace]
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,
    /// Kubeconfig cluster to use instead of the context's cluster
    #[arg(long, global = true, hide = true)]
    pub cluster: Option<String>,
    /// Kubeconfig user to use instead of the context's user
    #[arg(long, global = true, hide = true)]
    pub user: Option<String>,
    /// URL of the API server
    #[arg(short, long, global = true, hide = true, value_name = "URL")]
    pub server: Option<String>,
    /// Bearer token to authenticate with
    #[arg(long, global = true, hide = true)]
    pub token: Option<String>,
    /// Impersonate this user: NAME, or system:serviceaccount:NAMESPACE:NAME
    #[arg(long = "as", global = true, hide = true, value_name = "USER")]
    pub as_user: Option<String>,
    /// Impersonate a member of this group. Repeatable
    #[arg(long, global = true, hide = true, value_name = "GROUP")]
    pub as_group: Vec<String>,
    /// Impersonate this UID
    #[arg(long, global = true, hide = true, value_name = "UID")]
    pub as_uid: Option<String>,
    /// CA certificate file for verifying the API server
    #[arg(long, global = true, hide = true, value_name = "FILE")]
    pub certificate_authority: Option<String>,
    /// Client certificate file to authenticate with
    #[arg(long, global = true, hide = true, value_name = "FILE")]
    pub client_certificate: Option<String>,
    /// Private key file of the client certificate
    #[arg(long, global = true, hide = true, value_name = "FILE")]
    pub client_key: Option<String>,
    /// Name to expect in the server's certificate, if it differs from the host in the URL
    #[arg(long, global = true, hide = true, value_name = "NAME")]
    pub tls_server_name: Option<String>,
    /// Do not verify the server's certificate. Anyone on the network path can then read your token
    #[arg(long, global = true, hide = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = crate::flags::truth)]
    pub insecure_skip_tls_verify: Option<bool>,
    /// User name for basic authentication
    #[arg(long, global = true, hide = true)]
    pub username: Option<String>,
    /// Password for basic authentication
    #[arg(long, global = true, hide = true)]
    pub password: Option<String>,
    /// Time limit for the command, such as 5s, 1m or a number of seconds. 0 means no limit
    #[arg(long, global = true, hide = true, value_name = "DURATION", value_parser = seconds)]
    pub request_timeout: Option<GoDuration>,
    /// Exit with an error if the server returns a warning
    #[arg(long, global = true, hide = true)]
    pub warnings_as_errors: bool,
    /// kubectl flags that are accepted and ignored, so that existing scripts keep working
    #[command(flatten)]
    pub ignored: Ignored,
    /// Set for the commands that give advice, if the kubeconfig refers to a local cluster.
    #[arg(skip)]
    pub local: Option<Arc<LocalCluster>>,
}
skiff_kit::debug_only!(Global: kubeconfig);

/// There is no cache, no profile and no log of requests here.
#[derive(Debug, Clone, Default, Args)]
pub struct Ignored {
    #[arg(long, global = true, hide = true)]
    cache_dir: Option<String>,
    #[arg(long, global = true, hide = true)]
    disable_compression: bool,
    #[arg(long, global = true, hide = true)]
    match_server_version: bool,
    #[arg(long, global = true, hide = true)]
    log_flush_frequency: Option<String>,
    #[arg(short = 'v', long = "v", global = true, hide = true)]
    verbosity: Option<String>,
    #[arg(long, global = true, hide = true)]
    vmodule: Option<String>,
    #[arg(long, global = true, hide = true)]
    kuberc: Option<String>,
}

/// A duration, or a bare number of seconds.
fn seconds(text: &str) -> Result<GoDuration, String> {
    match text.parse::<u32>() {
        Ok(seconds) => format!("{seconds}s").parse(),
        Err(_) => text.parse(),
    }
}
