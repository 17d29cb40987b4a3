//! Which certificates each kind of process watches for their expiry.

use std::path::PathBuf;
use std::sync::Arc;

use skiff_apiserver::authn::oidc;
use skiff_cluster::expiry::publish::{self, Machine};
use skiff_cluster::expiry::{self, Certificate, inventory};
use skiff_kit::graph::Context;
use skiff_kit::pki::Ca;
use skiff_proto::expiry::Expiring;
use skiff_registry::config_file::registry_tls_settings;
use skiff_store::flags::StoreArgs;
use tokio::sync::watch;

use super::access::{Access, Component, component};
use crate::config::Components;
use crate::config::control_plane::{CertificateFiles, ControlPlane};

/// The watch runs until this is dropped. It is not a component, because an expired certificate may
/// keep the components from starting.
pub type Found = watch::Receiver<Vec<Expiring>>;

pub fn of_server(
    config: &ControlPlane,
    components: &Components,
    ca: watch::Receiver<Arc<Ca>>,
) -> Found {
    let settings = config.settings.clone();
    let files = config.certificate_files.clone();
    let registries = registries_file(components);
    let read = move || {
        let mut found = inventory::own_cas(&settings);
        found.extend(read_files(&files));
        found.extend(registries.iter().flat_map(read_registries));
        found
    };
    expiry::start(Box::new(read), Some(ca))
}

/// For an agent or a standalone component. `own` reads the further certificate of such a process.
pub fn of_client(
    components: &Components,
    own: impl Fn() -> Option<Certificate> + Send + Sync + 'static,
) -> Found {
    let registries = registries_file(components);
    let read = move || registries.iter().flat_map(read_registries).chain(own()).collect();
    expiry::start(Box::new(read), None)
}

pub fn of_store(args: &StoreArgs) -> Found {
    let files = CertificateFiles {
        cas: vec![
            ("--trusted-ca-file", args.trusted_ca_file.clone()),
            ("--peer-trusted-ca-file", args.peer_trusted_ca_file.clone()),
        ],
        chains: vec![
            ("--cert-file", args.cert_file.clone()),
            ("--peer-cert-file", args.peer_cert_file.clone()),
        ],
        authentication_config: None,
    };
    expiry::start(Box::new(move || read_files(&files)), None)
}

pub fn publisher(machine: Machine, found: Found) -> Component<Access> {
    component(|api: Access, part: Context| async move {
        part.ready()();
        part.shutdown.run_until_cancelled(publish::run(api.as_admin(), machine, found)).await;
        Ok(())
    })
}

fn registries_file(components: &Components) -> Option<PathBuf> {
    Some(components.kubelet.as_ref()?.setup.runtime.pull.registries_file.clone())
}

fn read_files(files: &CertificateFiles) -> Vec<Certificate> {
    let mut found = Vec::new();
    for (flag, path) in &files.cas {
        found.extend(path.as_ref().and_then(|path| inventory::ca_file(flag, path)));
    }
    for (flag, path) in &files.chains {
        found.extend(path.as_ref().and_then(|path| inventory::certificate_file(flag, path)));
    }
    if let Some(path) = &files.authentication_config {
        for (issuer, pem) in oidc::issuer_cas(&inventory::read(path).unwrap_or_default()) {
            found.extend(inventory::ca_bundle(&format!("issuer {issuer}"), path, &pem));
        }
    }
    found
}

fn read_registries(file: impl AsRef<std::path::Path>) -> Vec<Certificate> {
    let mut found = Vec::new();
    for (host, tls) in registry_tls_settings(file.as_ref()) {
        if let Some(path) = &tls.ca_file {
            found.extend(inventory::ca_file(&format!("ca_file of {host}"), path));
        }
        if let Some((path, _key)) = &tls.client_files {
            found.extend(inventory::certificate_file(&format!("cert_file of {host}"), path));
        }
    }
    found
}
