//! The part of a server's configuration that concerns its place in the cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use crate::saved_settings::SavedSettings;

/// The files in `<data-dir>/tls` that are the same on all servers. Each key precedes its certificate.
pub const SHARED_FILES: [&str; 5] =
    ["cluster-ca.key", "cluster-ca.crt", "store-ca.key", "store-ca.crt", "service-account.key"];

#[derive(Debug, Clone)]
pub struct ServerSettings {
    pub data_dir: PathBuf,
    pub node_name: String,
    pub node_ip: IpAddr,
    pub api_port: u16,
    pub peer_port: u16,
    /// The loopback and node addresses, which all of this server's certificates contain.
    pub local_ips: Vec<IpAddr>,
    /// The DNS names and further addresses in the API server's certificate.
    pub api_names: (Vec<String>, Vec<IpAddr>),
    /// The lifetime of issued certificates.
    pub signing_duration: Duration,
    pub external_datastore: bool,
    /// The flags that joining machines copy, by name.
    pub shared: BTreeMap<String, String>,
    pub saved: SavedSettings,
}

impl ServerSettings {
    pub fn tls_dir(&self) -> PathBuf {
        self.data_dir.join("tls")
    }

    /// Where other machines reach the API.
    pub fn api_address(&self) -> SocketAddr {
        SocketAddr::new(self.node_ip, self.api_port)
    }

    /// Where other members reach the store.
    pub fn peer_url(&self) -> String {
        format!("https://{}", SocketAddr::new(self.node_ip, self.peer_port))
    }
}

#[cfg(test)]
impl ServerSettings {
    pub(crate) fn for_test(data_dir: &std::path::Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            node_name: "s1".into(),
            node_ip: [127, 0, 0, 1].into(),
            api_port: 6443,
            peer_port: 2380,
            local_ips: vec![[127, 0, 0, 1].into()],
            api_names: (vec!["s1".into()], Vec::new()),
            signing_duration: Duration::from_secs(3600),
            external_datastore: false,
            shared: BTreeMap::new(),
            saved: SavedSettings::default(),
        }
    }
}
