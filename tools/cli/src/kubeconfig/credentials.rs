//! From a merged kubeconfig and the flags to a server and to what proves who speaks.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use skiff_client::grpc::{Said, Server};

use super::{entry, merged};
use crate::Global;
use crate::manifest::text;
use crate::out::errln;

/// What a pod finds, if its service account may speak to the API.
const IN_POD: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

static NONE: Value = Value::Null;

/// Where requests go, and in whose name.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    pub server: Server,
    pub said: Said,
    /// Of the context; empty: it names none.
    pub namespace: String,
}

/// The current context, or the flags' one, with what the flags say in place of its own.
pub fn caller(config: &Value, global: &Global) -> anyhow::Result<Caller> {
    let current = text(config, &["current-context"]);
    let name = global.context.as_deref().unwrap_or(current);
    let context = match entry(config, "contexts", name) {
        Some(context) => context,
        None if name.is_empty() => &NONE,
        None if global.context.is_some() => bail!("context {name:?} does not exist"),
        None => bail!("context was not found for specified context: {name}"),
    };
    let chosen = |flag: &Option<String>, list: &str, key: &str| {
        let name = flag.as_deref().unwrap_or(text(context, &[key]));
        match entry(config, list, name) {
            Some(found) => Ok(found.clone()),
            None if name.is_empty() => Ok(json!({})),
            None => Err(anyhow::anyhow!("{key} {name:?} does not exist in the kubeconfig")),
        }
    };
    let mut cluster = chosen(&global.cluster, "clusters", "cluster")?;
    let mut user = chosen(&global.user, "users", "user")?;
    over(
        &mut cluster,
        &[
            ("server", &global.server),
            ("certificate-authority", &global.certificate_authority),
            ("tls-server-name", &global.tls_server_name),
        ],
    );
    over(
        &mut user,
        &[
            ("client-certificate", &global.client_certificate),
            ("client-key", &global.client_key),
            ("token", &global.token),
            ("username", &global.username),
            ("password", &global.password),
        ],
    );
    if global.insecure_skip_tls_verify == Some(true) || cluster["insecure-skip-tls-verify"] == true
    {
        bail!(
            "skipping TLS verification is not supported: specify the cluster's CA with --certificate-authority"
        );
    }
    if !text(&cluster, &["proxy-url"]).is_empty() {
        static WARNED: std::sync::Once = std::sync::Once::new();
        WARNED.call_once(|| errln!("Warning: proxy-url is not supported: connecting directly"));
    }
    if text(&cluster, &["server"]).is_empty() {
        bail!(
            "the kubeconfig has no server: select one with \"config use-context\", or set one with \"config set-cluster\", or with --server"
        );
    }
    let by_program = match user.get("exec").filter(|exec| exec.is_object()) {
        Some(exec) if text(&user, &["token"]).is_empty() => Some(of_program(exec)?),
        _ => None,
    };
    let user = by_program.as_ref().unwrap_or(&user);
    Ok(Caller {
        server: Server {
            url: text(&cluster, &["server"]).to_owned(),
            ca_pem: pem(&cluster, "certificate-authority")?,
            cert_pem: pem(user, "client-certificate")?,
            key_pem: pem(user, "client-key")?,
            tls_name: text(&cluster, &["tls-server-name"]).to_owned(),
        },
        said: said(user, global)?,
        namespace: text(context, &["namespace"]).to_owned(),
    })
}

/// A flag counts in place of the field, and of the field's data.
fn over(fields: &mut Value, flags: &[(&str, &Option<String>)]) {
    let Some(fields) = fields.as_object_mut() else { return };
    for (key, value) in flags {
        if let Some(value) = value {
            fields.remove(&format!("{key}-data"));
            fields.insert((*key).to_owned(), json!(value));
        }
    }
}

/// Data wins over a file, as in kubectl.
fn pem(fields: &Value, key: &str) -> anyhow::Result<String> {
    let data = fields[format!("{key}-data")].as_str().unwrap_or_default();
    if !data.is_empty() {
        let bytes = STANDARD.decode(data.trim());
        let bytes = bytes.with_context(|| format!("{key}-data of the kubeconfig is not base64"))?;
        return String::from_utf8(bytes).with_context(|| format!("{key}-data is not valid PEM"));
    }
    match text(fields, &[key]) {
        "" => Ok(String::new()),
        path => skiff_kit::text::read(path, skiff_kit::text::Format::Commented)
            .with_context(|| format!("unable to read {key} {path}")),
    }
}

fn said(user: &Value, global: &Global) -> anyhow::Result<Said> {
    let mut headers = Vec::new();
    let mut say = |name: &str, value: String| headers.push((name.to_owned(), value));
    let token = match (text(user, &["token"]), text(user, &["tokenFile"])) {
        ("", "") => String::new(),
        ("", path) => skiff_kit::text::read(path, skiff_kit::text::Format::Lines)
            .with_context(|| format!("unable to read the token in {path}"))?
            .trim()
            .to_owned(),
        (token, _) => token.to_owned(),
    };
    let name = text(user, &["username"]);
    if !token.is_empty() {
        say("authorization", format!("Bearer {token}"));
    } else if !name.is_empty() {
        let pair = format!("{name}:{}", text(user, &["password"]));
        say("authorization", format!("Basic {}", STANDARD.encode(pair)));
    }
    let (groups, uid) = (&global.as_group, &global.as_uid);
    match global.as_user.as_deref().unwrap_or(text(user, &["as"])) {
        "" if !groups.is_empty() || uid.is_some() => {
            bail!("requesting uid, groups or user-extra for {name:?} without impersonating a user")
        }
        "" => {}
        other => {
            say("impersonate-user", other.to_owned());
            groups.iter().for_each(|group| say("impersonate-group", group.clone()));
            uid.iter().for_each(|uid| say("impersonate-uid", uid.clone()));
        }
    }
    Said::new(&headers)
        .context("the token or impersonated identity contains characters that are not allowed in an HTTP header")
}

/// Asks the program that the kubeconfig names for credentials.
fn of_program(exec: &Value) -> anyhow::Result<Value> {
    let (name, version) = (text(exec, &["command"]), text(exec, &["apiVersion"]));
    let info =
        json!({"apiVersion": version, "kind": "ExecCredential", "spec": {"interactive": false}});
    let mut command = crate::platform::command(name);
    let args = exec["args"].as_array().into_iter().flatten().filter_map(Value::as_str);
    command.args(args).env("KUBERNETES_EXEC_INFO", info.to_string());
    for variable in exec["env"].as_array().into_iter().flatten() {
        command.env(text(variable, &["name"]), text(variable, &["value"]));
    }
    let done = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output();
    let done = done.with_context(|| format!("getting credentials: exec: {name:?}"))?;
    if !done.status.success() {
        bail!("getting credentials: exec: executable {name} failed with {}", done.status);
    }
    let told: Value = serde_json::from_slice(&done.stdout)
        .map_err(|_| anyhow::anyhow!("getting credentials: {name} printed no ExecCredential"))?;
    let status = &told["status"];
    let encoded = |key: &str| status[key].as_str().map(|pem| STANDARD.encode(pem));
    Ok(json!({
        "token": status["token"],
        "client-certificate-data": encoded("clientCertificateData"),
        "client-key-data": encoded("clientKeyData"),
    }))
}

/// The configuration that every pod has; `None`: this is no pod.
pub fn in_pod() -> Option<Value> {
    let host = std::env::var("KUBERNETES_SERVICE_HOST").ok().filter(|host| !host.is_empty())?;
    let port = std::env::var("KUBERNETES_SERVICE_PORT").ok()?;
    let folder = Path::new(IN_POD);
    folder.join("token").exists().then_some(())?;
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let namespace = std::fs::read_to_string(folder.join("namespace")).unwrap_or_default();
    let config = json!({
        "current-context": "pod",
        "contexts": [{"name": "pod", "context": {"cluster": "pod", "user": "pod", "namespace": namespace.trim()}}],
        "clusters": [{"name": "pod", "cluster": {"server": format!("https://{host}:{port}"), "certificate-authority": "ca.crt"}}],
        "users": [{"name": "pod", "user": {"tokenFile": "token"}}],
    });
    Some(merged(&[(&folder.join("config"), &config)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Value {
        let pem = |text: &str| STANDARD.encode(text);
        json!({
            "current-context": "dev",
            "clusters": [{"name": "c", "cluster": {"server": "https://a:1", "certificate-authority-data": pem("CA")}}],
            "users": [{"name": "u", "user": {"client-certificate-data": pem("CERT"), "client-key-data": pem("KEY")}},
                      {"name": "t", "user": {"token": "secret"}}],
            "contexts": [{"name": "dev", "context": {"cluster": "c", "user": "u", "namespace": "web"}}],
        })
    }

    fn headers(caller: &Caller) -> Vec<String> {
        let told =
            |(name, value): (&str, &[u8])| format!("{name}: {}", String::from_utf8_lossy(value));
        caller.said.headers().map(told).collect()
    }

    #[test]
    fn flags_count_in_place_of_the_context() {
        let found = caller(&config(), &Global::default()).expect("a caller");
        let (server, namespace) = (&found.server, found.namespace.as_str());
        assert_eq!(
            (server.url.as_str(), server.ca_pem.as_str(), namespace),
            ("https://a:1", "CA", "web")
        );
        assert_eq!((server.cert_pem.as_str(), headers(&found)), ("CERT", vec![]));
        let flags = Global {
            server: Some("https://b:2".into()),
            user: Some("t".into()),
            as_user: Some("jane".into()),
            as_group: vec!["dev".into()],
            ..Global::default()
        };
        let found = caller(&config(), &flags).expect("a caller");
        assert_eq!(
            (found.server.url.as_str(), found.server.cert_pem.as_str()),
            ("https://b:2", "")
        );
        assert_eq!(
            headers(&found),
            ["authorization: Bearer secret", "impersonate-user: jane", "impersonate-group: dev"]
        );
    }

    #[test]
    fn what_is_missing_is_told() {
        let told = |flags: Global| caller(&config(), &flags).expect_err("refused").to_string();
        let context = Global { context: Some("x".into()), ..Global::default() };
        assert_eq!(told(context), "context \"x\" does not exist");
        let user = Global { user: Some("x".into()), ..Global::default() };
        assert_eq!(told(user), "user \"x\" does not exist in the kubeconfig");
        let group = Global { as_group: vec!["g".into()], ..Global::default() };
        assert!(told(group).contains("without impersonating a user"));
        let broken = Global { token: Some("a\nb".into()), ..Global::default() };
        assert!(told(broken).contains("not allowed in an HTTP header"));
    }

    #[test]
    fn a_program_may_tell_who_speaks() {
        let script = r#"echo '{"status":{"token":"'$WHO'"}}'"#;
        let exec = json!({"command": "sh", "args": ["-c", script], "env": [{"name": "WHO", "value": "me"}]});
        assert_eq!(of_program(&exec).expect("credentials")["token"], "me");
        let error = of_program(&json!({"command": "false"})).expect_err("fails").to_string();
        assert!(error.contains("executable false failed"), "{error}");
    }
}
