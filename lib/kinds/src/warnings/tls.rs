//! Secrets of the type `kubernetes.io/tls` whose certificate or key is none. The words are those of
//! Go's `tls.X509KeyPair`, which upstream passes on. Whether the two belong together is not checked.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::validation::text;

const CERTIFICATE: &str = "CERTIFICATE";
const KEY: &str = "PRIVATE KEY";

pub(crate) fn warn(secret: &Value) -> Option<String> {
    if text(secret, "type") != "kubernetes.io/tls" {
        return None;
    }
    let [certificate, key] = ["tls.crt", "tls.key"].map(|key| blocks(text(&secret["data"], key)));
    let why = without_certificate(&certificate).or_else(|| without_key(&key));
    why.map(|why| format!("tls: {why}"))
}

fn without_certificate(blocks: &[String]) -> Option<String> {
    Some(match blocks {
        _ if blocks.iter().any(|block| block == CERTIFICATE) => return None,
        [] => "failed to find any PEM data in certificate input".into(),
        [only] if only.ends_with(KEY) => "failed to find certificate PEM data in certificate input, but did find a private key; PEM inputs may have been switched".into(),
        _ => format!("failed to find {CERTIFICATE:?} PEM block in certificate input {}", skipped(blocks)),
    })
}

fn without_key(blocks: &[String]) -> Option<String> {
    Some(match blocks {
        _ if blocks.iter().any(|block| block.ends_with(KEY)) => return None,
        [] => "failed to find any PEM data in key input".into(),
        [only] if only == CERTIFICATE => {
            "found a certificate rather than a key in the PEM for the private key".into()
        }
        _ => format!(
            "failed to find PEM block with type ending in {KEY:?} in key input {}",
            skipped(blocks)
        ),
    })
}

fn skipped(blocks: &[String]) -> String {
    format!("after skipping PEM blocks of the following types: [{}]", blocks.join(" "))
}

/// The types of the PEM blocks in a value of `data`.
fn blocks(base64: &str) -> Vec<String> {
    let pem = STANDARD.decode(base64).unwrap_or_default();
    let begun = |line: &str| {
        Some(line.trim_end().strip_prefix("-----BEGIN ")?.strip_suffix("-----")?.to_owned())
    };
    String::from_utf8_lossy(&pem).lines().filter_map(begun).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pair_that_cannot_serve_is_told() {
        let pem = |kind| STANDARD.encode(format!("-----BEGIN {kind}-----\r\nAA==\r\n"));
        let (certificate, key) = (pem(CERTIFICATE), pem("EC PRIVATE KEY"));
        for (crt, key, told) in [
            (&certificate, &key, None),
            (&key, &certificate, Some("may have been switched")),
            (&certificate, &certificate, Some("a certificate rather than a key")),
            (&pem("CERTIFICATE REQUEST"), &key, Some("types: [CERTIFICATE REQUEST]")),
            // Encoded twice, as happens to who fills in `stringData` with base64.
            (&certificate, &STANDARD.encode(&key), Some("any PEM data in key input")),
        ] {
            let data = json!({"tls.crt": crt, "tls.key": key});
            let warning = warn(&json!({"type": "kubernetes.io/tls", "data": data}));
            assert_eq!(warning.is_some(), told.is_some(), "{warning:?}");
            assert!(warning.unwrap_or_default().contains(told.unwrap_or_default()), "{told:?}");
        }
    }
}
