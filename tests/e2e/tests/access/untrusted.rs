//! An untrusted client certificate identifies nobody, and does not keep a token from working.

use std::time::Duration;

use skiff_kit::pki::{Ca, Request};

use super::lab::{Credentials, Lab, TIMEOUT};

const HANDSHAKE_FAILED: u16 = 0;

fn issue(ca: &Ca, name: &str, lifetime: Duration) -> Credentials {
    let organization = Some("system:masters".into());
    let request = Request { common_name: name.into(), organization, ..Request::default() };
    let certificate = Some(ca.issue(&request, lifetime).expect("a certificate"));
    Credentials { certificate, ..Credentials::default() }
}

#[test]
fn a_token_works_beside_an_untrusted_certificate() {
    let lab = Lab::start();
    let (own, foreign) = (lab.ca("cluster-ca"), lab.ca("foreign-ca"));
    let skiff = |line: &str| lab.server.skiff(&line.split(' ').collect::<Vec<_>>());
    skiff("create serviceaccount scraper");
    skiff("create clusterrole scraper --verb=get --resource=nodes,nodes/metrics");
    skiff(
        "create clusterrolebinding scraper --clusterrole=scraper --serviceaccount=default:scraper",
    );
    let token = skiff("create token scraper");
    let with_token = |who: &Credentials, token: &str| Credentials {
        headers: vec![("authorization", format!("Bearer {}", token.trim()))],
        ..who.clone()
    };
    let (api, kubelet) = (lab.api(), lab.url(0, 10250));
    let allowed = [format!("{api}/api/v1/nodes/node-1"), format!("{kubelet}/metrics")];
    let forbidden = [format!("{api}/api/v1/secrets"), format!("{kubelet}/pods")];
    let codes = |who: &Credentials, urls: &[String; 2]| {
        urls.each_ref().map(|url| lab.curl(1, who, url, &[]).0)
    };

    let expired = issue(&own, "alice", Duration::ZERO);
    let expired_node = issue(&own, "system:node:node-2", Duration::ZERO);
    skiff_e2e::eventually("the certificates to expire", TIMEOUT, || {
        match codes(&expired_node, &allowed) {
            [HANDSHAKE_FAILED, HANDSHAKE_FAILED] => Ok(()),
            codes => Err(format!("{codes:?}")),
        }
    });
    for who in [issue(&foreign, "alice", TIMEOUT), expired] {
        assert_eq!(codes(&with_token(&who, &token), &allowed), [200, 200]);
        assert_eq!(codes(&with_token(&who, &token), &forbidden), [403, 403]);
        assert_eq!(codes(&with_token(&who, "wrong"), &allowed), [401, 401]);
        assert_eq!(codes(&who, &allowed), [401, 401]);
        // It is not anonymous either, and the server closes its connection.
        let until_closed = ["--http1.1", "--ignore-content-length"];
        let (code, response) = lab.curl(1, &who, &format!("{api}/version"), &until_closed);
        assert!(code == 401 && response.contains("skiff kubeconfig"), "{response}");
        assert!(!response.contains("timed out"), "{response}");
    }
    // An agent would take a 401 to mean that its node was deleted.
    for name in ["system:node:node-1", "skiff-apiserver", "skiff-admin"] {
        assert_eq!(codes(&issue(&foreign, name, TIMEOUT), &allowed), [HANDSHAKE_FAILED; 2]);
    }
}
