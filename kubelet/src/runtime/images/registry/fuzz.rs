//! The fuzz target for a registry's `WWW-Authenticate` header.

use super::challenge::{Challenge, token_url};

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
