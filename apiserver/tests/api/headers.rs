//! User text in HTTP and gRPC headers: it arrives intact or is rejected, and its size is bounded.

use bytes::Bytes;
use http::HeaderMap;
use serde_json::json;
use skiff_apiserver::Config;
use skiff_apiserver::authn::User;
use skiff_apiserver::egress::aggregated::identify;
use skiff_client::Api;
use skiff_client::grpc::Said;
use skiff_client::rest::Rest;
use skiff_proto::resource::CONFIG_MAPS;

use crate::custom::{certs, define, plain};
use crate::grpc::TlsServer;
use crate::support::one;

/// Every string of one or two characters that matter to a header parser or a terminal.
fn hostile_strings() -> Vec<String> {
    const ALPHABET: &str = "\"\\\r\n\t \0\x1b\u{9b}%,aé";
    let pairs = ALPHABET.chars().flat_map(|a| ALPHABET.chars().map(move |b| format!("{a}{b}")));
    ALPHABET.chars().map(String::from).chain(pairs).collect()
}

async fn rest_with_crd() -> (TlsServer, Rest) {
    let tls = TlsServer::with(Config::default()).await;
    define(&tls.server, certs()).await;
    let rest = Rest::new(&tls.endpoint("admin", Some("system:masters")), &Said::default());
    (tls, rest.unwrap())
}

/// The warnings about a custom object with these unknown fields.
async fn warnings(rest: &Rest, fields: &[String]) -> Vec<String> {
    let mut object = plain("a");
    for field in fields {
        object["spec"][field] = json!(1);
    }
    let path = "/apis/certs.example.com/v1/namespaces/default/certificates?dryRun=All";
    let body = Bytes::from(object.to_string());
    let response = rest.send("POST", path, "application/json", body).await.unwrap();
    assert_eq!(response.code, 201);
    response.warnings
}

#[tokio::test]
async fn any_text_is_one_warning_without_control_characters() {
    let (_tls, rest) = rest_with_crd().await;
    for text in hostile_strings() {
        let expected = format!("unknown field \"spec.{}\"", text.replace(char::is_control, " "));
        assert_eq!(warnings(&rest, &[text]).await, [expected]);
    }
}

#[tokio::test]
async fn a_long_warning_is_truncated_and_hides_no_other() {
    let (_tls, rest) = rest_with_crd().await;
    let fields = ["a", "b", "c", "d", "e"].map(|letter| letter.repeat(900));
    let received = warnings(&rest, &[&fields[..], &["z".to_owned()]].concat()).await;
    assert_eq!(received.iter().map(String::len).collect::<Vec<_>>(), [256, 256, 256, 256, 256, 22]);
    let many: Vec<String> = (0..90).map(|n| format!("{n}{}", "\"".repeat(300))).collect();
    assert_eq!(warnings(&rest, &many).await.len(), 16);
}

#[tokio::test]
async fn any_text_in_a_grpc_error_reaches_the_client() {
    let tls = TlsServer::with(Config::default()).await;
    let grpc = tls.api("admin", Some("system:masters")).await;
    for text in hostile_strings() {
        let target = one(&CONFIG_MAPS, &text);
        assert_eq!(grpc.get(&target).await, tls.server.api.get(&target).await);
        // More than fits into the headers that a client accepts.
        let target =
            one(&CONFIG_MAPS, &text.repeat(if text.chars().count() == 1 { 600_000 } else { 10 }));
        let received = grpc.get(&target).await.unwrap_err();
        let sent = tls.server.api.get(&target).await.unwrap_err();
        assert_eq!((received.code, &received.reason), (sent.code, &sent.reason), "{text:?}");
        let start = received.message.trim_end_matches("...");
        assert!(start.len() > 20 && sent.message.starts_with(start), "{text:?}");
    }
}

#[test]
fn an_aggregated_server_reads_the_exact_identity_or_none() {
    let mut forwarded = 0;
    for text in hostile_strings() {
        let mut with_extra = User::new("jane", &[]);
        with_extra.extra.insert("key".into(), vec![text.clone()]);
        for (user, header) in [
            (User::new(&text, &[]), "x-remote-user"),
            (User::new("jane", &[&text]), "x-remote-group"),
            (with_extra, "x-remote-extra-key"),
        ] {
            let mut headers = HeaderMap::new();
            if identify(&mut headers, &user).is_ok() {
                // HTTP parsers strip the whitespace around a value.
                let read = headers.get(header).map(|value| value.as_bytes().trim_ascii());
                assert_eq!(read, Some(text.as_bytes()), "{header}: {text:?}");
                forwarded += 1;
            }
        }
    }
    assert!(forwarded > 100, "{forwarded}");
}
