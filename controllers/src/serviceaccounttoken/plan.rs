//! What a Secret of a service account's token lacks. Pure.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use skiff_proto::model::Secret;

pub const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
pub const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
pub const TOKEN: &str = "token";

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Its account is gone, or is another one of the same name.
    Delete,
    /// Notes the account's uid and sets these keys, whose values are base64; `token`: a new token, too.
    Fill { data: Vec<(&'static str, String)>, token: bool },
}

pub fn account_of(secret: &Secret) -> &str {
    secret.metadata.annotations.get(ACCOUNT_NAME).map_or("", String::as_str)
}

/// `account_uid`: of the account that the Secret names, if there is one.
pub fn plan(secret: &Secret, account_uid: Option<&str>, ca_pem: Option<&str>) -> Option<Action> {
    let noted = secret.metadata.annotations.get(ACCOUNT_UID).map(String::as_str);
    match (noted, account_uid) {
        // Upstream deletes it. Here it waits: the account may be the next object of the same file.
        (None, None) => return None,
        (Some(noted), account) if account != Some(noted) => return Some(Action::Delete),
        _ => {}
    }
    let wanted = [("namespace", Some(&*secret.metadata.namespace)), ("ca.crt", ca_pem)];
    let wanted = wanted.into_iter().filter_map(|(key, text)| Some((key, STANDARD.encode(text?))));
    let data: Vec<_> = wanted.filter(|(key, value)| secret.data.get(*key) != Some(value)).collect();
    let token = secret.data.get(TOKEN).is_none_or(String::is_empty);
    let is_complete = data.is_empty() && !token && noted.is_some();
    (!is_complete && !secret.immutable).then_some(Action::Fill { data, token })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skiff_proto::Model;

    use super::*;

    fn secret(annotations: Value, data: Value) -> Secret {
        let metadata = json!({"namespace": "a", "annotations": annotations});
        Secret::from_value(&json!({"metadata": metadata, "data": data})).expect("a Secret")
    }

    #[test]
    fn a_secret_is_filled_once_and_goes_with_its_account() {
        let new = secret(json!({}), json!({}));
        assert_eq!(plan(&new, None, Some("ca")), None);
        let data = vec![("namespace", "YQ==".to_owned()), ("ca.crt", "Y2E=".to_owned())];
        assert_eq!(plan(&new, Some("u"), Some("ca")), Some(Action::Fill { data, token: true }));

        let data = json!({"namespace": "YQ==", "ca.crt": "Y2E=", "token": "dA=="});
        let filled = secret(json!({ACCOUNT_UID: "u"}), data);
        assert_eq!(plan(&filled, Some("u"), Some("ca")), None);
        let data = vec![("ca.crt", "bmV3".to_owned())];
        assert_eq!(
            plan(&filled, Some("u"), Some("new")),
            Some(Action::Fill { data, token: false })
        );
        assert_eq!(plan(&filled, None, Some("ca")), Some(Action::Delete));
        assert_eq!(plan(&filled, Some("another"), Some("ca")), Some(Action::Delete));
    }
}
