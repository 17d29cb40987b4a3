//! What a machine keeps of the cluster that it has joined, in `<data-dir>/agent`: so it starts again without a token,
//! and without the server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use skiff_kit::pki::signing::{Key, key_hash};
use skiff_kit::pki::{self, Identity, Request};
use skiff_proto::duration::human;
use skiff_proto::grpc::join::{NodeRequest, NodeResponse};

const CA: &str = "ca.crt";
const KEY: &str = "node.key";
const CLIENT: &str = "client.crt";
const SERVING: &str = "serving.crt";
/// The hashes of the authorities that the cluster had before.
const PAST: &str = "past-authorities";
/// Exists while pods of a removed node may still be running.
const FORGOTTEN: &str = "removed";
const SETTINGS: &str = "settings.json";

pub struct Credentials {
    pub(super) data_dir: PathBuf,
    pub ca_pem: String,
    key_pem: String,
    pub(super) client_pem: String,
    serving_pem: String,
    pub settings: BTreeMap<String, String>,
}

/// What the data directory holds.
pub enum Stored {
    /// The machine has not joined, or was removed.
    None,
    Complete(Box<Credentials>),
    /// The client certificate works, so a server can replace what is damaged.
    Renewable {
        ca_hash: String,
        identity: Identity,
        damage: Damage,
    },
    /// Only a token helps.
    Damaged(Damage),
}

#[derive(Debug, thiserror::Error)]
#[error("{} is missing or damaged ({reason})", path.display())]
pub struct Damage {
    path: PathBuf,
    reason: String,
}

/// Reads a file, and checks it with `parse`.
fn read<T, E: ToString>(
    dir: &Path,
    name: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<(String, T), Damage> {
    let path = dir.join(name);
    let text = std::fs::read_to_string(&path).map_err(|error| error.to_string());
    let parsed = text.and_then(|text| match parse(&text) {
        Ok(value) => Ok((text, value)),
        Err(error) => Err(error.to_string()),
    });
    parsed.map_err(|reason| Damage { path, reason })
}

/// Makes the next request generate a key if the stored one is unusable.
pub(super) fn remove_damaged_key(data_dir: &Path) {
    let path = data_dir.join("agent").join(KEY);
    if path.exists() && Key::load_or_create(&path).is_err() {
        // If this fails, so does the request, with the file's name.
        let _ = std::fs::remove_file(&path);
    }
}

impl Credentials {
    pub fn load(data_dir: &Path) -> Stored {
        let dir = data_dir.join("agent");
        if !dir.join(SETTINGS).exists() && [KEY, CLIENT].iter().any(|name| !dir.join(name).exists())
        {
            return Stored::None;
        }
        Self::load_joined(data_dir, &dir).unwrap_or_else(Stored::Damaged)
    }

    /// True from `forget` until the machine has joined again.
    pub fn is_forgotten(data_dir: &Path) -> bool {
        data_dir.join("agent").join(FORGOTTEN).exists()
    }

    fn load_joined(data_dir: &Path, dir: &Path) -> Result<Stored, Damage> {
        let (ca_pem, ca_hash) = read(dir, CA, key_hash)?;
        let (key_pem, _) = read(dir, KEY, |_| Key::load_or_create(&dir.join(KEY)))?;
        let (client_pem, _) = read(dir, CLIENT, key_hash)?;
        let identity = Identity { cert_pem: client_pem.clone(), key_pem: key_pem.clone() };
        // After a removal, a rejected join leaves a new key beside the old certificate.
        skiff_kit::tls::Live::new(&identity)
            .map_err(|error| Damage { path: dir.join(CLIENT), reason: error.to_string() })?;
        let settings = read(dir, SETTINGS, |text| serde_json::from_str(text));
        Ok(match (read(dir, SERVING, key_hash), settings) {
            (Ok((serving_pem, _)), Ok((_, settings))) => Stored::Complete(Box::new(Self {
                data_dir: data_dir.to_owned(),
                ca_pem,
                key_pem,
                client_pem,
                serving_pem,
                settings,
            })),
            (Err(damage), _) | (_, Err(damage)) => Stored::Renewable { ca_hash, identity, damage },
        })
    }

    /// Keeps what the server answered, all of it before it counts. Certificates that are not valid yet are refused:
    /// once the clock of the server that signed them is set right, no server would accept them.
    pub fn keep(data_dir: &Path, answer: NodeResponse, now: SystemTime) -> anyhow::Result<Self> {
        let dir = data_dir.join("agent");
        let settings: BTreeMap<String, String> = answer.settings.into_iter().collect();
        let member = Self {
            key_pem: Key::load_or_create(&dir.join(KEY))?.pem,
            ca_pem: answer.ca_pem,
            client_pem: answer.client_pem,
            serving_pem: answer.serving_pem,
            settings,
            data_dir: data_dir.to_owned(),
        };
        if let Some(wait) = member.valid_in(now)? {
            anyhow::bail!(
                "the server issued a certificate that only becomes valid in {}: its clock is ahead of this host's. \
                 Correct the wrong clock (timedatectl set-ntp true)",
                human(wait)
            );
        }
        let signs = key_hash(&member.ca_pem)?;
        let before = std::fs::read_to_string(dir.join(CA)).unwrap_or_default();
        let mut past = member.past();
        // Who joins during an exchange hears of the authority before, too.
        for pem in pki::certificates(&before).chain(pki::certificates(&member.ca_pem)) {
            let hash = key_hash(&pem)?;
            if hash != signs && !past.contains(&hash) {
                past = format!("{past}{hash}\n");
            }
        }
        if !past.is_empty() {
            pki::write_private(&dir.join(PAST), past.as_bytes())?;
        }
        for (name, text) in [
            (CA, &member.ca_pem),
            (CLIENT, &member.client_pem),
            (SERVING, &member.serving_pem),
            (SETTINGS, &serde_json::to_string_pretty(&member.settings)?),
        ] {
            pki::write_private(&dir.join(name), text.as_bytes())?;
        }
        let _ = std::fs::remove_file(dir.join(FORGOTTEN));
        Ok(member)
    }

    fn past(&self) -> String {
        std::fs::read_to_string(self.data_dir.join("agent").join(PAST)).unwrap_or_default()
    }

    /// Whether the cluster had the authority with this hash once.
    pub fn knew(&self, ca_hash: &str) -> bool {
        self.past().lines().any(|past| past == ca_hash)
    }

    /// The next start joins anew, with another key.
    pub fn forget(data_dir: &Path) -> anyhow::Result<()> {
        pki::write_private(&data_dir.join("agent").join(FORGOTTEN), b"")?;
        let files = [SETTINGS, KEY, PAST].map(|name| data_dir.join("agent").join(name));
        for path in files.into_iter().chain([data_dir.join(super::guard::FILE)]) {
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(error).with_context(|| format!("remove {}", path.display()));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// What the machine shows to the API server.
    pub fn client(&self) -> Identity {
        Identity { cert_pem: self.client_pem.clone(), key_pem: self.key_pem.clone() }
    }

    /// What it shows to those who call it.
    pub fn serving(&self) -> Identity {
        Identity { cert_pem: self.serving_pem.clone(), key_pem: self.key_pem.clone() }
    }

    /// By which the cluster knows this machine.
    pub fn key_hash(&self) -> anyhow::Result<String> {
        Ok(key_hash(&self.client_pem)?)
    }

    /// How long until its certificate begins to be valid. `None`: it has begun.
    pub fn valid_in(&self, now: SystemTime) -> anyhow::Result<Option<Duration>> {
        let begins = pki::fresh_during(&self.client_pem)?.start;
        Ok(begins.duration_since(now).ok().filter(|wait| !wait.is_zero()))
    }

    /// Asks for the same again; the certificate that it is sent with says who asks.
    pub fn renewal(&self) -> anyhow::Result<NodeRequest> {
        request(&self.data_dir, "", &self.name()?, &pki::names(&self.serving_pem)?.ips)
    }

    pub fn name(&self) -> anyhow::Result<String> {
        let names = pki::names(&self.serving_pem)?.dns_names;
        names.into_iter().next().context("the node's certificate has no name")
    }

    pub fn renewed(&self, answer: NodeResponse) -> anyhow::Result<Self> {
        Self::keep(&self.data_dir, answer, SystemTime::now())
    }

    /// Whether others may call the machine by this name and address.
    pub fn serves_as(&self, name: &str, address: IpAddr) -> anyhow::Result<bool> {
        Ok(self.is_named(name)? && pki::names(&self.serving_pem)?.ips.contains(&address))
    }

    pub fn is_named(&self, name: &str) -> anyhow::Result<bool> {
        Ok(pki::names(&self.serving_pem)?.dns_names.iter().any(|known| known == name))
    }
}

/// Asks for both certificates with the machine's one key.
pub fn request(
    data_dir: &Path,
    token: &str,
    name: &str,
    addresses: &[IpAddr],
) -> anyhow::Result<NodeRequest> {
    let key = Key::load_or_create(&data_dir.join("agent").join(KEY))?;
    let client = Request { common_name: format!("system:node:{name}"), ..Request::default() };
    let serving =
        Request { dns_names: vec![name.to_owned()], ips: addresses.to_vec(), ..client.clone() };
    Ok(NodeRequest {
        token: token.to_owned(),
        name: name.to_owned(),
        client: key.ask(&client)?.into(),
        serving: key.ask(&serving)?.into(),
        taints: Vec::new(),
        expired: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn working_credentials_are_kept_and_each_damaged_file_is_named() {
        let dir = tempfile::tempdir().expect("a folder");
        let ca = pki::Ca::load_or_create(dir.path(), "cluster-ca").expect("an authority");
        let node = Request { common_name: "system:node:n1".into(), ..Request::default() };
        let identity = ca.issue(&node, 48 * HOUR).expect("issues");
        let key = dir.path().join("agent").join(KEY);
        pki::write_private(&key, identity.key_pem.as_bytes()).expect("writes");
        let answer = || {
            let pem = identity.cert_pem.clone();
            NodeResponse {
                ca_pem: ca.cert_pem.clone(),
                client_pem: pem.clone(),
                serving_pem: pem,
                ..NodeResponse::default()
            }
        };
        let works = Credentials::keep(dir.path(), answer(), SystemTime::now()).expect("keeps");

        let early = answer();
        let now = pki::fresh_during(&early.client_pem).expect("reads").start - 24 * HOUR;
        let refused = Credentials::keep(dir.path(), early, now).err().expect("refused").to_string();
        assert!(refused.contains("only becomes valid in 24h: its clock is ahead"), "{refused}");
        let Stored::Complete(kept) = Credentials::load(dir.path()) else { panic!("incomplete") };
        assert_eq!(kept.client_pem, works.client_pem);

        for (name, is_renewable) in
            [(CA, false), (KEY, false), (CLIENT, false), (SERVING, true), (SETTINGS, true)]
        {
            let path = dir.path().join("agent").join(name);
            let whole = std::fs::read(&path).expect("reads");
            for length in [None, Some(0), Some(whole.len() / 2)] {
                match length {
                    None => std::fs::remove_file(&path).expect("removes"),
                    Some(length) => std::fs::write(&path, &whole[..length]).expect("writes"),
                }
                let found = match Credentials::load(dir.path()) {
                    Stored::Renewable { damage, .. } => (damage.path, true),
                    Stored::Damaged(damage) => (damage.path, false),
                    _ => panic!("{name} {length:?} went unnoticed"),
                };
                assert_eq!(found, (path.clone(), is_renewable));
            }
            std::fs::write(&path, whole).expect("writes");
        }

        Credentials::forget(dir.path()).expect("forgets");
        Key::load_or_create(&key).expect("the key of a join that is rejected");
        assert!(matches!(Credentials::load(dir.path()), Stored::Damaged(_)), "a token must work");
    }
}
