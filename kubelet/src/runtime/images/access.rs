//! Which pods may use a local image. An image that was pulled with a pull secret has a label that
//! lists the accepted credentials. The label is written together with the image's record, so a crash
//! cannot leave a private image unprotected. Any pod may use an image without it. No I/O.

use skiff_registry::manifest::sha256;

use crate::ports::RegistryAuth;

pub const LABEL: &str = "skiff.io/pull-credentials";
const KEY_CHARS: usize = 32;
/// A containerd label holds 4 KiB. A pod whose key was dropped contacts the registry again.
const MAX_KEYS: usize = 100;

/// Digests of the credentials and of their Secret's UID. The second remains valid when the password
/// in the Secret is rotated.
pub fn keys(auth: &RegistryAuth) -> Vec<String> {
    let login = format!("login {:?} {:?}", auth.username, auth.password);
    let secret = auth.secret_uid.as_ref().map(|uid| format!("secret {uid}"));
    let key = |text: String| sha256(text.as_bytes())["sha256:".len()..][..KEY_CHARS].to_owned();
    std::iter::once(login).chain(secret).map(key).collect()
}

/// `label` is empty if the image has none.
pub fn allows(label: &str, credentials: &[RegistryAuth]) -> bool {
    label.is_empty()
        || credentials.iter().flat_map(keys).any(|key| label.split(',').any(|known| known == key))
}

/// The label after a successful pull. `previous` is its value if the image was already present.
pub fn label_after_pull(previous: Option<&str>, auth: Option<&RegistryAuth>) -> String {
    let Some(auth) = auth.filter(|_| previous != Some("")) else { return String::new() };
    let mut all: Vec<String> =
        previous.into_iter().flat_map(|label| label.split(',')).map(str::to_owned).collect();
    for key in keys(auth) {
        if !all.contains(&key) {
            all.push(key);
        }
    }
    all[all.len().saturating_sub(MAX_KEYS)..].join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn auth(password: &str, uid: &str) -> RegistryAuth {
        RegistryAuth {
            username: "ann".into(),
            password: password.into(),
            secret_uid: Some(uid.into()),
        }
    }

    #[test]
    fn the_same_credentials_or_the_same_secret_give_access() {
        let label = label_after_pull(None, Some(&auth("pw", "a")));
        assert!(allows(&label, &[auth("wrong", "c"), auth("pw", "b")]));
        assert!(allows(&label, &[auth("rotated", "a")]));
        assert!(!allows(&label, &[auth("wrong", "b")]));
        assert!(!allows(&label, &[]));
        assert_eq!(label_after_pull(Some(&label), Some(&auth("pw", "a"))), label);
    }

    #[test]
    fn an_image_that_any_pod_could_use_stays_that_way() {
        let private = label_after_pull(None, Some(&auth("pw", "a")));
        assert!(allows(&label_after_pull(Some(&private), None), &[]));
        assert!(allows(&label_after_pull(Some(""), Some(&auth("pw", "a"))), &[]));
    }

    #[test]
    fn the_label_keeps_the_newest_keys_that_fit() {
        let numbered = |n: usize| auth(&n.to_string(), &n.to_string());
        let add =
            |label: Option<String>, n| Some(label_after_pull(label.as_deref(), Some(&numbered(n))));
        let label = (0..200).fold(None, add).expect("a label");
        assert!(LABEL.len() + label.len() <= 4096);
        assert!(allows(&label, &[numbered(199)]) && !allows(&label, &[numbered(0)]));
    }
}
