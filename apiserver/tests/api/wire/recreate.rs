//! An object of every built-in kind can be created again from its record in the history.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_apiserver::Config;
use skiff_proto::recreate;
use skiff_test_support::wait::until_ok;

use super::{Client, JSON, plan};
use crate::access::with_tokens;
use crate::custom::served;
use crate::grpc::TlsServer;

/// The history has no copy of these.
const NOT_RECORDED: [&str; 3] = ["Event", "Lease", "Secret"];

impl Client {
    async fn call(&mut self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let content_type = if method == "PATCH" { "application/merge-patch+json" } else { JSON };
        let response = self.send(method, path, [content_type, JSON], body.to_string().into()).await;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        if response.head.status.is_success() {
            Ok(serde_json::from_str(&text).unwrap())
        } else {
            Err(text)
        }
    }
}

/// Without what a cluster assigns.
fn content(resource: &str, object: Value) -> Value {
    let mut content = recreate::manifest(resource, object);
    recreate::retain(&mut content, "", |key| key != "status");
    recreate::retain(&mut content, "/metadata", |key| key != "finalizers");
    content
}

#[tokio::test]
async fn every_kind_comes_back_after_its_deletion() {
    let config = Config { history_retention: Duration::from_secs(3600), ..with_tokens() };
    let server = TlsServer::with(config).await;
    let mut client = Client::new(server.endpoint("admin", Some("system:masters")), None);
    client.prepare().await;
    served(&server.server, "samples.upstream.test", true).await;
    let mut recreated = 0;
    for subject in plan::subjects(&client.groups().await) {
        let title = &subject.title;
        let kind = subject.object["kind"].as_str().unwrap();
        let is_stored = subject.steps.iter().any(|step| step.method == "DELETE");
        // A namespace needs a backup, because its objects are gone too.
        if !is_stored
            || NOT_RECORDED.contains(&kind)
            || matches!(kind, "Namespace" | "ComponentStatus" | "Binding")
            || kind.ends_with("Review")
        {
            continue;
        }
        let created = client.call("POST", &subject.collection, &subject.object).await.expect(title);
        let path =
            format!("{}/{}", subject.collection, created["metadata"]["name"].as_str().unwrap());
        let delete = async |client: &mut Client| {
            let now = json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"});
            client.call("DELETE", &path, &now).await.expect(title);
            let _ = client.call("PATCH", &path, &json!({"metadata": {"finalizers": null}})).await;
            until_ok(async || match client.get(&path, JSON).await {
                found if found["code"] == 404 => Ok(()),
                found => Err(format!("{title} is still there: {found}")),
            })
            .await;
        };
        delete(&mut client).await;

        let history = if path.contains("/namespaces/") { "default" } else { "*" };
        let record = until_ok(async || {
            let history = client.get(&format!("/api/v1/namespaces/{history}/history"), JSON).await;
            let is_it = |change: &&Value| {
                change["uid"] == created["metadata"]["uid"] && change["manifest"].is_object()
            };
            let record = plan::items(&history["changes"]).find(is_it).cloned();
            record.ok_or_else(|| format!("{title} has no record"))
        })
        .await;
        let resource = record["resource"].as_str().unwrap();
        let manifest = recreate::manifest(resource, record["manifest"].clone());
        let again = client.call("POST", &subject.collection, &manifest).await.expect(title);
        assert_eq!(content(resource, again), content(resource, created), "{title}");
        delete(&mut client).await;
        recreated += 1;
    }
    assert!(recreated > 80, "{recreated}");
}
