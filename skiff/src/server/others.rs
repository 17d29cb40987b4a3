//! What a server that starts hears from the others. They may not be there yet; they may run a program that is too old or
//! too new for this one's; or they may have gone on without it.

use std::time::Duration;

use anyhow::ensure;
use skiff_kit::backoff::Backoff;
use skiff_kit::version::{self, go_together, is_newer};
use skiff_store::Store;
use skiff_store::kv::{KeyRange, Kv, RangeRequest};

/// Machines that start at the same time are there after so long.
const PATIENCE: Duration = Duration::from_secs(3);

/// Another server that answers.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Other {
    name: String,
    cluster_id: u64,
    version: String,
}

/// Of several servers a majority must be there before anything can be read. Whoever starts first waits.
pub async fn until_led(store: &Store) -> anyhow::Result<()> {
    let led = async {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
        while store.range(RangeRequest::new(KeyRange::One("/".into()))).await.is_err() {
            tokio::time::sleep(backoff.next()).await;
        }
    };
    tokio::select! {
        () = led => Ok(()),
        Err(why) = who_is_missing(store) => Err(why),
    }
}

/// Says it once for each change, until there is a majority.
async fn who_is_missing(store: &Store) -> anyhow::Result<()> {
    let mut backoff = Backoff::new(PATIENCE, Duration::from_secs(60));
    let mut told = Vec::new();
    loop {
        tokio::time::sleep(backoff.next()).await;
        let silent = look(store).await?;
        if silent != told {
            tracing::warn!(
                "waiting for quorum; unreachable servers: {}. Start them, or run `skiff server --force-new-cluster` \
                 if they are permanently lost",
                silent.join(", ")
            );
            told = silent;
        }
    }
}

/// The servers that do not answer; an error if those that do cannot have this one among them.
pub async fn look(store: &Store) -> anyhow::Result<Vec<String>> {
    let me = store.identity();
    let (mut others, mut silent) = (Vec::new(), Vec::new());
    for (member, said) in store.ask_members().await {
        let name = match member.node.name.as_str() {
            "" => member.node.peer_urls.join(","),
            name => name.to_owned(),
        };
        match said {
            Ok(_) if member.id == me.member_id => {}
            Ok(said) => {
                others.push(Other { name, cluster_id: said.cluster_id, version: said.version })
            }
            Err(_) => silent.push(name),
        }
    }
    let kept_out = kept_out(me.cluster_id, version::own(), &others);
    ensure!(kept_out.is_none(), kept_out.unwrap_or_default());
    Ok(silent)
}

/// Why this server cannot be one of them. Where versions do not go together, the fewer go; of as many, the newer.
fn kept_out(cluster_id: u64, own: &str, others: &[Other]) -> Option<String> {
    if let Some(Other { name, .. }) = others.iter().find(|other| other.cluster_id != cluster_id) {
        return Some(format!(
            "server {name} now belongs to another cluster: it was started with --force-new-cluster or recreated. To \
             join it, move store and tls out of the data directory, then start this server with --server and a token"
        ));
    }
    let too_far = |other: &&Other| !go_together(own, &other.version);
    let far: Vec<&Other> = others.iter().filter(too_far).collect();
    let near = others.len() - far.len() + 1;
    let first = far.first()?;
    let goes = far.len() > near || far.len() == near && is_newer(own, &first.version);
    goes.then(|| version::refusal(own, &format!("server {}", first.name), &first.version))?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn other(name: &str, version: &str) -> Other {
        Other { name: name.into(), cluster_id: 7, version: version.into() }
    }

    #[test]
    fn the_fewer_go_or_the_newer() {
        let told = |own, versions: &[&str]| {
            let others: Vec<_> = versions.iter().map(|version| other("s2", version)).collect();
            kept_out(7, own, &others)
        };
        for (own, others) in [
            ("0.1.0", &["0.1.0", "0.2.0"][..]),
            ("0.1.0", &["0.1.0", "0.3.0"]),
            ("0.1.0", &["0.3.0"]),
            ("0.1.0", &[]),
        ] {
            assert_eq!(told(own, others), None, "{own} {others:?}");
        }
        for (own, others) in [("0.3.0", &["0.1.0", "0.1.0"][..]), ("0.3.0", &["0.1.0"])] {
            let why = told(own, others).expect("too far");
            assert!(
                why.starts_with("server s2 runs skiff 0.1.0, and this machine runs 0.3.0"),
                "{why}"
            );
        }
    }

    #[test]
    fn who_was_left_behind_hears_it() {
        let why = kept_out(8, "0.1.0", &[other("s1", "0.1.0")]).expect("another cluster");
        assert!(why.starts_with("server s1 now belongs to another cluster"), "{why}");
    }
}
