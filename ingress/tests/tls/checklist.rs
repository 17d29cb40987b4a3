//! What testssl.sh looks for: old versions, weak ciphers, renegotiation, compression. Each must be refused by the
//! server, not by a client that would not even offer it.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use skiff_ingress::Limits;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::edge::Edge;
use super::run;

#[tokio::test]
async fn old_versions_and_weak_ciphers_get_an_alert() {
    let edge = Edge::start().await;
    for (version, ciphers) in [
        ("-tls1", "ALL"),
        ("-tls1_1", "ALL"),
        // All without forward secrecy or without AEAD: RSA key exchange, CBC, anonymous ones, no encryption.
        ("-tls1_2", "ALL:eNULL:!ECDHE+AESGCM:!ECDHE+CHACHA20"),
    ] {
        let line =
            format!("s_client -connect {} {version} -cipher {ciphers}:@SECLEVEL=0", edge.https);
        let said = run("openssl", line.split(' ').map(str::to_owned).collect()).await;
        assert!(said.contains("SSL alert number") && said.contains("Cipher is (NONE)"), "{said}");
    }
    edge.stop().await;
}

/// Another group would cost each connection a second round trip.
#[tokio::test]
async fn the_key_that_a_client_sends_first_is_used() {
    let edge = Edge::start().await;
    let line = format!("s_client -connect {} -tls1_3 -groups X25519:P-256:P-384", edge.https);
    let said = run("openssl", line.split(' ').map(str::to_owned).collect()).await;
    assert!(said.contains("Temp Key: X25519"), "{said}");
    edge.stop().await;
}

#[tokio::test]
async fn a_client_cannot_renegotiate() {
    // The refusal leaves with the next thing that the ingress writes: here, when it closes the idle connection.
    let idle = Duration::from_secs(3);
    let edge =
        Edge::with(Limits { header_timeout: idle, keep_alive_timeout: idle, ..Limits::default() })
            .await;
    let mut openssl = Command::new("timeout");
    openssl.args(["30", "openssl", "s_client", "-tls1_2", "-connect", &edge.https.to_string()]);
    openssl.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let asking = tokio::task::spawn_blocking(move || {
        let mut child = openssl.spawn().expect("openssl starts");
        // Kept open: at the end of its input s_client leaves without waiting for the answer.
        let mut input = child.stdin.take().expect("piped");
        input.write_all(b"R\n").expect("takes the command");
        child.wait_with_output().expect("ends").stderr
    });
    let said = String::from_utf8_lossy(&asking.await.expect("does not panic")).into_owned();
    assert!(said.contains("RENEGOTIATING") && said.contains("no renegotiation"), "{said}");
    edge.stop().await;
}

/// Debian's OpenSSL is built without compression, so the ClientHello (RFC 5246, 7.4.1.2) is written by hand.
#[tokio::test]
async fn compression_is_not_taken() {
    let edge = Edge::start().await;
    let hello: &[&[u8]] = &[
        &[3, 3],                     // TLS 1.2
        &[7; 32],                    // random
        &[0],                        // no session
        &[0, 2, 0xc0, 0x2b],         // ECDHE-ECDSA-AES128-GCM-SHA256
        &[2, 1, 0],                  // DEFLATE before none
        &[0, 22],                    // the length of the extensions
        &[0, 10, 0, 4, 0, 2, 0, 23], // the group P-256
        &[0, 11, 0, 2, 1, 0],        // uncompressed points
        &[0, 13, 0, 4, 0, 2, 4, 3],  // signatures by ECDSA with SHA-256
    ];
    let hello = hello.concat();
    let length = hello.len() as u8;
    let record = [&[22, 3, 1, 0, length + 4, 1, 0, 0, length], &hello[..]].concat();
    let mut stream = TcpStream::connect(edge.https).await.expect("connects");
    stream.write_all(&record).await.expect("takes the hello");
    // The headers of record and message, version, random, and the length of the session's id.
    let mut head = [0; 44];
    stream.read_exact(&mut head).await.expect("a ServerHello");
    let mut rest = vec![0; usize::from(head[43]) + 3];
    stream.read_exact(&mut rest).await.expect("the rest of it");
    assert!(rest.ends_with(&[0xc0, 0x2b, 0]), "the cipher, and no compression: {rest:?}");
    drop(stream);
    edge.stop().await;
}
