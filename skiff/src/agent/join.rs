//! Joining: from a token to a member of the cluster. What cannot be mended by waiting ends it, with words that say
//! what to do; all else is told once and tried again, since servers and agents may start in any order.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use skiff_client::dial::Dialer;
use skiff_client::grpc::channel;
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::Identity;
use skiff_kit::pki::signing::{key_hash, with_key_hash};
use skiff_kit::tls::{client_config, unverified};
use skiff_kit::version::{own, refusal};
use skiff_proto::Status;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::join::{ClusterRequest, ClusterResponse};
use skiff_proto::model::Taint;

use super::args::AgentArgs;
use super::membership::{self, Membership};
use crate::config::ServerConfig;
use crate::token::Token;

/// Certificates are valid from five minutes before they are made.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(300);

/// Of a server, before a machine that is known starts without it.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

pub enum Failure {
    /// Waiting does not mend it.
    Final(anyhow::Error),
    Later(String),
}

/// By what this machine asks to be taken in: a token, or the certificate that it has from before.
struct Standing {
    /// The hash of the key of the authority that it believes.
    ca_hash: String,
    token: String,
    identity: Option<Identity>,
}

/// This machine's membership: kept from before, or got now.
pub async fn member(args: &AgentArgs, config: &ServerConfig) -> anyhow::Result<Membership> {
    let token = args.join.token()?.map(|text| text.parse::<Token>()).transpose()?;
    if let Some(member) = Membership::load(&config.data_dir)? {
        check_cluster(&member, token.as_ref())?;
        match by_certificate(args, config, member).await {
            Ok(Some(member)) => return Ok(member),
            Ok(None) => {}
            Err(error) if is_revoked(&error) => {
                // The old key may be in other hands.
                Membership::forget(&config.data_dir)?;
                if token.is_none() {
                    return Err(error.context("this node is no longer a member of the cluster"));
                }
                tracing::info!("this node's certificate is revoked; rejoining with the token");
            }
            Err(error) => return Err(error),
        }
    }
    let token = token.context(
        "a token is required to join: run `skiff token create` on a server and pass the result as --token",
    )?;
    let standing = Standing { token: token.bootstrap(), ca_hash: token.ca_hash, identity: None };
    retried(|| join(args, config, &standing)).await
}

/// Refuses a token of another cluster than the one that this machine is in.
fn check_cluster(member: &Membership, token: Option<&Token>) -> anyhow::Result<()> {
    let ca_hash = key_hash(&member.ca_pem)?;
    match token {
        Some(token) if token.ca_hash != ca_hash && !member.knew(&token.ca_hash) => anyhow::bail!(
            "this node belongs to the cluster with CA {}, but the token is for another cluster (CA {}): run `skiff \
             cleanup --data` to leave the current cluster",
            short(&ca_hash),
            short(&token.ca_hash)
        ),
        _ => Ok(()),
    }
}

/// Goes on with the certificate of before. `None`: it has expired, is not valid yet, or is for another name.
async fn by_certificate(
    args: &AgentArgs,
    config: &ServerConfig,
    member: Membership,
) -> anyhow::Result<Option<Membership>> {
    if member.has_expired()? {
        // It may only look so.
        retried(|| async {
            clock_fault(args).await.map_or(Ok(()), |why| Err(Failure::Later(why)))
        })
        .await?;
    }
    let valid = !member.has_expired()?;
    if valid && member.serves_as(&config.node_name, config.node_ip)? {
        let (member, server) = tokio::join!(up_to_date(args, member), server_clock(args));
        let member = member?;
        // Without a server nobody can tell whether the certificate or this machine's clock is wrong.
        let Some(server) = server else { return Ok(Some(member)) };
        if let Some(why) = clock_difference(seconds_now(), server) {
            tracing::warn!("{why}");
        } else if member.valid_in(SystemTime::now() + MAX_CLOCK_DIFFERENCE)?.is_some() {
            tracing::warn!(
                "this node's certificate is not valid yet because it was signed while the clocks were ahead; the \
                 node must rejoin"
            );
            return Ok(None);
        }
        return Ok(Some(member));
    }
    tracing::info!("this node's name or address has changed, or its certificate has expired");
    if !valid || !member.is_named(&config.node_name)? {
        return Ok(None);
    }
    let (ca_hash, identity) = (key_hash(&member.ca_pem)?, Some(member.client()));
    let standing = Standing { ca_hash, token: String::new(), identity };
    retried(|| join(args, config, &standing)).await.map(Some)
}

/// Whether a server has refused this machine's certificate, as after `skiff delete node`.
fn is_revoked(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| status.code == 401)
}

/// With the settings that the cluster has now: its servers may have been started with others since the machine joined.
/// Where none answers soon, those of before hold. Fails only if the certificate is revoked.
async fn up_to_date(args: &AgentArgs, member: Membership) -> anyhow::Result<Membership> {
    let ask = async {
        let tls = client_config(&member.ca_pem, Some(&member.client()))?;
        let dialer = Dialer::new(&args.servers(), tls, "").map_err(anyhow::Error::msg)?;
        let answer = JoinClient::new(channel(dialer)).node(member.renewal()?).await;
        member.renewed(answer.map_err(Status::from)?.into_inner())
    };
    match tokio::time::timeout(ANSWER_WITHIN, ask).await {
        Ok(Ok(now)) => {
            let changed =
                now.settings.iter().filter(|(key, value)| member.settings.get(*key) != Some(value));
            for (key, value) in changed {
                tracing::info!("cluster setting changed: {key} {value}");
            }
            Ok(now)
        }
        Ok(Err(why)) if is_revoked(&why) => Err(why),
        Ok(Err(why)) => {
            tracing::info!(
                "cannot refresh the certificate and cluster settings, using the saved ones: {why:#}"
            );
            Ok(member)
        }
        Err(_) => Ok(member),
    }
}

/// Until it succeeds, or nothing can be hoped for.
pub async fn retried<T, F>(mut attempt: impl FnMut() -> F) -> anyhow::Result<T>
where
    F: Future<Output = Result<T, Failure>>,
{
    let mut backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(15));
    let mut told = String::new();
    loop {
        match attempt().await {
            Ok(joined) => return Ok(joined),
            Err(Failure::Final(error)) => return Err(error.context("cannot join the cluster")),
            Err(Failure::Later(why)) => {
                if why != told {
                    tracing::warn!("cannot join yet, retrying: {why}");
                    told = why;
                }
                tokio::time::sleep(backoff.next()).await;
            }
        }
    }
}

async fn join(
    args: &AgentArgs,
    config: &ServerConfig,
    standing: &Standing,
) -> Result<Membership, Failure> {
    let dialer = trusted(&args.servers(), &standing.ca_hash, standing.identity.as_ref()).await?;
    let (name, address) = (&config.node_name, config.node_ip);
    let request = membership::request(&config.data_dir, &standing.token, name, &[address]);
    let mut request = request.map_err(Failure::Final)?;
    request.taints = config.node_taints.iter().map(taint).collect();
    let answer = JoinClient::new(channel(dialer)).node(request).await;
    let answer = answer.map_err(|status| refused(status.into()))?.into_inner();
    let member = Membership::keep(&config.data_dir, answer, SystemTime::now());
    let member = member.map_err(Failure::Final)?;
    tracing::info!(node = name, %address, address_source = config.node_ip_choice.to_string(), "joined the cluster");
    Ok(member)
}

fn taint(taint: &Taint) -> String {
    format!("{}={}:{}", taint.key, taint.value, taint.effect)
}

/// The way to a server that has the authority with this hash. Nothing secret is said before that is certain.
pub async fn trusted(
    servers: &str,
    ca_hash: &str,
    identity: Option<&Identity>,
) -> Result<Arc<Dialer>, Failure> {
    let cluster = look(servers).await?;
    if let Some(why) = refusal(own(), &format!("the server at {servers}"), &cluster.version) {
        return Err(Failure::Final(anyhow::anyhow!(why)));
    }
    check_clock(cluster.now)?;
    // While the authority is exchanged there are two.
    let Some(ca_pem) = with_key_hash(&cluster.ca_pem, ca_hash) else {
        let of = key_hash(&cluster.ca_pem).map_err(failed)?;
        return Err(Failure::Final(anyhow::anyhow!(other_authority(servers, &of, ca_hash))));
    };
    // From here on only a server that the authority vouches for hears anything.
    let tls = client_config(&ca_pem, identity).map_err(failed)?;
    let dialer = dialer(servers, tls)?;
    dialer.dial().await.map_err(|error| untrusted(servers, &error))?;
    Ok(dialer)
}

fn failed(error: impl Into<anyhow::Error>) -> Failure {
    Failure::Final(error.into())
}

/// What any server at this address says of its cluster.
async fn look(servers: &str) -> Result<ClusterResponse, Failure> {
    let dialer = dialer(servers, unverified::client().map_err(failed)?)?;
    // By hand first: the transport's errors hide their cause.
    dialer.dial().await.map_err(|error| Failure::Later(explain(servers, &error)))?;
    let answer = JoinClient::new(channel(dialer)).cluster(ClusterRequest {}).await;
    let answer = answer.map_err(|status| {
        let status = Status::from(status);
        Failure::Later(format!(
            "cannot get cluster information from {servers}: check that this is the API server's port, as in \
             https://10.0.0.1:6443 ({status})"
        ))
    })?;
    Ok(answer.into_inner())
}

fn dialer(servers: &str, tls: rustls::ClientConfig) -> Result<Arc<Dialer>, Failure> {
    Dialer::new(servers, tls, "").map_err(|why| Failure::Final(anyhow::anyhow!("--server: {why}")))
}

fn untrusted(servers: &str, error: &io::Error) -> Failure {
    if error.kind() == io::ErrorKind::InvalidData {
        return Failure::Final(anyhow::anyhow!(
            "cannot verify the certificate of {servers} ({error}): if the host name does not match, start the server \
             with --tls-san set to the host in --server"
        ));
    }
    Failure::Later(explain(servers, error))
}

pub fn refused(status: Status) -> Failure {
    match status.code {
        400..500 => Failure::Final(status.into()),
        _ => Failure::Later(status.to_string()),
    }
}

/// With what to look at.
pub fn explain(servers: &str, error: &io::Error) -> String {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    let mend = match error.kind() {
        ConnectionRefused => "check that `skiff server` is running there and listens on that port",
        TimedOut => "check that the host is up and that no firewall blocks this port",
        HostUnreachable | NetworkUnreachable => {
            "this host has no route to that address; check `ip route`"
        }
        _ if error.to_string().contains("lookup address") => {
            "the name does not resolve: use the server's IP address, or add the name to /etc/hosts"
        }
        _ => "check that this is the address of a skiff API server",
    };
    format!("{servers}: {error}: {mend}")
}

fn check_clock(server: i64) -> Result<(), Failure> {
    clock_difference(seconds_now(), server).map_or(Ok(()), |why| Err(Failure::Later(why)))
}

/// What is wrong with this machine's clock, if a server answers soon.
async fn clock_fault(args: &AgentArgs) -> Option<String> {
    let server = server_clock(args).await?;
    clock_difference(seconds_now(), server)
}

/// In seconds since 1970, if a server answers soon.
async fn server_clock(args: &AgentArgs) -> Option<i64> {
    let cluster = tokio::time::timeout(ANSWER_WITHIN, look(&args.servers())).await.ok()?.ok()?;
    Some(cluster.now)
}

fn seconds_now() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64
}

/// Why these two clocks do not go together.
fn clock_difference(own: i64, server: i64) -> Option<String> {
    let apart = Duration::from_secs(own.abs_diff(server));
    let way = if own < server { "behind" } else { "ahead of" };
    (apart > MAX_CLOCK_DIFFERENCE).then(|| {
        format!(
            "this host's clock is {} {way} the server's, so certificates would not be valid: correct the wrong clock \
             (timedatectl set-ntp true)",
            skiff_proto::duration::human(apart)
        )
    })
}

/// Two hashes that begin alike are the same one, with a mistake in the copy.
fn other_authority(servers: &str, of: &str, ca_hash: &str) -> String {
    let (server, token) = (short(of), short(ca_hash));
    if server == token {
        return "the token's CA hash is corrupted: copy the complete output of `skiff token create`".into();
    }
    format!(
        "the token is not for the cluster at {servers}, or predates a CA rotation: the server's CA is {server}, the \
         token's is {token}. Run `skiff token create` on that server"
    )
}

/// Enough of a hash to tell two apart.
fn short(hash: &str) -> &str {
    hash.get(..12).unwrap_or(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_off_is_named() {
        assert_eq!(clock_difference(1_000_000, 1_000_300), None);
        let behind = clock_difference(1_000_000, 1_003_900).expect("too far");
        assert!(behind.starts_with("this host's clock is 65m behind the server's"), "{behind}");
        let ahead = clock_difference(1_090_000, 1_000_000).expect("too far");
        assert!(ahead.contains("25h ahead of"), "{ahead}");
    }

    #[test]
    fn a_token_of_another_cluster_is_told_from_one_with_a_mistake() {
        let (ours, theirs) = ("a".repeat(64), "b".repeat(64));
        let other = other_authority("https://s:6443", &ours, &theirs);
        assert!(
            other.contains("the server's CA is aaaaaaaaaaaa, the token's is bbbbbbbbbbbb"),
            "{other}"
        );
        let mistake = other_authority("https://s:6443", &ours, &format!("{}c", &ours[1..]));
        assert!(mistake.starts_with("the token's CA hash is corrupted"), "{mistake}");
    }
}
