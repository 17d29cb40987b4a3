//! Loads the ACME account from its Secret, or registers one.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use instant_acme::{Account, ExternalAccountKey, NewAccount};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::{AcmeError, is_problem};
use super::state::State;
use super::transport::{Transport, read_file};
use crate::config::acme::{ExternalAccount, Settings};

const MAX_KEY_CHARS: usize = 253;

#[derive(Serialize, Deserialize)]
struct Saved {
    email: Option<String>,
    /// An `instant_acme::AccountCredentials`.
    credentials: Value,
}

/// Each directory has its own key in the Secret, so an account survives a switch to staging.
fn secret_key(settings: &Settings) -> String {
    let url = settings.directory.trim_start_matches("https://");
    let safe = url.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' });
    safe.take(MAX_KEY_CHARS).collect()
}

/// The caller must not run this twice at once, or two accounts may be registered.
pub async fn load(
    settings: &Settings,
    state: &State,
    transport: &Transport,
) -> Result<Account, AcmeError> {
    let builder = Account::builder_with_http(Box::new(transport.clone()));
    let contact = settings.email.as_ref().map(|email| format!("mailto:{email}"));
    let contact: Vec<&str> = contact.as_deref().into_iter().collect();
    let key = secret_key(settings);
    let (account, credentials) = match state.account(&key).await? {
        Some(saved) => {
            let invalid =
                || AcmeError::Unusable("the Secret kube-system/skiff-acme-account is invalid");
            let saved = STANDARD.decode(saved).map_err(|_| invalid())?;
            let saved: Saved = serde_json::from_slice(&saved).map_err(|_| invalid())?;
            let parsed =
                serde_json::from_value(saved.credentials.clone()).map_err(|_| invalid())?;
            let account = builder.from_credentials(parsed).await?;
            if saved.email == settings.email {
                return Ok(account);
            }
            account.update_contacts(&contact).await?;
            (account, saved.credentials)
        }
        None => {
            let binding = match &settings.external_account {
                Some(external) => Some(binding(external).await?),
                None => None,
            };
            let new = NewAccount {
                contact: &contact,
                terms_of_service_agreed: true,
                only_return_existing: false,
            };
            let created = builder.create(&new, settings.directory.clone(), binding.as_ref()).await;
            let (account, credentials) = created.map_err(AcmeError::Account)?;
            tracing::info!(account = account.id(), "registered an ACME account");
            (account, json!(credentials))
        }
    };
    let saved = json!(Saved { email: settings.email.clone(), credentials });
    state.set_account(&key, Some(STANDARD.encode(saved.to_string()))).await?;
    Ok(account)
}

/// If `error` says that the CA does not know the account, lets the next order register a new one.
pub async fn forget_if_unknown(
    settings: &Settings,
    state: &State,
    error: &AcmeError,
) -> Result<(), AcmeError> {
    if matches!(error, AcmeError::Protocol(error) if is_problem(error, "accountDoesNotExist")) {
        state.set_account(&secret_key(settings), None).await?;
    }
    Ok(())
}

async fn binding(external: &ExternalAccount) -> Result<ExternalAccountKey, AcmeError> {
    let text = read_file(&external.key_file).await?;
    let text = text.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    let key = URL_SAFE_NO_PAD.decode(text).map_err(|_| {
        AcmeError::File(external.key_file.clone(), "the key is not in base64url".into())
    })?;
    Ok(ExternalAccountKey::new(external.key_id.clone(), &key))
}
