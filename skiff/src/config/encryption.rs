//! The flags for encrypting Secrets at rest.

use clap::Args;

use super::over;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Secrets encryption")]
pub struct EncryptionArgs {
    /// Encrypt the cluster's Secrets at rest. Encryption stays on until you run `skiff
    /// secrets-encrypt disable`
    #[arg(long)]
    pub secrets_encryption: bool,
    /// Start even if no server has an encryption key that is in use. The Secrets that are encrypted
    /// with it become unreadable
    #[arg(long)]
    pub discard_missing_encryption_keys: bool,
}
over!(EncryptionArgs: secrets_encryption discard_missing_encryption_keys);
