//! `create secret generic | docker-registry | tls`.

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Subcommand;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::Serialize;
use serde_json::{Value, json};
use x509_parser::parse_x509_certificate;

use super::Common;
use super::sources::{self, Data, Sources};
use crate::{gojson, kustomize};

const DOCKER_KEY: &str = ".dockerconfigjson";

#[derive(Debug, Subcommand)]
pub enum Secret {
    /// Create a Secret from literal values or files
    Generic {
        /// Name of the new Secret
        name: String,
        #[command(flatten)]
        sources: Sources,
        /// Type of the Secret. Empty means Opaque
        #[arg(long = "type", default_value = "", value_name = "TYPE")]
        kind: String,
        /// Append a hash of the content to the name
        #[arg(long)]
        append_hash: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Create a Secret for pulling images from a registry
    DockerRegistry {
        /// Name of the new Secret
        name: String,
        /// Address of the registry
        #[arg(long, default_value = "https://index.docker.io/v1/", value_name = "URL")]
        docker_server: String,
        /// User name for the registry
        #[arg(long, default_value = "", value_name = "NAME")]
        docker_username: String,
        /// Password for the registry
        #[arg(long, default_value = "", value_name = "PASSWORD")]
        docker_password: String,
        /// Email address of the registry account
        #[arg(long, default_value = "", value_name = "ADDRESS")]
        docker_email: String,
        /// Read the credentials from a config.json written by `docker login`
        #[arg(long, value_name = "FILE")]
        from_file: Option<String>,
        /// Append a hash of the content to the name
        #[arg(long)]
        append_hash: bool,
        #[command(flatten)]
        common: Common,
    },
    /// Create a Secret from a TLS certificate and its key
    Tls {
        /// Name of the new Secret
        name: String,
        /// PEM file with the certificate, followed by any intermediate certificates
        #[arg(long, value_name = "FILE")]
        cert: String,
        /// PEM file with the private key
        #[arg(long, value_name = "FILE")]
        key: String,
        /// Append a hash of the content to the name
        #[arg(long)]
        append_hash: bool,
        #[command(flatten)]
        common: Common,
    },
}

impl Secret {
    pub fn common(&self) -> &Common {
        match self {
            Self::Generic { common, .. }
            | Self::DockerRegistry { common, .. }
            | Self::Tls { common, .. } => common,
        }
    }

    pub fn object(self) -> anyhow::Result<(Value, Common)> {
        let (name, kind, data, append_hash, common) = match self {
            Self::Generic { name, sources, kind, append_hash, common } => {
                let data = sources.data(&format!("Secret {name:?}"))?;
                (name, kind, data, append_hash, common)
            }
            Self::DockerRegistry {
                name,
                docker_server,
                docker_username,
                docker_password,
                docker_email,
                from_file,
                append_hash,
                common,
            } => {
                let content = match from_file {
                    Some(path) => {
                        sources::contents(path.rsplit('=').next().unwrap_or(&path).as_ref())?
                    }
                    None if docker_username.is_empty() || docker_password.is_empty() => bail!(
                        "either --from-file or the combination of --docker-username, --docker-password and --docker-server is required"
                    ),
                    None => docker_config(
                        &docker_server,
                        docker_username,
                        docker_password,
                        docker_email,
                    )?
                    .into(),
                };
                let data = Data::from([(DOCKER_KEY.to_owned(), content)]);
                (name, "kubernetes.io/dockerconfigjson".to_owned(), data, append_hash, common)
            }
            Self::Tls { name, cert, key, append_hash, common } => {
                let (cert, key) =
                    (sources::contents(cert.as_ref())?, sources::contents(key.as_ref())?);
                check(&cert, &key)?;
                let data = Data::from([("tls.crt".to_owned(), cert), ("tls.key".to_owned(), key)]);
                (name, "kubernetes.io/tls".to_owned(), data, append_hash, common)
            }
        };
        let mut object = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
        if !data.is_empty() {
            object["data"] = Value::Object(sources::encoded(data));
        }
        if !kind.is_empty() {
            object["type"] = json!(kind);
        }
        if append_hash {
            object["metadata"]["name"] =
                json!(format!("{name}-{}", kustomize::suffix(&name, &object)));
        }
        Ok((object, common))
    }
}

/// A key that is another certificate's is refused here.
fn check(cert: &[u8], key: &[u8]) -> anyhow::Result<()> {
    let cert = CertificateDer::from_pem_slice(cert).context("cannot parse the certificate")?;
    let (_, cert) = parse_x509_certificate(&cert).context("cannot parse the certificate")?;
    let key = PrivateKeyDer::from_pem_slice(key).context("cannot parse the private key")?;
    // One of a kind that is not known here may be of use to a server.
    let Ok(key) = skiff_kit::tls::provider().key_provider.load_private_key(key) else {
        return Ok(());
    };
    let fits = key.public_key().is_none_or(|public| *public == *cert.public_key().raw);
    anyhow::ensure!(fits, "the private key does not match the certificate");
    Ok(())
}

/// In the order in which docker's own types have it.
#[derive(Serialize)]
struct Login {
    username: String,
    password: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    email: String,
    auth: String,
}

fn docker_config(
    server: &str,
    username: String,
    password: String,
    email: String,
) -> anyhow::Result<String> {
    let auth = STANDARD.encode(format!("{username}:{password}"));
    let login = serde_json::to_string(&Login { username, password, email, auth })?;
    let server = serde_json::to_string(server)?;
    Ok(gojson::escaped(&format!("{{\"auths\":{{{server}:{login}}}}}")))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    fn a_pair_as_guides_make_it_is_taken_and_two_halves_are_not() {
        let make = || -> (Vec<u8>, Vec<u8>) {
            let dir = tempfile::tempdir().expect("a folder");
            for line in [
                "req -new -newkey rsa:2048 -nodes -keyout key -subj /CN=web.example -out request",
                "x509 -req -in request -signkey key -out certificate",
            ] {
                let done = Command::new("openssl").args(line.split(' ')).current_dir(&dir).output();
                assert!(done.expect("openssl starts").status.success(), "{line}");
            }
            let read = |name| fs::read(dir.path().join(name)).expect("is there");
            (read("certificate"), read("key"))
        };
        let (one, other) = (make(), make());
        check(&one.0, &one.1).expect("is a pair");
        check(&one.0, &other.1).expect_err("is none");
    }
}
