//! The configuration as the `cluster` crate takes it.

use std::net::IpAddr;
use std::sync::Arc;

use skiff_cluster::settings::ServerSettings;

use super::ServerConfig;

impl ServerConfig {
    pub fn cluster_settings(&self) -> Arc<ServerSettings> {
        Arc::new(ServerSettings {
            data_dir: self.data_dir.clone(),
            node_name: self.node_name.clone(),
            node_ip: self.node_ip,
            api_port: self.api.port(),
            peer_port: self.store_peer.port(),
            local_ips: self.local_ips(),
            api_names: self.api_names(),
            signing_duration: self.signing_duration,
            external_datastore: self.datastore.is_some(),
            shared: self.shared_settings(),
        })
    }

    /// The names and addresses that identify this API server. No node may have a certificate for them.
    pub fn reserved_names(&self) -> (Vec<String>, Vec<IpAddr>) {
        let (names, addresses) = self.api_names();
        (names, [self.node_ips(), addresses].concat())
    }

    fn api_names(&self) -> (Vec<String>, Vec<IpAddr>) {
        let service = format!("kubernetes.default.svc.{}", self.cluster_domain);
        let names = [
            "localhost",
            "kubernetes",
            "kubernetes.default",
            "kubernetes.default.svc",
            &service,
            &self.node_name,
        ];
        let mut names = names.map(str::to_owned).to_vec();
        // The `kubernetes` Service has the first address of the range.
        let mut addresses = vec![self.service_cidr.first().address(1)];
        for name in &self.tls_san {
            match name.parse() {
                Ok(address) => addresses.push(address),
                Err(_) => names.push(name.clone()),
            }
        }
        (names, addresses)
    }
}
