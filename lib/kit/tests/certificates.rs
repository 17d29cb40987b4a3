//! Keys and certificates that OpenSSL creates, and TLS handshakes with OpenSSL's client.
#![allow(clippy::unwrap_used)]

use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustls::{CertificateError, Error, ServerConnection};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, UnixTime};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request, key};
use skiff_kit::tls::{self, ClientAuth, Trust};

const SERVER: &str = "-extfile server.ext";

struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.write("server.ext", "subjectAltName=DNS:a.test");
        files.write("ca.ext", "basicConstraints=CA:true");
        files
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("openssl");
        command.args(line.split_whitespace()).current_dir(&self.0).stdin(Stdio::null());
        command
    }

    fn openssl(&self, line: &str) -> String {
        let output = self.command(line).output().expect("openssl is installed");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.0.path().join(name), text).unwrap();
    }

    fn request(&self, name: &str, curve: &str, options: &str) {
        let key =
            format!("-newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -keyout {name}.key");
        self.openssl(&format!("req {key} -subj /CN={name} {options}"));
    }

    fn ca(&self, name: &str, curve: &str) {
        self.request(name, curve, &format!("-x509 -out {name}.crt"));
    }

    /// Without options, OpenSSL 3.0 creates version 1.
    fn issue(&self, name: &str, curve: &str, ca: &str, options: &str) {
        self.request(name, curve, "-out request.csr");
        let issuer = format!("-CA {ca}.crt -CAkey {ca}.key -set_serial 7");
        self.openssl(&format!("x509 -req -in request.csr {issuer} -out {name}.crt {options}"));
    }

    fn verify_server(&self, name: &str) -> Result<(), Error> {
        let leaf = CertificateDer::from_pem_slice(self.read(&format!("{name}.crt")).as_bytes());
        let (trust, host) = (Trust::new(&self.read("ca.crt")).unwrap(), "a.test".try_into());
        trust.verify_server((&leaf.unwrap(), &[]), &host.unwrap(), UnixTime::now())
    }

    /// Returns the user that a server sees if it trusts `ca.crt` for clients.
    fn connect_as(&self, name: &str, options: &str) -> Result<String, String> {
        let own = Ca::load_or_create(self.0.path(), "own").unwrap();
        let identity = own.issue(&Request::default(), LEAF_LIFETIME).unwrap();
        let config = tls::server_config(&identity, &self.read("ca.crt"), ClientAuth::Required);
        let mut server = ServerConnection::new(Arc::new(config.unwrap())).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let line =
            format!("s_client -connect {address} -cert {name}.crt -key {name}.key {options}");
        let mut client = self.command(&line);
        let client = std::thread::spawn(move || {
            client.output().unwrap();
            // Ends the wait below if OpenSSL has failed before it connected.
            let _ = std::net::TcpStream::connect(address);
        });
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let result = server.complete_io(&mut stream).map_err(|error| error.to_string());
        drop(stream);
        client.join().unwrap();
        result.map(|_| tls::peer(&server.peer_certificates().unwrap()[0]).unwrap().common_name)
    }
}

#[test]
fn every_curve_verifies_with_every_hash() {
    let files = Files::new();
    for curve in ["P-256", "P-384", "P-521"] {
        for hash in ["sha256", "sha384", "sha512"] {
            files.ca("ca", curve);
            files.issue("web", "P-256", "ca", &format!("-{hash} {SERVER}"));
            assert_eq!(files.verify_server("web"), Ok(()), "{curve} {hash}");
        }
        // Another CA of the same name.
        files.ca("ca", curve);
        assert_eq!(files.verify_server("web"), Err(CertificateError::BadSignature.into()));
    }
}

#[test]
fn a_client_may_have_a_p521_key() {
    let files = Files::new();
    files.ca("ca", "P-256");
    files.issue("jane", "P-521", "ca", SERVER);
    for options in ["-tls1_3", "-tls1_2", "-tls1_2 -client_sigalgs ECDSA+SHA512"] {
        assert_eq!(files.connect_as("jane", options).as_deref(), Ok("jane"), "{options}");
    }
}

#[test]
fn a_version_1_client_certificate_gets_the_usual_checks() {
    let files = Files::new();
    files.ca("ca", "P-256");
    files.issue("jane", "P-256", "ca", "");
    files.issue("middle", "P-256", "ca", "-extfile ca.ext");
    files.issue("joe", "P-256", "middle", "");
    for version in ["-tls1_3", "-tls1_2"] {
        assert_eq!(files.connect_as("jane", version).as_deref(), Ok("jane"));
    }
    assert_eq!(files.connect_as("joe", "-cert_chain middle.crt").as_deref(), Ok("joe"));
    assert!(files.connect_as("joe", "").unwrap_err().contains("UnknownIssuer"));

    files.issue("child", "P-256", "jane", "");
    files.connect_as("child", "-cert_chain jane.crt").expect_err("jane is not a CA");
    files.issue("expired", "P-256", "ca", "-days -1");
    assert!(files.connect_as("expired", "").unwrap_err().contains("xpired"));
    files.ca("ca", "P-256");
    assert!(files.connect_as("jane", "").unwrap_err().contains("BadSignature"));
}

#[test]
fn a_version_1_certificate_is_neither_backdated_nor_repaired() {
    let files = Files::new();
    files.ca("ca", "P-256");
    files.issue("jane", "P-256", "ca", "");
    files.openssl("x509 -in jane.crt -outform DER -out jane.der");
    let mut der = std::fs::read(files.0.path().join("jane.der")).unwrap();
    assert!(tls::made_at(&der.clone().into()).unwrap() <= std::time::SystemTime::now());
    der[0] ^= 1;
    let malformed = der.into();
    assert_eq!(tls::as_version_3(&malformed), malformed);
}

#[test]
fn an_unsupported_algorithm_is_named() {
    let files = Files::new();
    files.ca("ca", "P-256");
    files.issue("web", "P-256", "ca", &format!("-sha224 {SERVER}"));
    let as_server = files.verify_server("web").unwrap_err().to_string();
    for error in [as_server, files.connect_as("web", "").unwrap_err()] {
        assert!(error.contains("the signature algorithm ecdsa-with-SHA224 is not"), "{error}");
    }
    files.ca("ca", "secp256k1");
    files.issue("web", "P-256", "ca", SERVER);
    let error = files.verify_server("web").unwrap_err().to_string();
    assert!(error.contains("has an unsupported type"), "{error}");
}

#[test]
fn a_key_is_converted_to_the_sec1_that_openssl_writes() {
    let files = Files::new();
    let ca = Ca::load_or_create(files.0.path(), "ca").unwrap();
    let pkcs8 = files.read("ca.key");
    assert!(pkcs8.starts_with("-----BEGIN PRIVATE KEY-----"));
    let sec1 = key::to_sec1(&pkcs8);
    assert_eq!(sec1, files.openssl("ec -in ca.key"));
    Ca::from_pem("ca", ca.cert_pem, &sec1).unwrap();
    for unchanged in [sec1, files.openssl("genpkey -algorithm ed25519"), "text".into()] {
        assert_eq!(key::to_sec1(&unchanged), unchanged);
    }
}

#[test]
fn every_format_yields_the_same_public_key() {
    let files = Files::new();
    let ec = ["ec -in k.key"];
    for (generate, formats) in [
        ("ecparam -genkey -name prime256v1", &ec[..]),
        ("ecparam -genkey -name secp384r1", &ec),
        ("genrsa 2048", &["rsa -traditional -in k.key", "rsa -RSAPublicKey_out -in k.key"]),
    ] {
        let generated = files.openssl(generate);
        files.write("k.key", &generated);
        let common =
            ["pkey -in k.key", "pkey -pubout -in k.key", "req -x509 -subj /CN=k -key k.key"];
        let all: String = common.iter().chain(formats).map(|line| files.openssl(line)).collect();
        let keys = key::public_keys(&(generated + &all)).unwrap();
        assert_eq!(keys.len(), 4 + formats.len());
        assert!(keys.iter().all(|key| *key == keys[0]), "{generate}");
    }
    for (line, expected) in [
        ("genrsa 1024", "unsupported"),
        ("ecparam -genkey -name secp521r1", "unsupported"),
        ("genpkey -algorithm ed25519", "unsupported"),
        ("pkey -in k.key -aes128 -passout pass:abcd", "unencrypted"),
        ("req -new -subj /CN=k -key k.key", "not a key"),
        ("version", "no key"),
    ] {
        let error = key::public_keys(&files.openssl(line)).unwrap_err().to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }
}
