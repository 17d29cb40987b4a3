//! The flags that name an S3 bucket, for the server and for the commands that save and restore.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use skiff_backup::target::{Bucket, Credentials, Session, Target};
use skiff_command::Flags;
use skiff_kit::text::{self, Format};
use skiff_proto::go_duration::GoDuration;

use crate::flags::{Over, over};

const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "S3 storage")]
pub struct S3Args {
    /// Use the bucket in the server's configuration file. `--s3-bucket` does not need this flag
    #[arg(long, alias = "etcd-s3")]
    pub s3: bool,
    /// Store backups in this bucket, which must exist. They must be encrypted with a passphrase
    #[arg(long, alias = "etcd-s3-bucket", value_name = "NAME")]
    pub s3_bucket: Option<String>,
    /// Folder in the bucket
    #[arg(long, alias = "etcd-s3-folder", value_name = "PATH")]
    pub s3_folder: Option<String>,
    /// Host or URL of the S3 server [default: $AWS_ENDPOINT_URL, or AWS in the region]
    #[arg(long, alias = "etcd-s3-endpoint", value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// Region of the bucket [default: $AWS_REGION, or us-east-1]
    #[arg(long, alias = "etcd-s3-region", value_name = "NAME")]
    pub s3_region: Option<String>,
    /// Access key ID [default: $AWS_ACCESS_KEY_ID]
    #[arg(long, alias = "etcd-s3-access-key", value_name = "ID")]
    pub s3_access_key: Option<String>,
    #[command(flatten)]
    pub secret: SecretKeyArgs,
    /// Session token of temporary credentials [default: $AWS_SESSION_TOKEN]
    #[arg(long, alias = "etcd-s3-session-token", value_name = "TOKEN", allow_hyphen_values = true)]
    pub s3_session_token: Option<String>,
    /// Where requests name the bucket: `dns`, `path`, or `auto` for `dns` on AWS and `path`
    /// elsewhere [default: auto]
    #[arg(long, alias = "etcd-s3-bucket-lookup-type", value_name = "TYPE")]
    pub s3_bucket_lookup_type: Option<String>,
    /// CA certificates to trust for the S3 server, in addition to the host's
    #[arg(long, alias = "etcd-s3-endpoint-ca", value_name = "FILE")]
    pub s3_endpoint_ca: Option<PathBuf>,
    /// Do not verify the S3 server's certificate
    #[arg(long, alias = "etcd-s3-skip-ssl-verify")]
    pub s3_skip_ssl_verify: bool,
    /// Use HTTP for an endpoint without a scheme
    #[arg(long, alias = "etcd-s3-insecure")]
    pub s3_insecure: bool,
    /// Time limit of each request [default: 5m]
    #[arg(long, alias = "etcd-s3-timeout", value_name = "DURATION")]
    pub s3_timeout: Option<String>,
}
skiff_kit::debug_only!(S3Args: s3_bucket);
over!(S3Args: s3 s3_bucket s3_folder s3_endpoint s3_region s3_access_key secret
    s3_session_token s3_bucket_lookup_type s3_endpoint_ca s3_skip_ssl_verify s3_insecure s3_timeout);

#[derive(Clone, Default, PartialEq, Eq, Args)]
pub struct SecretKeyArgs {
    /// Secret access key. Other users of the host can see a command line [default:
    /// $AWS_SECRET_ACCESS_KEY]
    #[arg(long, alias = "etcd-s3-secret-key", value_name = "KEY", allow_hyphen_values = true)]
    s3_secret_key: Option<String>,
    /// File that contains the secret access key
    #[arg(long, value_name = "FILE", conflicts_with = "s3_secret_key")]
    s3_secret_key_file: Option<PathBuf>,
}

impl Over for SecretKeyArgs {
    /// Either flag replaces both keys.
    fn over(self, file: Self) -> Self {
        if self == Self::default() { file } else { self }
    }
}

/// The keys of the server's configuration file that are defaults for a command on its host.
#[derive(Default)]
pub struct ServerKeys {
    pub data_dir: Option<PathBuf>,
    pub snapshot_dir: Option<PathBuf>,
    pub snapshot_passphrase_file: Option<PathBuf>,
    pub s3: S3Args,
    /// Of all keys in the file.
    pub names: Vec<String>,
}

/// Reads them. A command calls it only when it needs a default, so that it works with a broken file.
pub type ServerFile = fn() -> anyhow::Result<ServerKeys>;

impl S3Args {
    pub fn is_set(&self) -> bool {
        *self != Self::default()
    }

    /// The bucket of a command, or `None` if it has no S3 flag.
    pub fn target(&self, server: ServerFile) -> anyhow::Result<Option<Target>> {
        let args = if self.s3 { self.clone().over(server()?.s3) } else { self.clone() };
        ensure!(
            !self.s3 || args.s3_bucket.is_some(),
            "--s3 needs a bucket: set s3-bucket and the other S3 keys in the server's configuration file \
             (/etc/skiff/config.yaml, or $SKIFF_CONFIG_FILE), or set --s3-bucket"
        );
        args.is_set().then(|| args.bucket()).transpose()
    }

    /// The passphrase file of a command. With `--s3`, the default is the server's.
    pub fn passphrase_file(
        &self,
        flag: Option<PathBuf>,
        server: ServerFile,
    ) -> anyhow::Result<Option<PathBuf>> {
        match flag {
            None if self.s3 => Ok(server()?.snapshot_passphrase_file),
            flag => Ok(flag),
        }
    }

    /// Selects the same bucket in a printed command, which takes the credentials from the server's
    /// configuration file or from the environment.
    pub fn flags(&self) -> Flags {
        let variable = |name: &str| std::env::var(name).ok();
        // With --s3, the server's file comes before the environment, and flags would replace it.
        let args =
            if self.s3 || !self.is_set() { self.clone() } else { self.with_defaults(variable) };
        Flags::default()
            .variable("SKIFF_CONFIG_FILE", variable("SKIFF_CONFIG_FILE").filter(|_| args.s3))
            .switch("--s3", args.s3)
            .value("--s3-bucket", args.s3_bucket)
            .value("--s3-folder", args.s3_folder)
            .value("--s3-endpoint", args.s3_endpoint.as_deref().map(skiff_kit::redact::urls))
            .value("--s3-region", args.s3_region)
            .value("--s3-bucket-lookup-type", args.s3_bucket_lookup_type)
            .path("--s3-endpoint-ca", args.s3_endpoint_ca)
            .switch("--s3-skip-ssl-verify", args.s3_skip_ssl_verify)
            .switch("--s3-insecure", args.s3_insecure)
    }

    /// Checks the values, without reading files or the environment.
    pub fn check(&self) -> anyhow::Result<()> {
        let none = Credentials {
            access_key: String::new(),
            secret_key: String::new(),
            session_token: None,
        };
        self.with_credentials(none).map(drop)
    }

    /// The bucket that these flags alone describe.
    pub fn bucket(&self) -> anyhow::Result<Target> {
        self.check()?;
        let variable = |name: &str| std::env::var(name).ok();
        let bucket = self.with_defaults(variable).with_credentials(self.credentials(variable)?);
        let mut bucket = bucket.context("use the AWS variables of the environment")?;
        if let Some(path) = &self.s3_endpoint_ca {
            let pem = text::read(path, Format::Commented);
            bucket.ca_pem =
                Some(pem.with_context(|| format!("read --s3-endpoint-ca {}", path.display()))?);
        }
        Ok(Target::Bucket(Box::new(bucket)))
    }

    /// Takes the region and the endpoint from the same variables as AWS's own tools.
    fn with_defaults(&self, variable: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: [&str; 2]| {
            names.into_iter().filter_map(&variable).find(|text| !text.is_empty())
        };
        let (s3_region, s3_endpoint) = (
            first(["AWS_REGION", "AWS_DEFAULT_REGION"]),
            first(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]),
        );
        self.clone().over(Self { s3_region, s3_endpoint, ..Self::default() })
    }

    fn credentials(
        &self,
        variable: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<Credentials> {
        let value = |flag: &str, given: Option<String>, name: Option<&str>| {
            let text = given.or_else(|| variable(name?)).map(|text| text.trim().to_owned());
            let is_valid =
                text.iter().all(|text| text.bytes().all(|byte| matches!(byte, b' '..=b'~')));
            ensure!(is_valid, "--{flag} must be one line of ASCII characters");
            Ok(text.filter(|text| !text.is_empty()))
        };
        let from_file = self.secret.s3_secret_key_file.as_ref().map(|path| {
            text::read(path, Format::Verbatim)
                .with_context(|| format!("read --s3-secret-key-file {}", path.display()))
        });
        let secret_key = self.secret.s3_secret_key.clone().or(from_file.transpose()?);
        // A token in the environment belongs to the key in the environment.
        let token_variable = self.s3_access_key.is_none().then_some("AWS_SESSION_TOKEN");
        Ok(Credentials {
            access_key: value("s3-access-key", self.s3_access_key.clone(), Some("AWS_ACCESS_KEY_ID"))?
                .context("the bucket needs an access key: set --s3-access-key or AWS_ACCESS_KEY_ID")?,
            secret_key: value("s3-secret-key", secret_key, Some("AWS_SECRET_ACCESS_KEY"))?
                .context("the bucket needs a secret key: set --s3-secret-key-file or AWS_SECRET_ACCESS_KEY")?,
            session_token: value("s3-session-token", self.s3_session_token.clone(), token_variable)?,
        })
    }

    fn with_credentials(&self, credentials: Credentials) -> anyhow::Result<Bucket> {
        let is_word = |text: &str| {
            !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        };
        let name = self.s3_bucket.clone().context("--s3-bucket is required to use S3 storage")?;
        ensure!(
            is_word(&name),
            "--s3-bucket {name} is not the name of a bucket: put a path in --s3-folder"
        );
        let region = self.s3_region.clone().unwrap_or_else(|| "us-east-1".to_owned());
        ensure!(is_word(&region), "--s3-region {region} is not the name of a region");
        let folder = self.s3_folder.as_deref().unwrap_or_default().trim_matches('/').to_owned();
        let is_segment =
            |part: &str| !matches!(part, "" | "." | "..") && !part.contains(char::is_control);
        ensure!(
            folder.is_empty() || folder.split('/').all(is_segment),
            "--s3-folder {folder} is not a valid path"
        );
        let timeout = match &self.s3_timeout {
            None => TIMEOUT,
            Some(text) => text
                .parse::<GoDuration>()
                .ok()
                .and_then(GoDuration::positive)
                .filter(|timeout| !timeout.is_zero())
                .with_context(|| {
                    format!("--s3-timeout {text} is not a positive duration, such as 5m")
                })?,
        };

        let endpoint = match self.s3_endpoint.as_deref() {
            None | Some("s3.amazonaws.com") => format!("s3.{region}.amazonaws.com"),
            Some(endpoint) => endpoint.trim_end_matches('/').to_owned(),
        };
        let default_scheme = if self.s3_insecure { "http" } else { "https" };
        let (scheme, host) = endpoint.split_once("://").unwrap_or((default_scheme, &endpoint));
        // The value is not repeated, because it may contain a password.
        let authority = host.parse::<http::uri::Authority>().ok().filter(|authority| {
            let has_valid_port =
                authority.as_str() == authority.host() || authority.port_u16().is_some();
            let is_host = is_word(authority.host()) || authority.host().starts_with('[');
            matches!(scheme, "http" | "https") && !host.contains('@') && has_valid_port && is_host
        });
        let authority = authority.context(
            "--s3-endpoint must be HOST[:PORT], or an HTTP or HTTPS URL without a path or user",
        )?;
        ensure!(
            !self.s3_insecure || scheme == "http",
            "--s3-insecure conflicts with an HTTPS --s3-endpoint"
        );
        let virtual_hosted = match self.s3_bucket_lookup_type.as_deref().unwrap_or("auto") {
            // AWS's certificate does not cover a name with a dot.
            "auto" => authority.host().ends_with(".amazonaws.com") && !name.contains('.'),
            "dns" => true,
            "path" => false,
            other => bail!("--s3-bucket-lookup-type {other} is not auto, dns or path"),
        };
        let subdomain = if virtual_hosted { format!("{name}.") } else { String::new() };
        Ok(Bucket {
            endpoint: format!("{scheme}://{subdomain}{host}"),
            virtual_hosted,
            name,
            folder,
            region,
            credentials,
            ca_pem: None,
            skip_verify: self.s3_skip_ssl_verify,
            timeout,
            session: Session::default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;

    fn args(flags: &str) -> S3Args {
        let command = S3Args::augment_args(Command::new("test").no_binary_name(true));
        S3Args::from_arg_matches(&command.get_matches_from(flags.split(' '))).expect("valid flags")
    }

    #[test]
    fn flags_become_an_endpoint_or_an_error() {
        let credentials =
            args("--s3").credentials(|_| Some("key".to_owned())).expect("from the environment");
        for (flags, expected) in [
            ("--s3-region eu-west-1", "https://b.s3.eu-west-1.amazonaws.com"),
            ("--etcd-s3-endpoint nas.test:9000 --etcd-s3-insecure", "http://nas.test:9000"),
            ("--s3-endpoint https://[::1]:9000/", "https://[::1]:9000"),
            ("--s3-endpoint s3.test --s3-bucket-lookup-type dns", "https://b.s3.test"),
            ("--s3-endpoint https://user:hunter2@s3.test", "--s3-endpoint must be"),
            ("--s3-endpoint s3.test/b", "--s3-endpoint must be"),
            ("--s3-endpoint s3.test:99999", "--s3-endpoint must be"),
            ("--s3-folder a/../b", "--s3-folder a/../b is not"),
            ("--s3-timeout 0s", "--s3-timeout 0s is not"),
        ] {
            let bucket =
                args(&format!("--s3-bucket b {flags}")).with_credentials(credentials.clone());
            let text = bucket.map_or_else(|error| error.to_string(), |bucket| bucket.endpoint);
            assert!(text.starts_with(expected) && !text.contains("hunter2"), "{flags}: {text}");
        }
    }

    #[test]
    fn the_environment_provides_what_the_flags_lack() {
        let variable =
            |name: &str| matches!(name, "AWS_REGION" | "AWS_ENDPOINT_URL").then(|| name.to_owned());
        let found = args("--s3-region flag").with_defaults(variable);
        assert_eq!(
            (found.s3_region.as_deref(), found.s3_endpoint.as_deref()),
            (Some("flag"), Some("AWS_ENDPOINT_URL"))
        );
        assert_eq!(args("--s3").with_defaults(variable).s3_region.as_deref(), Some("AWS_REGION"));
    }

    /// Without both keys, the library would query the instance metadata service.
    #[test]
    fn both_keys_are_required_and_never_shown() {
        for flags in [
            "--s3-bucket b",
            "--s3-access-key id",
            "--s3-secret-key hunter2",
            "--s3-access-key id --s3-secret-key hunter2\n2",
        ] {
            let error = args(flags).credentials(|_| None).expect_err(flags);
            assert!(!format!("{error:#} {:?}", args(flags)).contains("hunter2"), "{error}");
        }
    }
}
