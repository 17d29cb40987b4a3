//! The table that drops packets to unused addresses of the Service CIDRs, in every mode but `iptables`.
//!
//! It hooks into postrouting. That is after DNAT, whether skiff's or another proxy's, and before the
//! kernel keeps a new conntrack entry. So the client's next packet is looked up again.

use skiff_kit::cidr::Cidr;
use skiff_proto::fnv;

use super::exec;
use super::ruleset::Chain;
use crate::error::ProxyError;
use crate::kernel::monitor::Announcement;
use crate::model::service_cidrs::UNUSED;
use crate::model::settings::Family;

pub const TABLE: &str = "skiff-service-cidrs";
const FAMILIES: [Family; 2] = [Family::Ipv4, Family::Ipv6];

/// The table of each IP family that has a Service CIDR.
#[derive(Default)]
pub struct ServiceCidrs {
    /// `None` if the kernel's state is unknown.
    written: Option<Vec<Cidr>>,
}

impl ServiceCidrs {
    /// Returns true if it changed the kernel's rules.
    pub fn write(&mut self, cidrs: &[Cidr]) -> Result<bool, ProxyError> {
        if self.written.as_deref() == Some(cidrs) {
            return Ok(false);
        }
        self.written = None;
        let mut changed = false;
        for family in FAMILIES {
            let chain = chain(family, cidrs);
            if is_in_kernel(family, &chain)? {
                continue;
            }
            changed = true;
            match chain.rules.is_empty() {
                true => drop(exec::remove(family, TABLE)?),
                false => exec::load(&script(family, &chain))?,
            }
        }
        self.written = Some(cidrs.to_vec());
        Ok(changed)
    }

    /// Returns false if the next `write` has to restore the rules.
    pub fn verify(&mut self) -> Result<bool, ProxyError> {
        let Some(cidrs) = self.written.take() else { return Ok(true) };
        for family in FAMILIES {
            if !is_in_kernel(family, &chain(family, &cidrs))? {
                return Ok(false);
            }
        }
        self.written = Some(cidrs);
        Ok(true)
    }
}

/// The node's own addresses are exempt: the DNS server's, and those of the `ipvs` and `userspace` modes.
fn chain(family: Family, cidrs: &[Cidr]) -> Chain {
    let cidrs = cidrs.iter().filter(|cidr| family.holds(cidr.base()));
    let rule = |cidr| format!("{} daddr {cidr} fib daddr type != local drop", family.nft());
    let hook = Some("type filter hook postrouting priority filter".to_owned());
    Chain { name: UNUSED.to_owned(), hook, rules: cidrs.map(rule).collect() }
}

fn digest(chain: &Chain) -> String {
    format!("rules {:016x}", fnv::hash64(chain.to_string()))
}

fn script(family: Family, chain: &Chain) -> String {
    let (table, digest) = (format!("table {} {TABLE}", family.nft()), digest(chain));
    format!("add {table}\ndelete {table}\n{table} {{\n\tcomment \"{digest}\"\n{chain}}}\n")
}

fn is_in_kernel(family: Family, chain: &Chain) -> Result<bool, ProxyError> {
    if chain.rules.is_empty() {
        return Ok(!exec::has(family, TABLE)?);
    }
    let observed = exec::observe(family, TABLE)?;
    Ok(observed.comment == digest(chain) && observed.rules.get(UNUSED) == Some(&chain.rules.len()))
}

pub fn concerns(announced: &Announcement) -> bool {
    exec::is_about(announced, TABLE)
}

/// Removes the tables. Returns true if there was one.
pub fn clean_up() -> Result<bool, ProxyError> {
    Ok(exec::remove(Family::Ipv4, TABLE)? | exec::remove(Family::Ipv6, TABLE)?)
}
