//! Adds a cluster, a user and a context of the same name to a kubeconfig.

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use skiff_cli::kubeconfig::{LISTS, edit, entry};
use skiff_cli::manifest::text;
use skiff_client::grpc::Server;
use skiff_kit::pki::certificates;

/// True if the name is unused, or its entries belong to the cluster with this CA.
pub fn is_available(config: &Value, name: &str, ca_pem: &str) -> bool {
    let [cluster, context, user] = LISTS.map(|(list, _)| entry(config, list, name));
    let Some(cluster) = cluster else { return context.is_none() && user.is_none() };
    let is_linked = context
        .map_or(user.is_none(), |context| context["cluster"] == name && context["user"] == name);
    is_linked && trusts(cluster, ca_pem)
}

/// During a CA rotation, either side may have two certificates.
fn trusts(cluster: &Value, ca_pem: &str) -> bool {
    let known = STANDARD.decode(text(cluster, &["certificate-authority-data"])).unwrap_or_default();
    let known = String::from_utf8_lossy(&known);
    certificates(ca_pem).any(|ours| certificates(&known).any(|theirs| theirs == ours))
}

/// Creates or updates the entries and selects the context. Fields that skiff does not set are kept,
/// unless the entries belonged to another cluster.
pub fn merge(
    config: &mut Value,
    name: &str,
    server: &Server,
    namespace: Option<&str>,
) -> anyhow::Result<()> {
    ensure!(config["kind"].is_null() || config["kind"] == "Config", "its kind is not Config");
    let replace = !is_available(config, name, &server.ca_pem);
    let mut context = vec![("cluster", name.to_owned()), ("user", name.to_owned())];
    context.extend(namespace.map(|namespace| ("namespace", namespace.to_owned())));
    let cluster = vec![
        ("server", server.url.clone()),
        ("certificate-authority-data", STANDARD.encode(&server.ca_pem)),
    ];
    let user = vec![
        ("client-certificate-data", STANDARD.encode(&server.cert_pem)),
        ("client-key-data", STANDARD.encode(&server.key_pem)),
    ];
    for (list, values) in [("clusters", cluster), ("contexts", context), ("users", user)] {
        if replace {
            edit::remove(config, list, name);
        }
        let found = edit::entry_mut(config, list, name);
        let (fields, _) =
            found.with_context(|| format!("{list} is not a list of named entries"))?;
        for (key, value) in values {
            // kubectl rejects an entry that has both the data and a file for it.
            fields.retain(|other, _| key.strip_suffix("-data") != Some(other.as_str()));
            fields.insert(key.to_owned(), json!(value));
        }
    }
    config["current-context"] = json!(name);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ca(names: &[&str]) -> String {
        let pem =
            |name| format!("-----BEGIN CERTIFICATE-----\n{name}\n-----END CERTIFICATE-----\n");
        names.iter().map(pem).collect()
    }

    fn merged(mut config: Value, ca_name: &str, key: &str) -> Value {
        let server = Server { ca_pem: ca(&[ca_name]), key_pem: key.into(), ..Server::default() };
        merge(&mut config, "skiff", &server, None).expect("a valid kubeconfig");
        config
    }

    #[test]
    fn a_name_is_available_if_it_is_unused_or_of_the_same_cluster() {
        let config = merged(json!({}), "a", "key");
        assert!(is_available(&config, "skiff", &ca(&["a"])));
        assert!(is_available(&config, "skiff", &ca(&["next", "a"])));
        assert!(is_available(&config, "other", &ca(&["b"])));
        assert!(!is_available(&config, "skiff", &ca(&["b"])));
        for (list, key) in LISTS {
            let foreign = json!({list: [{"name": "skiff", key: {}}]});
            assert!(!is_available(&foreign, "skiff", &ca(&["a"])), "{list}");
        }
        let mut redirected = config;
        redirected["contexts"][0]["context"]["cluster"] = json!("production");
        assert!(!is_available(&redirected, "skiff", &ca(&["a"])));
    }

    #[test]
    fn an_update_keeps_the_users_fields_and_a_replacement_does_not() {
        let mut config = merged(json!({"preferences": {"colors": true}}), "a", "old");
        config["contexts"][0]["context"]["namespace"] = json!("shop");
        config["users"][0]["user"]["client-key"] = json!("old.key");
        let updated = merged(config.clone(), "a", "new");
        assert_eq!(updated["contexts"], config["contexts"]);
        let user =
            json!({"client-certificate-data": "", "client-key-data": STANDARD.encode("new")});
        assert_eq!(updated["users"], json!([{"name": "skiff", "user": user}]));
        let replaced = merged(config, "b", "new");
        assert_eq!(
            replaced["contexts"][0]["context"],
            json!({"cluster": "skiff", "user": "skiff"})
        );
        assert_eq!(replaced["preferences"], json!({"colors": true}));
    }

    #[test]
    fn other_documents_are_rejected() {
        for mut config in [json!({"kind": "Pod"}), json!({"users": "jane"})] {
            merge(&mut config, "skiff", &Server::default(), None).expect_err("not a kubeconfig");
        }
    }
}
