//! Fuzz targets for an image's name and manifest, and for a registry's `WWW-Authenticate` header.

use crate::challenge::{Challenge, token_url};
use crate::manifest::{ConfigFile, Document, chain_ids, choose};
use crate::reference::Reference;

/// A challenge survives quoting, and its values cannot add parameters to the token URL.
#[test]
fn fuzz_registry_challenge() {
    let seeds = [
        r#"Bearer realm="https://auth.example/token?a=b",service="a\"b",scope="repository:a:pull x""#,
        "bearer scope=a&b , REALM = https://auth.example/",
        r#"Basic realm="registry""#,
    ];
    skiff_fuzz::check(15_000, &seeds, |input| {
        let challenge = Challenge::parse(&String::from_utf8_lossy(input));
        if let Some(Challenge::Bearer { realm, service, scope }) = &challenge {
            let quote = |value: &str| value.replace('\\', r"\\").replace('"', r#"\""#);
            let [r, s, c] = [realm, service, scope].map(|value| quote(value));
            let header = format!(r#"Bearer realm="{r}",service="{s}",scope="{c}""#);
            assert_eq!(Challenge::parse(&header), challenge);
            let url = token_url(realm, service, scope, "a/b");
            for parameter in url[realm.len() + 1..].split_terminator('&') {
                let (name, value) = parameter.split_once('=').expect("a parameter");
                assert!(matches!(name, "service" | "scope") && !value.contains(['#', '=', ' ']));
            }
        }
        challenge.is_some()
    });
}

/// A manifest survives serialization, and the chosen platform is never a foreign one.
#[test]
fn fuzz_image_manifest() {
    let seeds = [
        r#"{"schemaVersion":2,"config":{"digest":"a","size":1},"layers":[{"digest":"b","size":2}]}"#,
        r#"{"schemaVersion":2,"mediaType":"m","manifests":[{"digest":"a","size":1,"annotations":{},
            "platform":{"os":"linux","architecture":"arm64","variant":"v8"}}]}"#,
        r#"{"config":{"Env":["A=b"],"Volumes":{"/v":{}},"User":"1"},"rootfs":{"diff_ids":["a","b"]}}"#,
    ];
    skiff_fuzz::check(20_000, &seeds, |input| {
        let config = ConfigFile::parse(input).inspect(|config| {
            config.run_config();
            assert_eq!(chain_ids(&config.rootfs.diff_ids).len(), config.rootfs.diff_ids.len());
        });
        let Ok(document) = Document::parse(input) else { return config.is_ok() };
        let again = Document::parse(&serde_json::to_vec(&document).expect("it serializes"));
        let again = again.expect("it parses again");
        assert_eq!((again.kind(), again.gc_labels()), (document.kind(), document.gc_labels()));
        let chosen = choose(document.manifests.as_deref().unwrap_or_default(), "arm64");
        if let Some(platform) = chosen.and_then(|manifest| manifest.platform.as_ref()) {
            assert!(platform.is_linux_on("arm64"));
        }
        true
    });
}

/// A normalized reference is its own normal form.
#[test]
fn fuzz_image_reference() {
    let with_digest = format!("[::1]:5000/a_b/c:v1@sha256:{}", "0a".repeat(32));
    let seeds = ["web", "docker.io/a/b:1.0-rc", "localhost/a--b.c", &with_digest];
    skiff_fuzz::check(20_000, &seeds, |input| {
        let normalize = |text: &str| Reference::parse(text).ok().map(|name| name.to_string());
        let Some(name) = normalize(&String::from_utf8_lossy(input)) else { return false };
        assert_eq!(normalize(&name).as_ref(), Some(&name));
        assert!(!name.contains(['?', '#', ' ']) && !name.contains("/../"), "{name}");
        true
    });
}
