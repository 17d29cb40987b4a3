//! Host ports: ports of the node that lead to a container of the network, `runtimeConfig.portMappings` as upstream's
//! portmap plugin has them.
//!
//! What is wanted lies in one small file an attachment beside the leases; the rules are rendered from all of them
//! and brought in as one transaction, so that an ADD, a DEL and a repair after somebody's flush are the same thing.
//!
//! ```text
//! PREROUTING, OUTPUT  to an address of the node -> SKIFF-HP-...
//!   SKIFF-HP-...  -p tcp --dport 8081 -> DNAT 10.42.0.5:8080
//! POSTROUTING -> SKIFF-HM-...
//!   SKIFF-HM-...  from the pods or from 127.0.0.1, to what came by that port -> MASQUERADE
//! ```
//!
//! Without iptables, the same rules are in an nftables table (`nftables`).

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};
use skiff_host::file::{self, Survives};

use crate::addr::Cidr;
use crate::conntrack;
use crate::error::CniError;
use crate::firewall::{self, jumps_to, restore};
use crate::ipam::lease::Holder;
use crate::names::host_port_chains;
use crate::nftables::{self, Table};

const FOLDER: &str = "hostports";
const LOCK_FILE: &str = "hostports.lock";
/// Where the chains are entered: base chain, and what a packet must be to enter.
const LOCAL: &str = "-m addrtype --dst-type LOCAL";

/// One mapping, in the words of the capability `portMappings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PortMapping {
    pub host_port: u16,
    pub container_port: u16,
    #[serde(default)]
    pub protocol: Protocol,
    /// Only on this address of the node; none, or the unspecified one, is all.
    #[serde(default, rename = "hostIP", skip_serializing_if = "String::is_empty")]
    pub host_ip: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    fn name(self) -> &'static str {
        match self {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
            Protocol::Sctp => "sctp",
        }
    }
}

/// What one attachment maps, as its file has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mapped {
    pub addresses: Vec<IpAddr>,
    pub ports: Vec<PortMapping>,
}

/// One mapping in one IP family.
struct Forward {
    protocol: &'static str,
    /// `None` stands for all addresses of the node.
    host_ip: Option<IpAddr>,
    host_port: u16,
    target: SocketAddr,
}

fn forwards(ipv4: bool, all: &[Mapped]) -> Vec<Forward> {
    let mut forwards = Vec::new();
    for mapped in all {
        let Some(address) = mapped.addresses.iter().find(|a| a.is_ipv4() == ipv4) else { continue };
        for port in &mapped.ports {
            let host_ip: Option<IpAddr> = port.host_ip.parse().ok();
            if host_ip.is_none_or(|ip| ip.is_ipv4() == ipv4) {
                forwards.push(Forward {
                    protocol: port.protocol.name(),
                    host_ip: host_ip.filter(|ip| !ip.is_unspecified()),
                    host_port: port.host_port,
                    target: SocketAddr::new(*address, port.container_port),
                });
            }
        }
    }
    forwards
}

/// The clients that a container could not answer without masquerading.
fn masqueraded_sources(ipv4: bool, subnets: &[Cidr]) -> Vec<String> {
    let loopback = if ipv4 { "127.0.0.0/8" } else { "::1/128" };
    let own = subnets.iter().filter(|subnet| subnet.is_ipv4() == ipv4);
    own.map(Cidr::to_string).chain([loopback.to_owned()]).collect()
}

/// The rules of both chains in one family: translation, masquerade.
pub fn rules(
    network: &str,
    ipv4: bool,
    subnets: &[Cidr],
    all: &[Mapped],
) -> (Vec<String>, Vec<String>) {
    let (nat, masquerade) = host_port_chains(network);
    let (mut to, mut back) = (Vec::new(), Vec::new());
    for Forward { protocol, host_ip, host_port, target } in forwards(ipv4, all) {
        let dst = host_ip.map_or(String::new(), |ip| format!(" -d {ip}"));
        to.push(format!(
            "-A {nat}{dst} -p {protocol} -m {protocol} --dport {host_port} -j DNAT --to-destination {target}"
        ));
        // The original port tells these from connections that a Service brought to the same place.
        let came = format!("-m conntrack --ctstate DNAT --ctorigdstport {host_port}");
        let (address, port) = (target.ip(), target.port());
        for source in masqueraded_sources(ipv4, subnets) {
            back.push(format!(
                "-A {masquerade} -s {source} -d {address} -p {protocol} -m {protocol} --dport {port} {came} -j MASQUERADE"
            ));
        }
    }
    (to, back)
}

/// The same rules for nftables.
fn table(network: &str, ipv4: bool, subnets: &[Cidr], all: &[Mapped]) -> Table {
    let (nat, masquerade) = host_port_chains(network);
    let (mut table, ip) = (Table::empty(ipv4, vec![nat, masquerade]), nftables::family(ipv4));
    for Forward { protocol, host_ip, host_port, target } in forwards(ipv4, all) {
        let only = host_ip.map_or(String::new(), |address| format!("{ip} daddr {address} "));
        let rule =
            format!("{only}{protocol} dport {host_port} fib daddr type local dnat to {target}");
        table.destination_rules.push(rule);
        let (address, port) = (target.ip(), target.port());
        for source in masqueraded_sources(ipv4, subnets) {
            table.source_rules.push(format!(
                "{ip} saddr {source} {ip} daddr {address} {protocol} dport {port} ct status dnat ct original proto-dst {host_port} masquerade"
            ));
        }
    }
    table
}

/// The batch that makes both chains right with one jump from each place; `old` are the jumps there now. Without a
/// rule, the chains go.
pub fn render(network: &str, to: &[String], back: &[String], old: &[String]) -> String {
    let (nat, masquerade) = host_port_chains(network);
    let mut lines =
        vec!["*nat".to_owned(), format!(":{nat} - [0:0]"), format!(":{masquerade} - [0:0]")];
    lines.extend(old.iter().map(|rule| rule.replacen("-A ", "-D ", 1)));
    if to.is_empty() {
        lines.extend([format!("-X {nat}"), format!("-X {masquerade}")]);
    } else {
        lines.extend(to.iter().chain(back).cloned());
        let comment = comment(network, to, back);
        let note = format!("-m comment --comment \"{comment}\"");
        for base in ["PREROUTING", "OUTPUT"] {
            lines.push(format!("-A {base} {LOCAL} {note} -j {nat}"));
        }
        lines.push(format!("-A POSTROUTING {note} -j {masquerade}"));
    }
    lines.push("COMMIT\n".to_owned());
    lines.join("\n")
}

fn comment(network: &str, to: &[String], back: &[String]) -> String {
    firewall::comment(network, &[to, back].concat())
}

/// The host ports of one network, locked for as long as this value lives.
pub struct HostPorts {
    network: String,
    dir: PathBuf,
    _lock: Flock<File>,
}

impl HostPorts {
    pub fn open(data_dir: &Path, network: &str) -> Result<HostPorts, CniError> {
        let dir = data_dir.join(network).join(FOLDER);
        fs::create_dir_all(&dir).map_err(failed("create the directory", &dir))?;
        let path = data_dir.join(network).join(LOCK_FILE);
        let file = File::options().create(true).truncate(false).write(true).open(&path);
        let file = file.map_err(failed("open the lock", &path))?;
        let lock = Flock::lock(file, FlockArg::LockExclusive)
            .map_err(|(_, errno)| failed("lock", &path)(io::Error::from(errno)))?;
        Ok(HostPorts { network: network.to_owned(), dir, _lock: lock })
    }

    /// None where no attachment ever mapped a port: the usual case costs nothing. A port is noted under the lock, so
    /// without the lock's file there is none.
    pub fn open_existing(data_dir: &Path, network: &str) -> Result<Option<HostPorts>, CniError> {
        let dir = data_dir.join(network);
        match dir.join(FOLDER).is_dir() && dir.join(LOCK_FILE).exists() {
            true => HostPorts::open(data_dir, network).map(Some),
            false => Ok(None),
        }
    }

    /// Notes what the holder maps and brings the rules in. Noted first: a kill in between must not leave rules
    /// that nobody knows of.
    pub fn map(&self, holder: &Holder, mapped: &Mapped, subnets: &[Cidr]) -> Result<(), CniError> {
        let path = self.path(holder);
        let text = serde_json::to_vec(mapped).map_err(|e| CniError::Decode(e.to_string()))?;
        file::replace(&path, &text, 0o644, Survives::Restart)
            .map_err(failed("write the host ports", &path))?;
        self.apply(subnets)?;
        forget_flows(mapped);
        Ok(())
    }

    /// Takes the holder's ports away; none is fine too.
    pub fn unmap(&self, holder: &Holder, subnets: &[Cidr]) -> Result<(), CniError> {
        let path = self.path(holder);
        match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            // A name that no file can have is a container that never mapped a port.
            Err(error) if error.kind() == io::ErrorKind::InvalidFilename => return Ok(()),
            _ => {}
        }
        // The rules go first: a failure leaves the file, and the next DEL tries again.
        let rest = self.mapped_but(Some(&path))?;
        self.write(&rest, subnets)?;
        fs::remove_file(&path).map_err(failed("remove the host ports", &path))
    }

    /// True if the holder's file is there and complete.
    pub fn has(&self, holder: &Holder) -> bool {
        fs::read(self.path(holder))
            .is_ok_and(|text| serde_json::from_slice::<Mapped>(&text).is_ok())
    }

    /// Who maps ports.
    pub fn holders(&self) -> Result<Vec<Holder>, CniError> {
        let named = |path: PathBuf| {
            let name = path.file_name()?.to_str()?.to_owned();
            let (ifname, container) = name.split_once(',')?;
            Some(Holder { container: container.to_owned(), ifname: ifname.to_owned() })
        };
        Ok(self.files()?.into_iter().filter_map(named).collect())
    }

    /// True if the kernel has the rules of the mapped ports, and no others.
    pub fn are_present(&self, subnets: &[Cidr]) -> Result<bool, CniError> {
        let all = self.mapped_but(None)?;
        for ipv4 in [true, false] {
            if !is_current(&self.network, ipv4, subnets, &all)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes the rules anew, whatever is there.
    pub fn apply(&self, subnets: &[Cidr]) -> Result<(), CniError> {
        self.write(&self.mapped_but(None)?, subnets)
    }

    fn write(&self, all: &[Mapped], subnets: &[Cidr]) -> Result<(), CniError> {
        for ipv4 in [true, false] {
            let (to, back) = rules(&self.network, ipv4, subnets, all);
            if to.is_empty() {
                remove_family(&self.network, ipv4)?;
                continue;
            }
            table(&self.network, ipv4, subnets, all).write_unless(|| {
                restore(ipv4, &render(&self.network, &to, &back, &old_jumps(&self.network, ipv4)?))
            })?;
        }
        Ok(())
    }

    fn mapped_but(&self, without: Option<&Path>) -> Result<Vec<Mapped>, CniError> {
        let mut all = Vec::new();
        for path in self.files()?.iter().filter(|path| Some(path.as_path()) != without) {
            let text = fs::read(path).map_err(failed("read the host ports", path))?;
            // A power loss may leave an empty file; its container is gone with it.
            all.extend(serde_json::from_slice::<Mapped>(&text).ok());
        }
        Ok(all)
    }

    fn files(&self) -> Result<Vec<PathBuf>, CniError> {
        let entries = fs::read_dir(&self.dir).map_err(failed("list", &self.dir))?;
        let hidden = |path: &PathBuf| {
            path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
        };
        let mut files: Vec<PathBuf> =
            entries.flatten().map(|entry| entry.path()).filter(|path| !hidden(path)).collect();
        files.sort();
        Ok(files)
    }

    fn path(&self, holder: &Holder) -> PathBuf {
        self.dir.join(format!("{},{}", holder.ifname, holder.container))
    }
}

fn is_current(
    network: &str,
    ipv4: bool,
    subnets: &[Cidr],
    all: &[Mapped],
) -> Result<bool, CniError> {
    let (to, back) = rules(network, ipv4, subnets, all);
    let table = table(network, ipv4, subnets, all);
    if to.is_empty() {
        return Ok(table.is_absent());
    }
    if table.exists() {
        return Ok(table.is_current());
    }
    let (nat, masquerade) = host_port_chains(network);
    if !firewall::has_rules(ipv4, &nat, &to) || !firewall::has_rules(ipv4, &masquerade, &back) {
        return Ok(false);
    }
    let comment = comment(network, &to, &back);
    for (base, chain) in [("PREROUTING", &nat), ("OUTPUT", &nat), ("POSTROUTING", &masquerade)] {
        if !matches!(&jumps_to(ipv4, base, chain)?[..], [jump] if jump.contains(&comment)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// True if the kernel has any host port rules of the network.
pub fn has_rules(network: &str) -> bool {
    [true, false].into_iter().any(|ipv4| !table(network, ipv4, &[], &[]).is_absent())
}

/// Removes a network's chains and the jumps to them; nothing there is fine too.
pub fn remove(network: &str) -> Result<bool, CniError> {
    Ok(remove_family(network, true)? | remove_family(network, false)?)
}

fn remove_family(network: &str, ipv4: bool) -> Result<bool, CniError> {
    let table = table(network, ipv4, &[], &[]);
    let is_in_iptables = table.is_in_iptables();
    if is_in_iptables {
        restore(ipv4, &render(network, &[], &[], &old_jumps(network, ipv4)?))?;
    }
    Ok(table.remove()? || is_in_iptables)
}

fn old_jumps(network: &str, ipv4: bool) -> Result<Vec<String>, CniError> {
    let (nat, masquerade) = host_port_chains(network);
    let mut old = jumps_to(ipv4, "PREROUTING", &nat)?;
    old.extend(jumps_to(ipv4, "OUTPUT", &nat)?);
    old.extend(jumps_to(ipv4, "POSTROUTING", &masquerade)?);
    Ok(old)
}

/// A flow of datagrams that was there before goes on to where it went: the kernel looks at the rules once a flow.
fn forget_flows(mapped: &Mapped) {
    let udp = mapped.ports.iter().filter(|port| port.protocol == Protocol::Udp);
    // On a kernel without this interface, an old flow ends after half a minute of silence.
    let _ = conntrack::delete_udp_flows(&udp.map(|port| port.host_port).collect::<Vec<_>>());
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CniError {
    let path = path.to_owned();
    move |source| CniError::Io { operation, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_batch() {
        let ports = serde_json::from_str(
            r#"[{"hostPort":8081,"containerPort":80,"protocol":"tcp"},
                {"hostPort":53,"containerPort":5353,"protocol":"udp","hostIP":"192.0.2.1"},
                {"hostPort":54,"containerPort":54,"protocol":"udp","hostIP":"fd00::1"}]"#,
        )
        .unwrap();
        let all = [Mapped { addresses: vec!["10.42.0.5".parse().unwrap()], ports }];
        let subnets = ["10.42.0.0/24".parse().unwrap()];
        let (to, back) = rules("pods", true, &subnets, &all);
        let (nat, masq) = host_port_chains("pods");
        let comment = comment("pods", &to, &back);
        let old = ["-A PREROUTING -j old".to_owned()];
        let came = |port: u16| format!("-m conntrack --ctstate DNAT --ctorigdstport {port}");
        let (first, second) = (came(8081), came(53));
        let expect = format!(
            "*nat\n\
             :{nat} - [0:0]\n\
             :{masq} - [0:0]\n\
             -D PREROUTING -j old\n\
             -A {nat} -p tcp -m tcp --dport 8081 -j DNAT --to-destination 10.42.0.5:80\n\
             -A {nat} -d 192.0.2.1 -p udp -m udp --dport 53 -j DNAT --to-destination 10.42.0.5:5353\n\
             -A {masq} -s 10.42.0.0/24 -d 10.42.0.5 -p tcp -m tcp --dport 80 {first} -j MASQUERADE\n\
             -A {masq} -s 127.0.0.0/8 -d 10.42.0.5 -p tcp -m tcp --dport 80 {first} -j MASQUERADE\n\
             -A {masq} -s 10.42.0.0/24 -d 10.42.0.5 -p udp -m udp --dport 5353 {second} -j MASQUERADE\n\
             -A {masq} -s 127.0.0.0/8 -d 10.42.0.5 -p udp -m udp --dport 5353 {second} -j MASQUERADE\n\
             -A PREROUTING -m addrtype --dst-type LOCAL -m comment --comment \"{comment}\" -j {nat}\n\
             -A OUTPUT -m addrtype --dst-type LOCAL -m comment --comment \"{comment}\" -j {nat}\n\
             -A POSTROUTING -m comment --comment \"{comment}\" -j {masq}\n\
             COMMIT\n"
        );
        assert_eq!(render("pods", &to, &back, &old), expect);
        let (to, back) = rules("pods", false, &subnets, &all);
        assert!(to.is_empty() && back.is_empty(), "the pod has no address of that family");
        assert!(render("pods", &to, &back, &[]).contains(&format!("-X {nat}\n-X {masq}\n")));
    }
}
