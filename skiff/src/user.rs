//! `skiff kubeconfig`: lets somebody else in, by a certificate that names them and their group.
//! What they may do there, roles say.

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use skiff_client::grpc::Server;
use skiff_client::kubeconfig::Kubeconfig;
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};

use crate::config::DATA_DIR;

#[derive(Debug, Args)]
pub struct KubeconfigArgs {
    /// User name, as role bindings refer to it
    #[arg(long, value_name = "NAME")]
    user: String,
    /// Group that the user belongs to
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// Host name or IP address for which the certificate is also valid as a server certificate.
    /// `skiff kubelet` and `skiff ingress` need those of their machine. Repeatable
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// URL of the API server to put in the kubeconfig
    #[arg(long, value_name = "URL", default_value = "https://127.0.0.1:6443")]
    server: String,
    /// Data directory of the server, which holds the CA key
    #[arg(long, default_value = DATA_DIR, value_name = "DIR")]
    data_dir: PathBuf,
    /// Write the kubeconfig to this file, readable only by its owner [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub fn run(args: KubeconfigArgs) -> anyhow::Result<i32> {
    if args.group.len() > 1 {
        bail!(
            "a certificate can name only one group: pass --group once, or bind roles to the user"
        );
    }
    let tls = args.data_dir.join("tls");
    if !tls.join("cluster-ca.key").exists() {
        bail!("no cluster CA found in {}: run this on a server, or set --data-dir", tls.display());
    }
    let ca = Ca::load_or_create(&tls, "cluster-ca")?;
    let mut request = Request {
        common_name: args.user.clone(),
        organization: args.group.into_iter().next(),
        ..Request::default()
    };
    for host in args.host {
        match host.parse() {
            Ok(address) => request.ips.push(address),
            Err(_) => request.dns_names.push(host),
        }
    }
    let identity = ca.issue(&request, LEAF_LIFETIME)?;
    let kubeconfig = Kubeconfig::single(
        &args.user,
        &Server {
            url: args.server,
            ca_pem: ca.cert_pem,
            cert_pem: identity.cert_pem,
            key_pem: identity.key_pem,
            ..Server::default()
        },
    );
    match args.output {
        Some(path) => kubeconfig.write(&path).context("write the kubeconfig")?,
        None => skiff_cli::out::print(format_args!("{}", kubeconfig.text()?)),
    }
    Ok(0)
}
