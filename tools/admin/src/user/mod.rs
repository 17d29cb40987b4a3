//! `skiff kubeconfig`: issues a client certificate, and writes it to a new or an existing kubeconfig.

pub mod merge;
pub mod plan;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, bail};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use skiff_cli::Global;
use skiff_client::grpc::Server;
use skiff_client::kubeconfig::Kubeconfig;
use skiff_cluster::certificates::{ADMIN, MASTERS};
use skiff_cluster::directories::{DATA_DIR, KUBECONFIG};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};

const DEFAULT_URL: &str = "https://127.0.0.1:6443";

#[derive(Debug, Args)]
pub struct KubeconfigArgs {
    /// Add the cluster to ~/.kube/config, or to the first file in $KUBECONFIG, and make it the
    /// current context. Under sudo, the file of the user who ran sudo is changed
    #[arg(long, conflicts_with = "output")]
    merge: bool,
    /// Name of the context, cluster and user entries [default: the user name, or with `--merge`,
    /// skiff or USER@skiff]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    context: Option<String>,
    /// With `--merge`, replace entries of the same name that belong to another cluster
    #[arg(long, requires = "merge", conflicts_with = "output")]
    overwrite: bool,
    /// User name, as role bindings refer to it [default with `--merge`: the administrator]
    #[arg(long, value_name = "NAME", required_unless_present = "merge")]
    user: Option<String>,
    /// Group that the user belongs to
    #[arg(long, value_name = "NAME", requires = "user")]
    group: Vec<String>,
    /// Host name or IP address for which the certificate is also valid as a server certificate.
    /// `skiff kubelet` and `skiff ingress` need those of their machine. Repeatable
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// URL of the API server to put in the kubeconfig [default: the virtual IP, otherwise the URL
    /// in /etc/skiff/skiff.yaml, otherwise https://127.0.0.1:6443]
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    /// Data directory of the server, which holds the CA key
    #[arg(long, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// Write the kubeconfig to this file, readable only by its owner [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

impl KubeconfigArgs {
    /// For a cluster whose server keeps its data in `data_dir`, and is reached at `url`. `--merge`
    /// never replaces `admin_context`: as the value of `--context`, it only selects the cluster.
    pub fn for_cluster(mut self, data_dir: PathBuf, url: String, admin_context: &str) -> Self {
        if self.merge {
            self.context.take_if(|name| name == admin_context);
        }
        Self { data_dir, server: self.server.or(Some(url)), ..self }
    }
}

pub fn run(global: &Global, args: KubeconfigArgs) -> anyhow::Result<i32> {
    if !args.merge && global.namespace.is_some() {
        skiff_cli::out::tell(format_args!("Warning: --namespace has no effect without --merge\n"));
    }
    if args.group.len() > 1 {
        bail!(
            "a certificate can name only one group: pass --group once, or bind roles to the user"
        );
    }
    let ca = load_ca(&args.data_dir.join("tls"))?;
    let (user, organization) = match &args.user {
        Some(user) => (user.as_str(), args.group.into_iter().next()),
        None => (ADMIN, Some(MASTERS.to_owned())),
    };
    let mut request = Request { common_name: user.to_owned(), organization, ..Request::default() };
    for host in args.host {
        match host.parse() {
            Ok(address) => request.ips.push(address),
            Err(_) => request.dns_names.push(host),
        }
    }
    let identity = ca.issue(&request, LEAF_LIFETIME)?;
    warn_if_ca_ends_first(&ca)?;
    let server = Server {
        url: args.server.or_else(|| virtual_url(&args.data_dir)).unwrap_or_else(|| local_url(&ca)),
        ca_pem: ca.cert_pem,
        cert_pem: identity.cert_pem,
        key_pem: skiff_kit::pki::key::to_sec1(&identity.key_pem),
        ..Server::default()
    };
    if args.merge {
        let default = args.user.map_or_else(|| "skiff".to_owned(), |user| format!("{user}@skiff"));
        let naming = merge::Naming {
            is_explicit: args.context.is_some(),
            name: args.context.unwrap_or(default),
            overwrite: args.overwrite,
        };
        return merge::run(global, &server, &naming).map(|()| 0);
    }
    let kubeconfig = Kubeconfig::single(args.context.as_deref().unwrap_or(user), &server);
    match args.output {
        Some(path) => kubeconfig.write(&path).context("write the kubeconfig")?,
        None => skiff_cli::out::print(format_args!("{}", kubeconfig.text()?)),
    }
    Ok(0)
}

/// kubectl rejects an expired CA. skiff's client accepts it, so that it can still rotate the CA.
fn warn_if_ca_ends_first(ca: &Ca) -> anyhow::Result<()> {
    let end = skiff_kit::pki::expires_at(&ca.cert_pem)?;
    if end < SystemTime::now() + LEAF_LIFETIME {
        skiff_cli::out::tell(format_args!(
            "Warning: kubectl can use this kubeconfig only until {}, which is the end of the cluster CA. Run `{}`, \
             then create it again.\n",
            skiff_proto::Timestamp::seconds(end),
            skiff_command::admin("cert rotate-ca")
        ));
    }
    Ok(())
}

fn load_ca(tls: &Path) -> anyhow::Result<Ca> {
    match std::fs::File::open(tls.join("cluster-ca.key")).map_err(|error| error.kind()) {
        Err(ErrorKind::PermissionDenied) => {
            bail!("no permission to read the cluster CA in {}: run this with sudo", tls.display())
        }
        Err(_) => {
            bail!(
                "no cluster CA found in {}: run this on a server, or set --data-dir",
                tls.display()
            )
        }
        Ok(_) => Ok(Ca::load_or_create(tls, "cluster-ca")?),
    }
}

fn virtual_url(data_dir: &Path) -> Option<String> {
    let address = skiff_cluster::virtual_ip::load(data_dir)?;
    // A restored cluster may have moved to another network.
    if skiff_proxy::announcer::virtual_ip::neighbour(address.ip()).is_none() {
        let ip = address.ip();
        skiff_cli::out::tell(format_args!(
            "Warning: the virtual IP {ip} is in none of this host's networks, so the kubeconfig does not use it\n"
        ));
        return None;
    }
    Some(format!("https://{address}"))
}

/// The server's own kubeconfig has the address and port that it listens on.
fn local_url(ca: &Ca) -> String {
    let admin = Kubeconfig::load(Path::new(KUBECONFIG)).and_then(|admin| admin.to_endpoint(""));
    let admin = admin.ok().filter(|admin| admin.ca_pem == ca.cert_pem);
    admin.map_or_else(|| DEFAULT_URL.to_owned(), |admin| admin.url)
}
