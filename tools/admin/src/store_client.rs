//! The flags of commands that connect to the store instead of the API server.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use skiff_cluster::directories::DATA_DIR;
use skiff_command::Command;
use skiff_store::remote::{Flags, Options, Tls};

const DEFAULT_ENDPOINT: &str = "https://127.0.0.1:2379";

/// `--data-dir` for a printed command, unless it is the default.
pub fn data_dir_flag(data_dir: &Path) -> skiff_command::Flags {
    let other = Some(data_dir).filter(|dir| *dir != Path::new(DATA_DIR));
    skiff_command::Flags::default().path("--data-dir", other)
}

#[derive(Debug, Default, Args)]
pub struct StoreClientArgs {
    /// Data directory of the server. Its certificates are used to connect to the store
    #[arg(long, default_value = DATA_DIR, value_name = "DIR")]
    pub data_dir: PathBuf,
    /// Comma-separated client URLs of the store
    #[arg(
        long,
        value_name = "URL",
        value_delimiter = ',',
        default_value = DEFAULT_ENDPOINT
    )]
    pub endpoints: Vec<String>,
    /// CA certificate for verifying the store [default: <data-dir>/tls/store-ca.crt]
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Client certificate for the store [default: <data-dir>/tls/store-client.crt]
    #[arg(long, value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate [default: <data-dir>/tls/store-client.key]
    #[arg(long, value_name = "FILE")]
    pub key: Option<PathBuf>,
}

impl StoreClientArgs {
    /// A printed command for the same store.
    pub fn command(&self, verb: &'static str) -> Command {
        let endpoints = self.endpoints.iter().map(|url| skiff_kit::redact::urls(url));
        let endpoints = Vec::from_iter(endpoints).join(",");
        let flags = data_dir_flag(&self.data_dir)
            .value("--endpoints", Some(endpoints).filter(|urls| urls != DEFAULT_ENDPOINT))
            .path("--cacert", self.cacert.as_ref())
            .path("--cert", self.cert.as_ref())
            .path("--key", self.key.as_ref());
        skiff_command::host(verb).with(&flags)
    }

    pub fn options(&self) -> anyhow::Result<Options> {
        let flags = Flags { endpoint: "--endpoints", ca: "--cacert", cert: "--cert", key: "--key" };
        let read = |flag: &str, given: &Option<PathBuf>, default: &str| {
            let path = given.clone().unwrap_or_else(|| self.data_dir.join("tls").join(default));
            skiff_kit::text::read(&path, skiff_kit::text::Format::Commented)
                .with_context(|| format!("read {flag} {}", path.display()))
        };
        let tls = match self.endpoints.iter().any(|url| url.starts_with("https://")) {
            true => Some(Tls {
                ca_pem: read("--cacert", &self.cacert, "store-ca.crt")?,
                identity: Some((
                    read("--cert", &self.cert, "store-client.crt")?,
                    read("--key", &self.key, "store-client.key")?,
                )),
            }),
            false => None,
        };
        Ok(Options { endpoints: self.endpoints.clone(), tls, flags, ..Default::default() })
    }
}
