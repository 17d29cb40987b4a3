//! A table with a single chain, which is replaced as a whole.

use skiff_host::nftables::Fingerprint;
use skiff_proto::fnv;

use super::exec;
use super::ruleset::Chain;
use crate::error::ProxyError;
use crate::model::settings::Family;

/// It exists in each IP family whose chain has rules.
pub struct ChainTable {
    name: &'static str,
    /// `None` if the kernel's state is unknown.
    written: Option<[(Family, Chain); 2]>,
    /// Of each family's table, after the last write.
    fingerprints: Vec<Fingerprint>,
    /// Another program has changed the rules, whatever the table's comment says.
    is_altered: bool,
}

impl ChainTable {
    pub fn new(name: &'static str) -> Self {
        Self { name, written: None, fingerprints: Vec::new(), is_altered: false }
    }

    /// Returns true if it changed the kernel's rules.
    pub fn write(&mut self, chain: impl Fn(Family) -> Chain) -> Result<bool, ProxyError> {
        let chains = [Family::Ipv4, Family::Ipv6].map(|family| (family, chain(family)));
        if self.written.as_ref() == Some(&chains) {
            return Ok(false);
        }
        self.written = None;
        let mut changed = false;
        for (family, chain) in &chains {
            if !self.is_altered && self.is_in_kernel(*family, chain)? {
                continue;
            }
            changed = true;
            match chain.rules.is_empty() {
                true => drop(exec::remove(*family, self.name)?),
                false => exec::load(&self.script(*family, chain))?,
            }
        }
        self.fingerprints = self.read_fingerprints()?;
        self.is_altered = false;
        self.written = Some(chains);
        Ok(changed)
    }

    /// Returns false if the next `write` has to restore the rules.
    pub fn verify(&mut self) -> Result<bool, ProxyError> {
        let Some(chains) = self.written.take() else { return Ok(true) };
        self.is_altered = self.read_fingerprints()? != self.fingerprints;
        if self.is_altered {
            return Ok(false);
        }
        for (family, chain) in &chains {
            if !self.is_in_kernel(*family, chain)? {
                return Ok(false);
            }
        }
        self.written = Some(chains);
        Ok(true)
    }

    /// Returns true if there was a table.
    pub fn remove(self) -> Result<bool, ProxyError> {
        Ok(exec::remove(Family::Ipv4, self.name)? | exec::remove(Family::Ipv6, self.name)?)
    }

    fn read_fingerprints(&self) -> Result<Vec<Fingerprint>, ProxyError> {
        [Family::Ipv4, Family::Ipv6]
            .iter()
            .map(|family| exec::fingerprint(*family, self.name))
            .collect()
    }

    fn script(&self, family: Family, chain: &Chain) -> String {
        let (table, digest) = (format!("table {} {}", family.nft(), self.name), digest(chain));
        format!("add {table}\ndelete {table}\n{table} {{\n\tcomment \"{digest}\"\n{chain}}}\n")
    }

    fn is_in_kernel(&self, family: Family, chain: &Chain) -> Result<bool, ProxyError> {
        if chain.rules.is_empty() {
            return Ok(!exec::has(family, self.name)?);
        }
        let exec::Observed { comment, rules } = exec::observe(family, self.name)?;
        Ok(comment == digest(chain) && rules.get(&chain.name) == Some(&chain.rules.len()))
    }
}

fn digest(chain: &Chain) -> String {
    format!("rules {:016x}", fnv::hash64(chain.to_string()))
}
