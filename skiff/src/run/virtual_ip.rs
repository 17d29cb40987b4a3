//! Connects the holder of the API's virtual IP to this host's network.

use std::net::IpAddr;
use std::sync::Arc;

use skiff_cluster::virtual_ip::plan;
use skiff_cluster::virtual_ip_holder::{self, Announcer, Host, Settings};
use skiff_kit::graph::Context;
use skiff_kit::tls::Live;
use skiff_proxy::announcer::virtual_ip::VirtualIp;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::access::{self, Access, Component};
use super::storage::Storage;
use crate::config::{Common, host_addresses};

/// `certificate` is the API server's, and `renew` has it issued again. `announced` informs the API server.
pub fn component(
    common: Arc<Common>,
    flag: plan::Flag,
    certificate: Arc<Live>,
    renew: Arc<Notify>,
    announced: watch::Sender<skiff_apiserver::join::VirtualIp>,
    problem: watch::Sender<Option<String>>,
) -> Component<(Storage, Access)> {
    let settings = Settings {
        node_name: common.node_name.clone(),
        data_dir: common.dirs.data_dir.clone(),
        api_port: common.ports.api.port(),
        flag,
        certificate,
        renew,
        announced,
        problem,
    };
    access::component(move |(storage, api): (Storage, Access), part: Context| {
        let host = Box::new(Network(common));
        virtual_ip_holder::run(settings, host, storage.kv, storage.members, api.as_admin(), part)
    })
}

struct Network(Arc<Common>);

impl Host for Network {
    fn addresses(&self) -> Vec<IpAddr> {
        host_addresses()
    }

    fn conflict(&self, address: IpAddr) -> Option<String> {
        self.0.virtual_ip_conflict(address)
    }

    fn open(&self, address: IpAddr) -> anyhow::Result<Box<dyn Announcer>> {
        Ok(Box::new(Address(VirtualIp::open(address)?)))
    }
}

struct Address(VirtualIp);

impl Announcer for Address {
    fn is_connected(&self) -> bool {
        self.0.is_connected()
    }

    fn hold(&self, deadline: Instant) -> anyhow::Result<()> {
        Ok(self.0.hold(deadline)?)
    }

    fn release(&self) {
        self.0.release();
    }
}
