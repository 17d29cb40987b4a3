//! Reads what an explanation needs from the API.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use skiff_client::{Api, LogOptions, Target};
use skiff_proto::Status;
use skiff_proto::resource::PODS;

use super::Finding;
use super::finding::shorten;
use crate::list;
use crate::objects::{Objects, Source};

const LOG_LINES: i64 = 8;
const LOG_BYTES: i64 = 64 << 10;
const LOG_TIMEOUT: Duration = Duration::from_secs(2);
/// Of one explanation.
const MAX_LOGS: usize = 5;

/// Also returns the server's response to each list that the user may not read.
pub async fn gather(api: &dyn Api, sources: &[Source]) -> anyhow::Result<(Objects, Vec<Status>)> {
    let lists =
        sources.iter().map(|source| list::if_allowed(api, &source.target, source.options()));
    let (mut objects, mut forbidden) = (Objects::default(), Vec::new());
    for (source, listed) in sources.iter().zip(join_all(lists).await) {
        match listed? {
            Ok(all) => objects.replace(&source.target.resource, all.iter().map(|object| &**object)),
            Err(status) => forbidden.push(status),
        }
    }
    Ok((objects, forbidden))
}

/// The last lines of crashed containers, by container ID. They never change.
#[derive(Default)]
pub struct LogTails(HashMap<String, Vec<String>>);

impl LogTails {
    /// Fills in the logs of a finding and its causes. A log that cannot be read stays empty.
    pub async fn add_to(&mut self, api: &dyn Api, finding: &mut Finding) {
        let mut known = std::mem::take(&mut self.0);
        let mut pending = vec![finding];
        while let Some(Finding { object, log, causes, .. }) = pending.pop() {
            pending.extend(causes.iter_mut().rev());
            let Some(log) = log.as_mut().filter(|_| self.0.len() < MAX_LOGS) else { continue };
            log.lines = match known.remove(&log.instance).filter(|lines| !lines.is_empty()) {
                Some(lines) => lines,
                None => {
                    let pod = Target::one(&PODS, &object.namespace, &object.name);
                    let read = tokio::time::timeout(
                        LOG_TIMEOUT,
                        tail(api, &pod, &log.container, log.previous),
                    );
                    read.await.ok().and_then(Result::ok).unwrap_or_default()
                }
            };
            self.0.insert(log.instance.clone(), log.lines.clone());
        }
    }
}

async fn tail(
    api: &dyn Api,
    pod: &Target,
    container: &str,
    previous: bool,
) -> Result<Vec<String>, Status> {
    let options = LogOptions {
        container: container.to_owned(),
        previous,
        tail_lines: Some(LOG_LINES),
        limit_bytes: Some(LOG_BYTES),
        ..LogOptions::default()
    };
    let (mut stream, mut bytes) = (api.logs(pod, &options).await?, Vec::new());
    while let Some(chunk) = stream.next().await {
        bytes.extend_from_slice(&chunk?);
    }
    Ok(String::from_utf8_lossy(&bytes).lines().map(shorten).collect())
}
