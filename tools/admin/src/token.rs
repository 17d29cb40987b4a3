//! `skiff token`: creates, lists and deletes join tokens.

use std::time::{Duration, SystemTime};

use anyhow::Context;
use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use skiff_cli::Global;
use skiff_cli::connect::{self, explain};
use skiff_cli::out::{print, tell};
use skiff_client::{Api, DeleteOptions, ListOptions, Target, WriteOptions};
use skiff_cluster::token::{AGENT_GROUP, NAMESPACE, PREFIX, SERVER_GROUP, TYPE, Token, secret};
use skiff_kit::pki::signing::key_hash;
use skiff_proto::go_duration::GoDuration;
use skiff_proto::grpc::join::ClusterRequest;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::model::{EndpointSlice, Secret};
use skiff_proto::{FieldSelector, Timestamp, resource};

use crate::output::{OutputArgs, print_items};

/// How long an expired token stays, so that a machine that still uses it learns that it has expired.
const EXPIRED_RETENTION: Duration = Duration::from_secs(30 * 86_400);

#[derive(Debug, Args)]
pub struct TokenArgs {
    #[command(subcommand)]
    verb: TokenVerb,
}

#[derive(Debug, Subcommand)]
enum TokenVerb {
    /// Create a join token and print it
    Create(Create),
    /// List join tokens, without their secrets
    #[command(alias = "ls")]
    List(OutputArgs),
    /// Delete join tokens, so that no more machines can join with them
    #[command(aliases = ["rm", "remove"])]
    Delete {
        /// Token IDs, as `skiff token list` prints them
        #[arg(required = true, value_name = "ID")]
        tokens: Vec<String>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// Join as an agent
    Agent,
    /// Join as a server or an agent
    Server,
    /// Join with `skiff store --witness`, which votes but gets none of the cluster's keys
    Witness,
}

impl Role {
    /// As `auth-extra-groups` has it, where kubeadm keeps what its tokens are for.
    fn group(self) -> &'static str {
        match self {
            Self::Agent => AGENT_GROUP,
            Self::Server => SERVER_GROUP,
            Self::Witness => "system:bootstrappers:skiff:witness",
        }
    }
}

#[derive(Debug, Args)]
struct Create {
    /// How long the token is valid. 0 means until it is deleted
    #[arg(long, default_value = "24h", value_name = "DURATION")]
    ttl: GoDuration,
    /// Note on the token's purpose
    #[arg(long, default_value = "", value_name = "TEXT")]
    description: String,
    /// Role in which machines may join. A server token grants full control of the cluster,
    /// including its CA keys
    #[arg(long, value_enum, default_value = "agent")]
    role: Role,
    /// Print the complete command to run on the joining machine
    #[arg(long)]
    print_join_command: bool,
}

pub async fn run(global: &Global, args: TokenArgs) -> anyhow::Result<i32> {
    let caller = connect::who(global)?;
    let api = caller.transport()?.connect_grpc().await?;
    match args.verb {
        TokenVerb::Create(create) => {
            if create.print_join_command && create.role != Role::Agent {
                let members = skiff_cli::machines::servers(global).await?;
                anyhow::ensure!(
                    !members.is_err_and(|status| status.is_not_found()),
                    "this cluster uses an external datastore, so servers and witnesses do not join with a token. To add \
                     a server, copy the CA files and service-account.key from <data-dir>/tls, and give it the same \
                     --datastore-endpoint"
                );
            }
            let token = Token::random(key_hash(&caller.server.ca_pem)?)?;
            let virtual_ip =
                if create.print_join_command { virtual_ip(global).await? } else { None };
            create.run(&*api, &token, virtual_ip).await?;
        }
        TokenVerb::List(output) if output.is_json() => {
            print_items(tokens(&*api).await?.iter().map(describe))
        }
        TokenVerb::List(_) => list(&*api).await?,
        TokenVerb::Delete { tokens } => {
            for token in tokens {
                // A whole token or a user's own secret may be given too. Only its ID is sent.
                let token = token.parse().map_or(token.clone(), |token: Token| token.id);
                let id = token.split('.').next().unwrap_or_default();
                let target = Target::one(&resource::SECRETS, NAMESPACE, &format!("{PREFIX}{id}"));
                api.delete(&target, &DeleteOptions::default()).await.map_err(explain)?;
                print(format_args!("token {id} deleted\n"));
            }
        }
    }
    Ok(0)
}

impl Create {
    async fn run(
        &self,
        api: &dyn Api,
        token: &Token,
        virtual_ip: Option<String>,
    ) -> anyhow::Result<()> {
        let ttl = self.ttl.positive().context("--ttl must not be negative")?;
        let secret = secret(token, self.role.group(), &self.description, ttl, SystemTime::now());
        let target = Target::all(&resource::SECRETS, NAMESPACE);
        let body = Bytes::from(secret.to_string());
        let created = api.create(&target, body, &WriteOptions::default()).await.map_err(explain)?;
        // This is the server's time. A wrong clock on this machine must not delete valid tokens.
        if let Some(now) = created.object.index.metadata.creation_timestamp {
            // The user may not be allowed to list or delete tokens, and the new one works anyway.
            let _ = delete_long_expired(api, now.system_time()).await;
        }
        if self.print_join_command {
            let server = address(api, virtual_ip).await?;
            let role = match self.role {
                Role::Server => "server".to_owned(),
                Role::Agent => "agent".to_owned(),
                // A member's name must be unique, and the token's ID is not secret.
                Role::Witness => format!(
                    "store --witness --name witness-{} --data-dir /var/lib/skiff-witness",
                    token.id
                ),
            };
            print(format_args!("skiff {role} --server https://{server} --token {token}\n"));
        } else {
            print(format_args!("{token}\n"));
        }
        Ok(())
    }
}

async fn virtual_ip(global: &Global) -> anyhow::Result<Option<String>> {
    let mut client = JoinClient::new(connect::channel(global)?);
    let Ok(response) = client.cluster(ClusterRequest::default()).await else { return Ok(None) };
    Ok(Some(response.into_inner().virtual_ip).filter(|address| !address.is_empty()))
}

/// Where other machines reach the API.
async fn address(api: &dyn Api, virtual_ip: Option<String>) -> anyhow::Result<String> {
    let target = Target::one(&resource::ENDPOINT_SLICES, "default", "kubernetes");
    let slice: EndpointSlice = api.get(&target).await.map_err(explain)?.parse()?;
    let endpoints = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
    let address = virtual_ip.iter().chain(endpoints).next();
    let port = slice.ports.iter().map(|port| port.port).find(|port| *port > 0);
    let (address, port) = address.zip(port).context("cannot determine the API server's address: EndpointSlice default/kubernetes has no endpoint")?;
    Ok(if address.contains(':') {
        format!("[{address}]:{port}")
    } else {
        format!("{address}:{port}")
    })
}

/// Keeps the tokens from piling up if a script creates one for each machine.
async fn delete_long_expired(api: &dyn Api, now: SystemTime) -> anyhow::Result<()> {
    for secret in tokens(api).await? {
        if is_long_expired(&secret, now) {
            let target = Target::one(&resource::SECRETS, NAMESPACE, &secret.metadata.name);
            let resource_version = secret.metadata.resource_version;
            api.delete(&target, &DeleteOptions { resource_version, ..Default::default() }).await?;
        }
    }
    Ok(())
}

fn is_long_expired(secret: &Secret, now: SystemTime) -> bool {
    let end = field(secret, "expiration").as_deref().and_then(Timestamp::parse);
    let age = end.and_then(|end| now.duration_since(end.system_time()).ok());
    age.is_some_and(|age| age > EXPIRED_RETENTION)
}

async fn tokens(api: &dyn Api) -> anyhow::Result<Vec<Secret>> {
    let options = ListOptions { fields: FieldSelector::equal("type", TYPE), ..Default::default() };
    let target = Target::all(&resource::SECRETS, NAMESPACE);
    let secrets = api.list(&target, &options).await.map_err(explain)?;
    Ok(secrets.items.iter().map(|secret| secret.parse()).collect::<Result<_, _>>()?)
}

async fn list(api: &dyn Api) -> anyhow::Result<()> {
    let now = SystemTime::now();
    let rows: Vec<_> = tokens(api).await?.iter().map(|secret| row(secret, now)).collect();
    if rows.is_empty() {
        tell(format_args!(
            "No tokens found. Create one with `{}`.\n",
            skiff_command::admin("token create")
        ));
        return Ok(());
    }
    let header = ["TOKEN", "TTL", "EXPIRES", "DESCRIPTION"];
    print(format_args!("{}", skiff_cli::table::layout(&header, &rows, true)));
    Ok(())
}

fn field(secret: &Secret, name: &str) -> Option<String> {
    use base64::Engine;
    let bytes = base64::engine::general_purpose::STANDARD.decode(secret.data.get(name)?).ok()?;
    String::from_utf8(bytes).ok()
}

fn describe(secret: &Secret) -> serde_json::Value {
    let [id, expires, description, groups] =
        ["token-id", "expiration", "description", "auth-extra-groups"]
            .map(|name| field(secret, name));
    let role = Role::value_variants().iter().find(|role| groups.as_deref() == Some(role.group()));
    let role = role.and_then(ValueEnum::to_possible_value).map(|role| role.get_name().to_owned());
    serde_json::json!({"id": id, "role": role, "expires": expires, "description": description})
}

fn row(secret: &Secret, now: SystemTime) -> Vec<String> {
    let field = |name: &str| field(secret, name);
    let expires = field("expiration");
    let left = match expires.as_deref().map(Timestamp::parse) {
        None => "<forever>".to_owned(),
        Some(end) => end
            .and_then(|end| end.system_time().duration_since(now).ok())
            .map_or("<expired>".to_owned(), skiff_proto::duration::human),
    };
    vec![
        field("token-id").unwrap_or_default(),
        left,
        expires.unwrap_or_else(|| "<never>".into()),
        field("description").unwrap_or_else(|| "<none>".into()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_says_how_long_a_token_lives() {
        let token = Token::random("0a".repeat(32)).expect("random");
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        let of = |ttl: u64, later: u64| {
            use base64::Engine;
            let mut value =
                secret(&token, Role::Agent.group(), "lab", Duration::from_secs(ttl), now);
            let data = value["stringData"].take();
            let data = data.as_object().expect("texts").iter().map(|(key, text)| {
                let text = text.as_str().expect("a text");
                (key.clone(), base64::engine::general_purpose::STANDARD.encode(text))
            });
            let secret = Secret { data: data.collect(), ..Default::default() };
            row(&secret, now + Duration::from_secs(later)).join(" ")
        };
        let id = &token.id;
        assert_eq!(of(86_400, 3600), format!("{id} 23h 2001-09-10T01:46:40Z lab"));
        assert_eq!(of(60, 61), format!("{id} <expired> 2001-09-09T01:47:40Z lab"));
        assert_eq!(of(0, 61), format!("{id} <forever> <never> lab"));
    }
}
