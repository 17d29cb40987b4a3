//! The flags of `skiff store`, named as etcd's, and what can be wrong with them. All faults
//! are found before anything is touched, and told at once.

use std::net::SocketAddr;
use std::path::PathBuf;

use std::time::Duration;

use clap::{Args, ValueEnum};
use skiff_kit::pki::Identity;

use super::{foreign, values};
use crate::{AutoCompaction, Config, EngineKind, InitialMember, InitialState, PeerTls};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClusterState {
    /// Start a new cluster with the members in --initial-cluster
    New,
    /// Join a cluster to which this member has been added
    Existing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CompactionMode {
    /// Keep the history of a period of time
    Periodic,
    /// Keep a number of revisions
    Revision,
}

/// etcd's levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
    Panic,
    Fatal,
}

#[derive(Clone, Args)]
pub struct StoreArgs {
    /// Name of this member
    #[arg(long, default_value = "default")]
    pub name: String,
    /// Directory for this member's data
    #[arg(long, default_value = "default.etcd", value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Run as a witness, which votes and keeps the Raft log but stores no keys. Use it as the third
    /// member beside two that hold data. It serves only health checks and metrics to clients
    #[arg(long)]
    pub witness: bool,
    /// With --witness, join the skiff servers at these comma-separated URLs, such as
    /// `https://HOST:6443`
    #[arg(long, value_name = "URL", requires = "witness", value_delimiter = ',')]
    pub server: Vec<String>,
    /// Join token from `skiff token create --role witness`, needed only for the first start. The
    /// secret of the first server's --token works too, but grants full control of the cluster
    #[arg(long, requires = "server", allow_hyphen_values = true)]
    pub token: Option<String>,
    /// Read the join token from this file, which keeps it out of the process list
    #[arg(long, value_name = "FILE", requires = "server", conflicts_with = "token")]
    pub token_file: Option<PathBuf>,
    /// URLs to listen on for clients. Plain HTTP is allowed only on loopback
    #[arg(
        long,
        default_value = "http://127.0.0.1:2379",
        value_delimiter = ',',
        value_name = "URL"
    )]
    pub listen_client_urls: Vec<String>,
    /// URLs at which clients on other hosts reach this member [default: --listen-client-urls]
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    pub advertise_client_urls: Vec<String>,
    /// URLs to listen on for other members. Plain HTTP is allowed only on loopback
    #[arg(
        long,
        default_value = "http://127.0.0.1:2380",
        value_delimiter = ',',
        value_name = "URL"
    )]
    pub listen_peer_urls: Vec<String>,
    /// URLs at which other members reach this one [default: --listen-peer-urls]
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    pub initial_advertise_peer_urls: Vec<String>,
    /// Comma-separated voting members of a new cluster, including this one
    #[arg(long, value_delimiter = ',', value_name = "NAME=URL")]
    pub initial_cluster: Vec<String>,
    /// Whether to start a new cluster or join an existing one
    #[arg(long, value_enum, default_value = "new", value_name = "STATE")]
    pub initial_cluster_state: ClusterState,
    /// Recover from quorum loss by making this the only member. Use it only if the other members
    /// are permanently lost. It takes effect once, and again only after a start without it
    #[arg(
        long, default_missing_value = "true", num_args = 0..=1, require_equals = true,
        value_parser = values::boolean, value_name = "BOOL"
    )]
    pub force_new_cluster: Option<bool>,
    /// Token that distinguishes clusters that have the same members
    #[arg(long, default_value = "etcd-cluster", value_name = "TOKEN")]
    pub initial_cluster_token: String,
    /// Storage engine: segments or sled. After a change, the data is rebuilt at startup
    #[arg(long, default_value = "segments", value_name = "ENGINE")]
    pub store_engine: EngineKind,
    /// Interval between the leader's heartbeats
    #[arg(long, default_value_t = 100, value_name = "MILLISECONDS")]
    pub heartbeat_interval: u64,
    /// Time without a heartbeat after which a new leader is elected
    #[arg(long, default_value_t = 1000, value_name = "MILLISECONDS")]
    pub election_timeout: u64,
    /// Server certificate for HTTPS client URLs
    #[arg(long, value_name = "FILE")]
    pub cert_file: Option<PathBuf>,
    /// Private key of --cert-file
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// CA certificate for verifying clients
    #[arg(long, value_name = "FILE")]
    pub trusted_ca_file: Option<PathBuf>,
    /// Require client certificates. Accepted for compatibility with etcd: HTTPS always requires
    /// them
    #[arg(
        long, default_missing_value = "true", num_args = 0..=1, require_equals = true,
        value_parser = values::boolean, value_name = "BOOL"
    )]
    pub client_cert_auth: Option<bool>,
    /// Certificate for connections between members, used as both server and client certificate
    #[arg(long, value_name = "FILE")]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key of --peer-cert-file
    #[arg(long, value_name = "FILE")]
    pub peer_key_file: Option<PathBuf>,
    /// CA certificate for verifying other members
    #[arg(long, value_name = "FILE")]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require certificates from members. Accepted for compatibility with etcd: HTTPS always
    /// requires them
    #[arg(
        long, default_missing_value = "true", num_args = 0..=1, require_equals = true,
        value_parser = values::boolean, value_name = "BOOL"
    )]
    pub peer_client_cert_auth: Option<bool>,
    /// Additional URLs that serve only /metrics, /health, /livez and /readyz. The client URLs serve
    /// these paths too
    #[arg(long, value_delimiter = ',', value_name = "URL")]
    pub listen_metrics_urls: Vec<String>,
    /// Write a Raft snapshot after this many log entries, unless the log's size triggers one
    /// earlier
    #[arg(long, value_name = "NUMBER")]
    pub snapshot_count: Option<u64>,
    /// Reject writes while keys and values, including their history, exceed this size. If unset or
    /// 0, only disk space limits them
    #[arg(long, allow_hyphen_values = true, value_name = "BYTES")]
    pub quota_backend_bytes: Option<i64>,
    /// How to interpret --auto-compaction-retention
    #[arg(long, value_enum, default_value = "periodic", value_name = "MODE")]
    pub auto_compaction_mode: CompactionMode,
    /// History that automatic compaction keeps: a duration or a number of hours, or a number of
    /// revisions. 0 disables automatic compaction
    #[arg(long, default_value = "0", value_name = "AMOUNT")]
    pub auto_compaction_retention: String,
    /// Maximum size of a request
    #[arg(long, default_value_t = 3 << 19, value_name = "BYTES")]
    pub max_request_bytes: usize,
    /// Maximum number of operations in a transaction
    #[arg(long, default_value_t = 128, value_name = "NUMBER")]
    pub max_txn_ops: usize,
    /// Interval between progress notifications on idle watches that request them
    #[arg(
        long, alias = "watch-progress-notify-interval", default_value = "10m",
        value_parser = values::duration, value_name = "DURATION"
    )]
    pub experimental_watch_progress_notify_interval: Duration,
    /// Log level. The SKIFF_LOG environment variable overrides it and can set a level per module
    #[arg(long, value_enum, default_value = "info", value_name = "LEVEL")]
    pub log_level: LogLevel,
    #[command(flatten)]
    pub foreign: foreign::Given,
}
skiff_kit::debug_only!(StoreArgs: name data_dir);

/// An address to listen on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listen {
    pub address: SocketAddr,
    pub secure: bool,
}

/// Certificate, key and CA, as PEM texts.
#[derive(Clone, PartialEq, Eq)]
pub struct Tls {
    pub cert_pem: String,
    pub key_pem: String,
    pub ca_pem: String,
}

/// Flags that fit together.
pub struct Settings {
    pub config: Config,
    pub clients: Vec<Listen>,
    pub peers: Vec<Listen>,
    pub metrics: Vec<Listen>,
    pub client_tls: Option<Tls>,
}

#[derive(Debug, thiserror::Error)]
#[error("skiff store:\n  {}", .0.join("\n  "))]
pub struct Faults(pub Vec<String>);

impl StoreArgs {
    pub fn settings(&self) -> Result<Settings, Faults> {
        let mut faults = Vec::new();
        let client_tls = tls(
            ["--cert-file", "--key-file", "--trusted-ca-file"],
            [&self.cert_file, &self.key_file, &self.trusted_ca_file],
            &mut faults,
        );
        let peer_tls = tls(
            ["--peer-cert-file", "--peer-key-file", "--peer-trusted-ca-file"],
            [&self.peer_cert_file, &self.peer_key_file, &self.peer_trusted_ca_file],
            &mut faults,
        );
        for (flag, given, whose, ca) in [
            ("--client-cert-auth", self.client_cert_auth, "client", "--trusted-ca-file"),
            (
                "--peer-client-cert-auth",
                self.peer_client_cert_auth,
                "member",
                "--peer-trusted-ca-file",
            ),
        ] {
            if given == Some(false) {
                faults.push(format!("{flag}=false: over https every {whose} must present a certificate signed by {ca}; remove the flag"));
            }
        }
        let clients = listen("--listen-client-urls", &self.listen_client_urls, &mut faults);
        let peers = listen("--listen-peer-urls", &self.listen_peer_urls, &mut faults);
        let metrics =
            listen_anywhere("--listen-metrics-urls", &self.listen_metrics_urls, &mut faults);
        let secure = |listens: &[Listen]| listens.iter().any(|listen| listen.secure);
        if secure(&clients) && client_tls.is_none() {
            faults.push(
                "--listen-client-urls: https needs --cert-file, --key-file and --trusted-ca-file"
                    .into(),
            );
        }
        if secure(&metrics) && client_tls.is_none() {
            faults.push(
                "--listen-metrics-urls: https needs --cert-file, --key-file and --trusted-ca-file"
                    .into(),
            );
        }
        if secure(&peers) && peer_tls.is_none() {
            faults.push("--listen-peer-urls: https needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file".into());
        }
        let config = self.config(&peer_tls, &mut faults);
        if let Err(error) = config.validate() {
            faults.extend(error.0);
        }
        if faults.is_empty() {
            Ok(Settings { config, clients, peers, metrics, client_tls })
        } else {
            Err(Faults(faults))
        }
    }

    fn config(&self, peer_tls: &Option<Tls>, faults: &mut Vec<String>) -> Config {
        let mut config = Config::new(&self.name, &self.data_dir);
        config.force_new_cluster = self.force_new_cluster.unwrap_or(false);
        config.client_urls = advertised(
            "--advertise-client-urls",
            &self.advertise_client_urls,
            &self.listen_client_urls,
            faults,
        );
        config.peer_urls = advertised(
            "--initial-advertise-peer-urls",
            &self.initial_advertise_peer_urls,
            &self.listen_peer_urls,
            faults,
        );
        config.initial_cluster = initial_cluster(&self.initial_cluster, faults);
        config.cluster_token.clone_from(&self.initial_cluster_token);
        config.witness = self.witness;
        config.engine = self.store_engine;
        config.heartbeat_ms = self.heartbeat_interval;
        config.election_timeout_ms = self.election_timeout;
        self.limits(&mut config, faults);
        if self.initial_cluster_state == ClusterState::Existing {
            config.initial_state = InitialState::Existing;
            if self.initial_cluster.is_empty() {
                faults.push("--initial-cluster-state=existing: --initial-cluster must name this member and at least one \
                     running member, as printed by `etcdctl member add`".into());
            }
        }
        let https = |url: &String| url.starts_with("https://");
        let others = config.initial_cluster.iter().flat_map(|member| &member.peer_urls);
        if peer_tls.is_none() && others.clone().any(https) {
            faults.push("--initial-cluster: https needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file".into());
        }
        config.peer_tls = peer_tls.as_ref().and_then(|tls| {
            let identity =
                Identity { cert_pem: tls.cert_pem.clone(), key_pem: tls.key_pem.clone() };
            let read = PeerTls::new(&tls.ca_pem, &identity);
            read.map_err(|error| {
                faults.push(format!(
                    "--peer-cert-file, --peer-key-file or --peer-trusted-ca-file: {error}"
                ))
            })
            .ok()
        });
        config
    }
}

impl StoreArgs {
    fn limits(&self, config: &mut Config, faults: &mut Vec<String>) {
        config.snapshot_entries = self.snapshot_count;
        config.quota_bytes = match self.quota_backend_bytes {
            // etcd's -1 is no quota, and 0 its own default, which here is none.
            None | Some(..=0) => None,
            Some(bytes) => u64::try_from(bytes).ok(),
        };
        config.max_request_bytes = self.max_request_bytes;
        config.max_txn_ops = self.max_txn_ops;
        // A segment holds two of the largest requests.
        let segment = (self.max_request_bytes as u64).saturating_mul(2);
        config.log_segment_bytes = config.log_segment_bytes.max(segment);
        config.watch_progress_interval = self.experimental_watch_progress_notify_interval;
        match compaction(self.auto_compaction_mode, &self.auto_compaction_retention) {
            Ok(compaction) => config.auto_compaction = compaction,
            Err(fault) => faults.push(format!("--auto-compaction-retention: {fault}")),
        }
    }

    /// What is logged, for where SKIFF_LOG says nothing.
    pub fn log_filter(&self) -> &'static str {
        match self.log_level {
            LogLevel::Debug => "debug,openraft=warn,h2=warn,hyper=info,rustls=info",
            LogLevel::Info => "info,openraft=error,h2=warn",
            LogLevel::Warn => "warn,openraft=error",
            LogLevel::Error | LogLevel::Panic | LogLevel::Fatal => "error",
        }
    }
}

/// etcd's reading: a number without a unit is of hours, or of revisions.
fn compaction(mode: CompactionMode, retention: &str) -> Result<Option<AutoCompaction>, String> {
    let number = retention.parse::<u32>();
    if number == Ok(0) {
        return Ok(None);
    }
    match (mode, number) {
        (CompactionMode::Revision, Ok(kept)) => Ok(Some(AutoCompaction::Revisions(kept.into()))),
        (CompactionMode::Revision, Err(_)) => Err(format!(
            "{retention:?} must be a number of revisions with --auto-compaction-mode=revision"
        )),
        (CompactionMode::Periodic, Ok(hours)) => {
            Ok(Some(AutoCompaction::Periodic(Duration::from_secs(u64::from(hours) * 3600))))
        }
        (CompactionMode::Periodic, Err(_)) => {
            let kept = values::duration(retention)?;
            Ok((!kept.is_zero()).then_some(AutoCompaction::Periodic(kept)))
        }
    }
}

/// All three files or none.
fn tls(flags: [&str; 3], files: [&Option<PathBuf>; 3], faults: &mut Vec<String>) -> Option<Tls> {
    if files.iter().all(|file| file.is_none()) {
        return None;
    }
    let before = faults.len();
    let mut texts = Vec::new();
    for (flag, file) in flags.iter().zip(files) {
        match file
            .as_ref()
            .map(|path| skiff_kit::text::read(path, skiff_kit::text::Format::Commented))
        {
            Some(Ok(text)) => texts.push(text),
            Some(Err(error)) => {
                let path = file.as_deref().unwrap_or_else(|| "".as_ref()).display();
                faults.push(format!("{flag} {path}: {error}"));
            }
            None => {
                faults.push(format!("{flag} is missing: {} must be set together", flags.join(", ")))
            }
        }
    }
    let [cert_pem, key_pem, ca_pem] = <[String; 3]>::try_from(texts).ok()?;
    (faults.len() == before).then_some(Tls { cert_pem, key_pem, ca_pem })
}

/// Host and port of a URL without a path, and whether it is https.
fn split(url: &str) -> Result<(&str, u16, bool), String> {
    let (rest, secure) = if let Some(rest) = url.strip_prefix("https://") {
        (rest, true)
    } else if let Some(rest) = url.strip_prefix("http://") {
        (rest, false)
    } else {
        return Err(format!("{url} must begin with http:// or https://"));
    };
    let parts = rest.trim_end_matches('/').rsplit_once(':');
    let parts = parts.and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
    match parts {
        Some((host, port)) if !host.is_empty() && !host.contains('/') => Ok((host, port, secure)),
        _ => Err(format!("{url} must be scheme://host:port, as in http://127.0.0.1:2380")),
    }
}

fn is_loopback(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// A URL that others may use, checked.
fn check(flag: &str, url: &str, faults: &mut Vec<String>) -> Option<(String, u16, bool)> {
    match split(url) {
        Ok((host, _, false)) if !is_loopback(host) => {
            faults.push(format!(
                "{flag} {url}: plain http is for loopback only; use https:// with certificates"
            ));
            None
        }
        Ok((host, port, secure)) => Some((host.to_owned(), port, secure)),
        Err(fault) => {
            faults.push(format!("{flag} {fault}"));
            None
        }
    }
}

fn listen(flag: &str, urls: &[String], faults: &mut Vec<String>) -> Vec<Listen> {
    let checked: Vec<_> = urls.iter().filter(|url| check(flag, url, faults).is_some()).collect();
    listen_anywhere(flag, checked, faults)
}

/// Also with plain http: for what tells nothing of the data.
fn listen_anywhere<'a>(
    flag: &str,
    urls: impl IntoIterator<Item = &'a String>,
    faults: &mut Vec<String>,
) -> Vec<Listen> {
    let mut listens = Vec::new();
    for url in urls {
        let (host, port, secure) = match split(url) {
            Ok(parts) => parts,
            Err(fault) => {
                faults.push(format!("{flag} {fault}"));
                continue;
            }
        };
        let host = host.replace("localhost", "127.0.0.1");
        match format!("{host}:{port}").parse() {
            Ok(address) => listens.push(Listen { address, secure }),
            Err(_) => faults.push(format!("{flag} {url}: {host} is not an IP address")),
        }
    }
    listens
}

fn advertised(
    flag: &str,
    urls: &[String],
    listen: &[String],
    faults: &mut Vec<String>,
) -> Vec<String> {
    let given = if urls.is_empty() { listen } else { urls };
    if !urls.is_empty() {
        for url in urls {
            check(flag, url, faults);
        }
    } else if listen.iter().any(|url| url.contains("://0.0.0.0:") || url.contains("://[::]:")) {
        faults.push(format!("{flag} is required when listening on 0.0.0.0 or [::]"));
    }
    given.iter().map(|url| url.trim_end_matches('/').to_owned()).collect()
}

/// A name that is given several times has several URLs.
fn initial_cluster(members: &[String], faults: &mut Vec<String>) -> Vec<InitialMember> {
    let mut cluster: Vec<InitialMember> = Vec::new();
    for member in members {
        let Some((name, url)) = member.split_once('=') else {
            faults.push(format!("--initial-cluster {member}: must be NAME=URL"));
            continue;
        };
        check("--initial-cluster", url, faults);
        let url = url.trim_end_matches('/').to_owned();
        match cluster.iter_mut().find(|member| member.name == name) {
            Some(member) => member.peer_urls.push(url),
            None => cluster.push(InitialMember { name: name.to_owned(), peer_urls: vec![url] }),
        }
    }
    cluster
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        store: StoreArgs,
    }

    fn parse(args: &str) -> Result<Settings, Vec<String>> {
        let words = std::iter::once("store").chain(args.split_whitespace());
        Program::parse_from(words).store.settings().map_err(|faults| faults.0)
    }

    #[test]
    fn a_member_of_three() {
        let settings = parse(
            "--name b --listen-client-urls http://127.0.0.1:12379 \
             --listen-peer-urls http://127.0.0.1:12380 \
             --initial-cluster a=http://127.0.0.1:22380,b=http://127.0.0.1:12380",
        );
        let settings = settings.unwrap_or_else(|faults| panic!("{faults:?}"));
        assert_eq!(settings.config.peer_urls, ["http://127.0.0.1:12380"]);
        assert_eq!(settings.config.client_urls, ["http://127.0.0.1:12379"]);
        assert_eq!(settings.config.initial_cluster.len(), 2);
        assert_eq!(settings.peers[0].address.port(), 12380);
    }

    #[test]
    fn all_faults_at_once_with_how_to_mend_them() {
        let faults = parse(
            "--listen-client-urls http://10.0.0.1:2379 --listen-peer-urls https://10.0.0.1:2380 \
             --initial-cluster a --initial-cluster-state existing --cert-file /nowhere/cert \
             --election-timeout 300",
        );
        let faults = faults.err().expect("refused");
        for expected in [
            "--cert-file /nowhere/cert: No such file or directory",
            "--key-file is missing: --cert-file, --key-file, --trusted-ca-file must be set together",
            "--listen-client-urls http://10.0.0.1:2379: plain http is for loopback only",
            "--listen-peer-urls: https needs --peer-cert-file",
            "--initial-cluster a: must be NAME=URL",
            "election timeout: must be at least five heartbeat intervals",
        ] {
            assert!(faults.iter().any(|fault| fault.contains(expected)), "{expected}: {faults:#?}");
        }
    }

    /// The flags of a static pod that kubeadm writes, and those of its newer one.
    #[test]
    fn kubeadms_flags() {
        let settings = parse(
            "--name=node --data-dir=/var/lib/etcd --listen-client-urls=http://127.0.0.1:2379 \
             --listen-metrics-urls=http://127.0.0.1:2381 --listen-peer-urls=http://127.0.0.1:2380 \
             --snapshot-count=10000 --client-cert-auth=true --peer-client-cert-auth=true \
             --experimental-initial-corrupt-check=true \
             --experimental-watch-progress-notify-interval=5s",
        );
        let settings = settings.unwrap_or_else(|faults| panic!("{faults:?}"));
        assert_eq!(settings.metrics[0].address.port(), 2381);
        assert_eq!(settings.config.snapshot_entries, Some(10_000));
        assert_eq!(settings.config.watch_progress_interval, Duration::from_secs(5));
        let newer =
            parse("--feature-gates=InitialCorruptCheck=true --watch-progress-notify-interval=5s");
        let newer = newer.unwrap_or_else(|faults| panic!("{faults:?}"));
        assert_eq!(newer.config.watch_progress_interval, Duration::from_secs(5));
    }

    #[test]
    fn what_operators_set() {
        let settings = parse(
            "--quota-backend-bytes=8589934592 --auto-compaction-mode=revision \
             --auto-compaction-retention=1000 --max-request-bytes=10485760 --max-txn-ops 1024 \
             --logger=zap --log-level=warn --enable-v2=false --strict-reconfig-check \
             --listen-metrics-urls http://0.0.0.0:2381",
        );
        let config = settings.unwrap_or_else(|faults| panic!("{faults:?}")).config;
        assert_eq!(config.quota_bytes, Some(8 << 30));
        assert_eq!(config.auto_compaction, Some(AutoCompaction::Revisions(1000)));
        assert_eq!((config.max_request_bytes, config.max_txn_ops), (10 << 20, 1024));
        assert_eq!(config.log_segment_bytes, 20 << 20);
        let none = parse("--quota-backend-bytes=-1").unwrap_or_else(|faults| panic!("{faults:?}"));
        assert_eq!(none.config.quota_bytes, None);
    }

    #[test]
    fn how_much_history_is_kept() {
        let periodic = |text| compaction(CompactionMode::Periodic, text);
        let kept = |seconds| Ok(Some(AutoCompaction::Periodic(Duration::from_secs(seconds))));
        assert_eq!(periodic("1"), kept(3600));
        assert_eq!(periodic("5m"), kept(300));
        assert_eq!((periodic("0"), periodic("0s")), (Ok(None), Ok(None)));
        assert!(periodic("soon").is_err() && periodic("-1").is_err());
        assert!(compaction(CompactionMode::Revision, "5m").is_err());
    }

    #[test]
    fn bad_limits_are_refused_together() {
        let faults = parse(
            "--snapshot-count 0 --auto-compaction-retention soon --max-request-bytes 99999999 \
             --listen-metrics-urls 2381 --peer-client-cert-auth=false --max-txn-ops 0 \
             --experimental-watch-progress-notify-interval 1ms",
        );
        let faults = faults.err().expect("refused");
        for expected in [
            "snapshot entries: at least one is needed",
            "--auto-compaction-retention: \"soon\" must be a duration such as 10m",
            "largest request: must be at most 32 MiB",
            "--listen-metrics-urls 2381 must begin with http:// or https://",
            "--peer-client-cert-auth=false: over https every member must present a certificate",
            "transaction operations: at least one must be allowed",
            "watch progress: must be at least 100ms apart",
        ] {
            assert!(faults.iter().any(|fault| fault.contains(expected)), "{expected}: {faults:#?}");
        }
    }

    #[test]
    fn urls_have_a_host_and_a_port() {
        assert_eq!(split("https://a.example:2380/"), Ok(("a.example", 2380, true)));
        assert!(split("10.0.0.1:2380").is_err());
        assert!(split("http://10.0.0.1").is_err());
        assert!(is_loopback("[::1]") && is_loopback("localhost") && !is_loopback("10.0.0.1"));
    }
}
