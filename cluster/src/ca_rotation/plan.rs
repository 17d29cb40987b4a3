//! What an exchange of the authorities means for the files of one server. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skiff_kit::pki::{Successor, certificates};

/// As it is in the store, for all servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// When it began, in seconds since 1970.
    pub since: i64,
    /// Whether the authorities before are trusted beside the new ones.
    pub both: bool,
    /// By the names of their files: `cluster-ca`.
    pub authorities: BTreeMap<String, Authority>,
    /// The hashes of the keys that signed for the cluster before, the oldest first: tokens that name them are known.
    pub past: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    before_pem: String,
    pub cert_pem: String,
    /// The new key under a certificate of the authority before.
    cross_pem: String,
    /// Empty once every server has it.
    key_pem: String,
}

/// What a server does with an authority's files.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Nothing,
    /// An empty key stays as it is.
    Write {
        cert_pem: String,
        key_pem: String,
    },
    /// It has neither the authority before nor the new one.
    Missed,
}

impl Authority {
    pub fn new(before_pem: String, next: Successor) -> Self {
        let Successor { cert_pem, key_pem, cross_pem } = next;
        Self { before_pem, cert_pem, cross_pem, key_pem }
    }

    /// `there` is the certificate's file now, in which the one that signs comes first.
    pub fn step(&self, there: &str, both: bool) -> Step {
        let wanted = match both {
            true => [&*self.cert_pem, &self.cross_pem, &self.before_pem].concat(),
            false => self.cert_pem.clone(),
        };
        if there == wanted {
            return Step::Nothing;
        }
        let signs = certificates(there).next();
        let signed = |pem: &str| certificates(pem).next() == signs;
        if signed(&self.cert_pem) {
            return Step::Write { cert_pem: wanted, key_pem: String::new() };
        }
        match signed(&self.before_pem) && !self.key_pem.is_empty() {
            true => Step::Write { cert_pem: wanted, key_pem: self.key_pem.clone() },
            false => Step::Missed,
        }
    }
}

impl Exchange {
    /// The last step: every machine has certificates of the new authorities.
    pub fn finished(mut self) -> Self {
        self.both = false;
        for authority in self.authorities.values_mut() {
            authority.key_pem.clear();
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pem(name: &str) -> String {
        format!("-----BEGIN CERTIFICATE-----\n{name}\n-----END CERTIFICATE-----\n")
    }

    #[test]
    fn a_server_takes_up_whatever_step_it_finds() {
        let [old, new, cross] = ["old", "new", "cross"].map(pem);
        let next =
            Successor { cert_pem: new.clone(), key_pem: "key".into(), cross_pem: cross.clone() };
        let authority = Authority::new(old.clone(), next);
        let write = |cert_pem: &str, key_pem: &str| Step::Write {
            cert_pem: cert_pem.to_owned(),
            key_pem: key_pem.to_owned(),
        };
        let both = [&*new, &cross, &old].concat();
        assert_eq!(authority.step(&old, true), write(&both, "key"));
        assert_eq!(authority.step(&both, true), Step::Nothing);
        assert_eq!(authority.step(&both, false), write(&new, ""));
        // It slept through the first step, and the key is still there.
        assert_eq!(authority.step(&old, false), write(&new, "key"));
        assert_eq!(authority.step(&pem("other"), true), Step::Missed);
        let exchange = Exchange {
            since: 7,
            both: true,
            authorities: [("cluster-ca".to_owned(), authority)].into(),
            past: vec!["hash".into()],
        };
        let finished = exchange.finished();
        let authority = &finished.authorities["cluster-ca"];
        assert_eq!(authority.step(&new, finished.both), Step::Nothing);
        assert_eq!(authority.step(&old, finished.both), Step::Missed);
        assert!(
            !serde_json::to_string(&finished).expect("JSON").contains("key\""),
            "no key is left"
        );
    }
}
