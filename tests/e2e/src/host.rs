//! A host made of a network namespace, joined to the machine by a veth pair.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use skiff_test_support::netns::{self, ip};

use crate::reservation::Reservation;
use crate::store::lan::Lan;

/// Removed with everything in it when dropped.
pub struct Host {
    pub name: String,
    pub address: String,
    /// The hostname of the programs that start from now on. `None` is the machine's.
    pub hostname: Option<String>,
    outside: String,
    /// Its /30 network and link name on the machine.
    _link: Option<Reservation>,
}

impl Host {
    /// Addresses are of 198.18.0.0/15, which RFC 2544 sets aside for tests of network devices.
    pub fn new(purpose: &str) -> Self {
        let is_free = |number| !Path::new(&format!("/sys/class/net/se{number}")).exists();
        let link = Reservation::new("link", 0..1 << 14, is_free);
        let number = link.number;
        let name = format!("skiff-e2e-{purpose}-{}-{number}", std::process::id());
        let (outside, inside) = (format!("se{number}"), format!("si{number}"));
        let [third, fourth] = (number * 4).to_be_bytes();
        let [gateway, address] = [1, 2].map(|host| format!("198.18.{third}.{}", fourth + host));
        let host = Self { name, address, hostname: None, outside, _link: Some(link) };
        let name = &host.name;
        netns::add(name);
        ip(&format!("link add {} type veth peer name {inside} netns {name}", host.outside));
        ip(&format!("addr add {gateway}/30 dev {}", host.outside));
        ip(&format!("link set {} up", host.outside));
        ip(&format!("-n {name} addr add {}/30 dev {inside}", host.address));
        ip(&format!("-n {name} link set {inside} up"));
        add_dead_end_route(name, &inside, "192.0.0.8");
        host
    }

    /// Gives it an IPv6 address, too, and a way out. Of fd00::/8, which RFC 4193 leaves to everybody.
    pub fn add_ipv6(&self) -> String {
        let (name, inside) = (&self.name, self.outside.replacen("se", "si", 1));
        let network = self.address.rsplit('.').take(2).collect::<Vec<_>>().join(":");
        let (address, gateway) = (format!("fd98:{network}::2"), format!("fd98:{network}::1"));
        ip(&format!("addr add {gateway}/64 dev {} nodad", self.outside));
        ip(&format!("-n {name} addr add {address}/64 dev {inside} nodad"));
        add_dead_end_route(name, &inside, "fe80::1");
        address
    }

    /// A host of a network that others have made, and remove if this does not.
    pub fn on(lan: &Lan, at: usize) -> Self {
        Self {
            name: lan.hosts[at].clone(),
            address: lan.address(at),
            hostname: None,
            outside: String::new(),
            _link: None,
        }
    }

    /// A command in the host's network. Only the network differs: mounts are the machine's,
    /// since control groups would vanish with another /sys.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name)).arg("--");
        if let Some(hostname) = &self.hostname {
            command.args([
                "unshare",
                "--uts",
                "sh",
                "-c",
                r#"hostname "$0" && exec "$@""#,
                hostname,
            ]);
        }
        command.arg(program);
        // A missing file replaces the configuration of a skiff package on the machine.
        command.env("SKIFF_CONFIG_FILE", "/nonexistent").stdin(Stdio::null());
        command
    }

    pub fn run(&self, program: &str, args: &[&str]) -> Output {
        self.command(program)
            .args(args)
            .output()
            .unwrap_or_else(|e| panic!("{program} does not start: {e}"))
    }

    /// What would tell that something was left: links and rules, as text.
    pub fn network_state(&self) -> String {
        let text = |args: &[&str]| {
            String::from_utf8_lossy(&self.run(args[0], &args[1..]).stdout).into_owned()
        };
        let links = text(&["ip", "-o", "link"]);
        let names: Vec<_> = links.lines().filter_map(|l| l.split(": ").nth(1)).collect();
        let rules: Vec<String> = text(&["iptables-save"])
            .lines()
            .filter(|l| {
                !l.starts_with('#') && !l.starts_with(':') && !l.starts_with('*') && *l != "COMMIT"
            })
            .map(str::to_owned)
            .collect();
        let chains: Vec<String> = text(&["iptables-save"])
            .lines()
            .filter(|l| l.starts_with(':') && l.contains("SKIFF"))
            .map(str::to_owned)
            .collect();
        let tables = text(&["nft", "list", "tables"]);
        let tables: Vec<_> = tables.lines().filter(|line| line.contains("skiff")).collect();
        format!(
            "links: {}\ntables: {}\nchains: {}\nrules: {}",
            names.join(" "),
            tables.join("\n"),
            chains.join("\n"),
            rules.join("\n")
        )
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if !self.outside.is_empty() {
            let _ = Command::new("ip")
                .args(["link", "del", &self.outside])
                .stderr(Stdio::null())
                .status();
        }
        netns::delete(&self.name);
    }
}

/// Adds a default route to a router that does not exist. Through the machine, packets for Services
/// and cluster DNS would reach a cluster that runs there.
fn add_dead_end_route(namespace: &str, link: &str, router: &str) {
    ip(&format!("-n {namespace} neighbor add {router} lladdr 02:00:00:00:00:01 dev {link}"));
    ip(&format!("-n {namespace} route add default via {router} dev {link} onlink"));
}
