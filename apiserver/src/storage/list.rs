//! Lists and watches from the watch cache; those of kinds that are not cached come from the store
//! (`direct`). A list that is read in pages stays at the revision of its first page: from the cache
//! while nothing of the kind changed, else from the store's history, until that is compacted.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::TryStreamExt;
use serde::{Deserialize, Serialize};
use skiff_client::{List, ListOptions, VersionMatch, WatchOptions, WatchStream};
use skiff_proto::{FieldSelector, Object, Selector, Status};
use skiff_store::kv::{KeyRange, KvError, RangeRequest};

use super::Storage;
use super::converted::Conversion;
use crate::storage::cache::hub::prefix_end;
use crate::storage::cache::{Filter, Page, ResourceCache};
use crate::storage::{error, key};
use skiff_kinds::KindRef;

const TOKEN_VERSION: &str = "meta.k8s.io/v1";
/// Objects read from the store at once while looking for those that match.
pub(super) const SCAN_OBJECTS: i64 = 1000;
/// Caches tried while one after the other is dropped, as that of a custom resource is when its
/// definition changes.
pub(super) const MAX_CACHES: usize = 8;

/// Where a list goes on. Opaque to clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Token {
    v: String,
    /// The revision of the first page; -1: as it is now, since that one is gone.
    rv: i64,
    /// The last path of the page before.
    start: String,
}

impl Storage {
    pub async fn list(
        &self,
        kind: &KindRef,
        namespace: &str,
        options: &ListOptions,
    ) -> Result<List, Status> {
        let mut attempts = 0;
        let (page, conversion) = loop {
            let cache = match kind.is_cached() {
                true => Some(self.hub.cache(kind).await?),
                false => None,
            };
            let cached = cache.as_ref().map_or(kind, |cache| &cache.kind);
            let (filter, conversion) =
                self.select(kind, cached, namespace, &options.labels, &options.fields)?;
            let page = self.page(cached, cache.as_deref(), &filter, options).await?;
            attempts += 1;
            if cache.is_none_or(|cache| !cache.is_closed()) || attempts == MAX_CACHES {
                break (page, conversion);
            }
        };
        let mut items: Vec<_> = page.entries.into_iter().map(|e| e.object.clone()).collect();
        if let Some(conversion) = conversion {
            conversion.list(&mut items).await?;
        }
        let continue_token = page.more_after.map_or(String::new(), |after| {
            Token { v: TOKEN_VERSION.into(), rv: page.revision, start: after.into() }.encode()
        });
        Ok(List {
            items,
            resource_version: page.revision.to_string(),
            continue_token,
            remaining_item_count: page.remaining,
        })
    }

    /// The filter for the objects of `cached`, and the conversion to `kind` if they need one.
    fn select(
        &self,
        kind: &KindRef,
        cached: &KindRef,
        namespace: &str,
        labels: &Selector,
        fields: &FieldSelector,
    ) -> Result<(Filter, Option<Conversion>), Status> {
        if cached.is(kind.resource()) && !self.codec.has_converter(cached) {
            // The CRD may have changed since the request began, and the cache indexes its own fields.
            return Ok((Filter::new(cached, namespace, labels, fields)?, None));
        }
        let filter = Filter::new(kind, namespace, labels, fields)?.defer_selectable_fields();
        let conversion =
            Conversion { codec: self.codec.clone(), kind: kind.clone(), filter: filter.clone() };
        Ok((filter, Some(conversion)))
    }

    async fn page(
        &self,
        kind: &KindRef,
        cache: Option<&ResourceCache>,
        filter: &Filter,
        options: &ListOptions,
    ) -> Result<Page, Status> {
        let limit = match options.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).map_err(|_| {
                Status::bad_request(format!("limit: Invalid value: {limit}: must not be negative"))
            })?,
        };
        if !options.continue_token.is_empty() {
            return self.next_page(kind, cache, filter, limit, options).await;
        }
        if let Some(revision) = exactly(options)? {
            self.hub.reached(revision).await?;
            let token = Token::first(revision);
            return self.page_at(kind, cache, filter, limit, &token).await;
        }
        let progress = self.wait_for(&options.resource_version).await?;
        match cache {
            None => self.page_from_store(kind, filter, limit, &Token::first(progress)).await,
            Some(cache) => Ok(cache.list(filter, None, limit, progress)),
        }
    }

    pub async fn watch(
        &self,
        kind: &KindRef,
        namespace: &str,
        options: &WatchOptions,
    ) -> Result<WatchStream, Status> {
        let (labels, fields) = (&options.labels, &options.fields);
        if !kind.is_cached() {
            let filter = Filter::new(kind, namespace, labels, fields)?;
            return self.watch_direct(kind, filter, options).await;
        }
        let cache = self.hub.cache(kind).await?;
        let (filter, conversion) = self.select(kind, &cache.kind, namespace, labels, fields)?;
        let (from, progress) = match (begins_with_state(options), &*options.resource_version) {
            (true, version) => (None, self.wait_for(version).await?),
            (false, "" | "0") => {
                let now = self.hub.fresh().await?;
                (Some(now), now)
            }
            (false, version) => (Some(parse_version(version)?), self.hub.progress()),
        };
        let mut watch = cache.subscribe(filter, from, options.allow_bookmarks, progress)?;
        if let Some(timeout) = options.timeout.filter(|_| options.allow_bookmarks) {
            watch.bookmark_before(timeout);
        }
        Ok(match conversion {
            Some(conversion) => conversion.watch(watch),
            None => Box::pin(watch.map_ok(|delivery| delivery.event)),
        })
    }

    /// All objects of a cached kind and their later changes, in whichever version each is stored.
    pub async fn follow_stored(
        &self,
        kind: &KindRef,
    ) -> Result<(Vec<Arc<Object>>, WatchStream), Status> {
        let (labels, fields) = (Selector::default(), FieldSelector::default());
        let mut attempts = 0;
        loop {
            let cache = self.hub.cache(kind).await?;
            let progress = self.hub.fresh().await?;
            let filter = Filter::new(&cache.kind, "", &labels, &fields)?;
            let page = cache.list(&filter, None, usize::MAX, progress);
            attempts += 1;
            let watch = match cache.subscribe(filter, Some(page.revision), false, progress) {
                Err(_) if cache.is_closed() && attempts < MAX_CACHES => continue,
                watch => watch?,
            };
            let objects = page.entries.iter().map(|entry| entry.object.clone()).collect();
            return Ok((objects, Box::pin(watch.map_ok(|delivery| delivery.event))));
        }
    }

    /// Waits until the cache may answer a list of this version; returns the progress.
    pub(super) async fn wait_for(&self, version: &str) -> Result<i64, Status> {
        match version {
            "" => self.hub.fresh().await,
            version => match parse_version(version)? {
                0 => Ok(self.hub.progress()),
                wanted => self.hub.reached(wanted).await,
            },
        }
    }

    async fn next_page(
        &self,
        kind: &KindRef,
        cache: Option<&ResourceCache>,
        filter: &Filter,
        limit: usize,
        options: &ListOptions,
    ) -> Result<Page, Status> {
        if !matches!(options.resource_version.as_str(), "" | "0") {
            return Err(Status::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        let mut token = Token::decode(&options.continue_token)?;
        let Some(cache) = cache else {
            if token.rv < 0 {
                token.rv = self.hub.fresh().await?;
            }
            return self.page_from_store(kind, filter, limit, &token).await;
        };
        if token.rv < 0 {
            let progress = self.hub.fresh().await?;
            return Ok(cache.list(filter, Some(&token.start), limit, progress));
        }
        self.page_at(kind, Some(cache), filter, limit, &token).await
    }

    /// The page as of the token's revision.
    async fn page_at(
        &self,
        kind: &KindRef,
        cache: Option<&ResourceCache>,
        filter: &Filter,
        limit: usize,
        token: &Token,
    ) -> Result<Page, Status> {
        let after = Some(token.start.as_str()).filter(|start| !start.is_empty());
        // The cache may be behind the revision of a token from another server.
        let cache = cache.filter(|_| self.hub.progress() >= token.rv);
        match cache.and_then(|cache| cache.list_at(filter, after, limit, token.rv)) {
            Some(page) => Ok(page),
            None => self.page_from_store(kind, filter, limit, token).await,
        }
    }

    /// What the store had at the token's revision.
    pub(super) async fn page_from_store(
        &self,
        kind: &KindRef,
        filter: &Filter,
        limit: usize,
        token: &Token,
    ) -> Result<Page, Status> {
        let root = key::prefix(kind.resource());
        let prefix = match filter.namespace() {
            "" => root.clone(),
            namespace => format!("{root}{namespace}/"),
        };
        let end = prefix_end(prefix.as_bytes());
        let mut start = Bytes::from(format!("{root}{}\0", token.start).max(prefix));
        let mut page = Page { revision: token.rv, ..Page::default() };
        loop {
            let mut request = RangeRequest::new(KeyRange::Between(start, end.clone()));
            request.revision = token.rv;
            request.limit = SCAN_OBJECTS;
            let mut answer = match self.kv.range(request).await {
                Ok(answer) => answer,
                Err(KvError::Compacted { .. }) => return Err(token.expired()),
                Err(other) => return Err(error::status(other)),
            };
            for (n, kv) in answer.kvs.iter_mut().enumerate() {
                self.codec.keyring.decrypt(&*self.kv, kv).await?;
                let Some((_, path)) = key::split(&kv.key) else { continue };
                let read = self.codec.decode(kind, path, &kv.value, kv.mod_revision);
                // As in the watch cache, what cannot be read is left out.
                let Ok(entry) = read else { continue };
                if !filter.matches(&entry) {
                    continue;
                }
                page.entries.push(entry);
                if page.entries.len() == limit {
                    let left = answer.count - n as i64 - 1;
                    page.more_after =
                        key::split(&kv.key).filter(|_| left > 0).map(|(_, path)| path.into());
                    page.remaining = (left > 0 && filter.is_plain()).then_some(left);
                    return Ok(page);
                }
            }
            match answer.kvs.last() {
                Some(last) if answer.more => start = Bytes::from([&last.key[..], b"\0"].concat()),
                _ => return Ok(page),
            }
        }
    }
}

impl Token {
    /// The list from its beginning, as of a revision.
    pub(super) fn first(revision: i64) -> Self {
        Self { v: TOKEN_VERSION.into(), rv: revision, start: String::new() }
    }

    fn encode(&self) -> String {
        // A struct of texts and a number always encodes.
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    fn decode(text: &str) -> Result<Self, Status> {
        let broken = || Status::bad_request("continue key is not valid");
        let json = URL_SAFE_NO_PAD.decode(text).map_err(|_| broken())?;
        let token: Self = serde_json::from_slice(&json).map_err(|_| broken())?;
        if token.v == TOKEN_VERSION { Ok(token) } else { Err(broken()) }
    }

    /// The first page's revision is gone: upstream's reason, with a token to go on as it is now.
    fn expired(&self) -> Status {
        if self.start.is_empty() {
            return Status::expired("The resourceVersion for the provided list is too old.");
        }
        let mut status = Status::expired(
            "The provided continue parameter is too old: its revision has been compacted. For a consistent result, list again from the start. To get only the remaining items, use the continue token in this response; those items then reflect the current state, not the state at the first page.",
        );
        let inconsistent = Self { rv: -1, ..self.clone() };
        status.metadata.insert("continue".into(), inconsistent.encode().into());
        status
    }
}

/// The one version that a list is to be of.
fn exactly(options: &ListOptions) -> Result<Option<i64>, Status> {
    let wanted = match options.resource_version_match {
        VersionMatch::Exact => true,
        VersionMatch::NotOlderThan => false,
        VersionMatch::Unset => options.limit > 0,
    };
    if !wanted || options.resource_version.is_empty() {
        return Ok(None);
    }
    parse_version(&options.resource_version).map(|revision| Some(revision).filter(|r| *r > 0))
}

/// Whether a watch first tells every object that exists.
pub(super) fn begins_with_state(options: &WatchOptions) -> bool {
    let unversioned = matches!(options.resource_version.as_str(), "" | "0");
    options.send_initial_events.unwrap_or(unversioned)
}

/// A resourceVersion that a client sends.
pub(crate) fn parse_version(text: &str) -> Result<i64, Status> {
    text.parse().ok().filter(|version| *version >= 0).ok_or_else(|| {
        Status::bad_request(format!(
            "resourceVersion: Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_the_round_trip_and_refuses_others() {
        let token = Token { v: TOKEN_VERSION.into(), rv: 7, start: "default/web".into() };
        assert_eq!(Token::decode(&token.encode()), Ok(token));
        assert_eq!(Token::decode("!").expect_err("broken").message, "continue key is not valid");
    }

    #[test]
    fn versions_are_numbers() {
        assert_eq!(parse_version("12"), Ok(12));
        for text in ["x", "-1", "1.5"] {
            assert_eq!(parse_version(text).expect_err(text).code, 400);
        }
    }
}
