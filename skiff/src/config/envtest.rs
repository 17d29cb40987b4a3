//! The flags of envtest's `etcd` and `kube-apiserver`, which include those of `skiff store` and some of
//! `skiff server`.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use clap::Parser;
use skiff_apiserver::authn::oidc::Oidc;
use skiff_apiserver::authn::token::Issuer;
use skiff_local::envtest::apiserver::{read, variable};
use skiff_store::flags::StoreArgs;

use super::Faults;
use super::audit::{self, Audit, AuditArgs};
use super::oidc::{self, OidcArgs};
use super::service_accounts::{self, ServiceAccountArgs};

/// What the binary is when it runs through one of the links.
#[derive(Debug)]
pub enum Asset {
    Etcd(Box<Etcd>),
    Apiserver(Box<Apiserver>),
}

impl Asset {
    /// Returns `None` for any other program name. Exits on `--help` or an invalid flag.
    pub fn parse() -> Option<Self> {
        match Path::new(&std::env::args_os().next()?).file_name()?.to_str()? {
            "etcd" => Some(Self::Etcd(Parser::parse())),
            "kube-apiserver" => Some(Self::Apiserver(Parser::parse())),
            _ => None,
        }
    }
}

/// skiff's store, as the etcd of envtest
#[derive(Debug, Parser)]
#[command(name = "etcd", version, args_override_self = true)]
pub struct Etcd {
    #[command(flatten)]
    pub store: StoreArgs,
    /// Do not wait for the disk. A power failure can destroy the data
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    pub unsafe_no_fsync: Option<bool>,
}

/// skiff's API server, as the kube-apiserver of envtest. Set SKIFF_ENVTEST to gc or full to run
/// controllers too
#[derive(Debug, Parser)]
#[command(name = "kube-apiserver", version, args_override_self = true)]
pub struct Apiserver {
    #[command(flatten)]
    pub flags: skiff_local::envtest::flags::Flags,
    #[command(flatten)]
    service_accounts: ServiceAccountArgs,
    #[command(flatten)]
    oidc: OidcArgs,
    #[command(flatten)]
    audit: AuditArgs,
}

impl Apiserver {
    /// Checks all flags, and loads the settings that `skiff server` has too.
    pub fn config(&self) -> anyhow::Result<skiff_apiserver::Config> {
        let mut faults = Faults::default();
        self.flags.check(&variable("SKIFF_ENVTEST_IGNORE"), &mut faults);
        let node_port_range = faults.range(&self.flags.service_node_port_range);
        let accounts = service_accounts::checked(self.service_accounts.clone(), &mut faults);
        let oidc = oidc::checked(self.oidc.clone(), &mut faults);
        let audit = audit::checked(self.audit.clone(), &mut faults);
        faults.finish()?;

        let issuers = &accounts.service_account_issuer;
        let (url, key) = (issuers.first().zip(accounts.service_account_signing_key_file.as_ref()))
            .context(
                "--service-account-issuer and --service-account-signing-key-file are required",
            )?;
        let issuer = Issuer::with_options(url.clone(), &read(key)?, accounts.load()?)?;
        let oidc = oidc.map(|source| {
            Oidc::load(&source, issuers.clone(), Default::default())
                .context(format!("invalid {source}"))
        });
        Ok(skiff_apiserver::Config {
            node_port_range,
            tokens: Some(Arc::new(issuer)),
            oidc: oidc.transpose()?.map(Arc::new),
            audit: audit.as_ref().map(Audit::open).transpose()?,
            ..Default::default()
        })
    }
}
