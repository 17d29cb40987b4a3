//! The documents themselves, by the group and version they are of.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXUPPER;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use skiff_client::{ListOptions, Target};
use skiff_kinds::openapi::{Form, document, protobuf};
use skiff_kinds::{Catalog, KindRef};
use skiff_proto::resource::CUSTOM_RESOURCE_DEFINITIONS;
use skiff_proto::{Resource, Status};
use tokio::sync::Semaphore;

use crate::authn::User;
use crate::core::Core;

/// For the several clients that a script starts in a row.
const KEPT: Duration = Duration::from_secs(10);
/// One is made at a time: the work is processor time, and its memory a few megabytes.
static TURN: Semaphore = Semaphore::const_new(1);
/// What was made last, by hash and encoding.
static MADE: Mutex<Vec<(String, Bytes)>> = Mutex::new(Vec::new());
/// Of the built-in kinds, by their places: they stay as they are.
static BUILTIN: OnceLock<BTreeMap<String, String>> = OnceLock::new();

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    Json,
    Protobuf,
}

/// The document of all kinds.
pub struct Whole {
    pub hash: String,
    pub bytes: Bytes,
}

pub fn hash(content: &[u8]) -> String {
    HEXUPPER.encode(digest(&SHA256, content).as_ref())
}

/// The address under which a document never changes.
pub fn address(place: &str, hash: &str) -> String {
    format!("/openapi/v3/{place}?hash={hash}")
}

/// `api/v1`, `apis/apps/v1`
fn place(resource: &Resource) -> String {
    match &*resource.group {
        "" => format!("api/{}", resource.version),
        group => format!("apis/{group}/{}", resource.version),
    }
}

pub async fn index(core: &Arc<Core>, aggregated: Vec<String>) -> Result<Vec<u8>, Status> {
    let hashes = hashes(core).await?;
    let mut paths: serde_json::Map<String, Value> = hashes
        .into_iter()
        .map(|(place, hash)| {
            let address = json!({"serverRelativeURL": address(&place, &hash)});
            (place, address)
        })
        .collect();
    for key in aggregated {
        let address = json!({"serverRelativeURL": format!("/openapi/v3/{key}")});
        paths.entry(key).or_insert(address);
    }
    serde_json::to_vec(&json!({"paths": paths})).map_err(Status::internal)
}

pub async fn hash_of(core: &Arc<Core>, place: &str) -> Result<Option<String>, Status> {
    Ok(hashes(core).await?.remove(place))
}

/// The hash of every document: of its content for kinds that are built in, else of the versions of
/// the definitions, since what they say follows from those and from this program.
async fn hashes(core: &Arc<Core>) -> Result<BTreeMap<String, String>, Status> {
    let catalog = core.catalog();
    let mut hashes = match BUILTIN.get() {
        Some(hashes) => hashes.clone(),
        None => {
            let version = core.config().version.kubernetes_version.clone();
            let made = blocking(move || builtin_hashes(&version)).await?;
            BUILTIN.get_or_init(|| made).clone()
        }
    };
    // The release stands for the Gateway API's schemas, which are not parsed just for a hash.
    let program = hash(format!("{hashes:?} {}", core.config().version.version).as_bytes());
    let mut custom: BTreeMap<String, String> = BTreeMap::new();
    for kind in catalog.kinds() {
        if let KindRef::Custom(kind) = kind {
            let of = custom.entry(place(&kind.resource)).or_insert_with(|| program.clone());
            of.push_str(&format!(" {} {}", kind.resource.plural, kind.revision));
        }
    }
    for (place, crds) in custom {
        // Documents are cached by hash, so two versions of the same CRDs must not share one.
        let hash = hash(format!("{place} {crds}").as_bytes());
        hashes.insert(place, hash);
    }
    Ok(hashes)
}

fn builtin_hashes(version: &str) -> BTreeMap<String, String> {
    let catalog = Catalog::default();
    let places: std::collections::BTreeSet<String> =
        skiff_kinds::kinds().iter().map(|kind| place(&kind.resource)).collect();
    let hashed = |place: String| {
        let document = document(Form::V3, &kinds_of(&catalog, &place), &[], version);
        let hash = hash(document.to_string().as_bytes());
        (place, hash)
    };
    places.into_iter().map(hashed).collect()
}

fn kinds_of(catalog: &Catalog, wanted: &str) -> Vec<KindRef> {
    catalog.kinds().filter(|kind| place(kind.resource()) == wanted).collect()
}

pub async fn group(core: &Arc<Core>, place: &str, hash: &str) -> Result<Bytes, Status> {
    let kinds = kinds_of(&core.catalog(), place);
    made(core, hash.to_owned(), Form::V3, Encoding::Json, kinds).await
}

pub async fn whole(core: &Arc<Core>, encoding: Encoding) -> Result<Whole, Status> {
    let hash = hash(format!("{:?}", hashes(core).await?).as_bytes());
    let kinds = core.catalog().kinds().collect();
    let bytes = made(core, format!("{hash} {encoding:?}"), Form::V2, encoding, kinds).await?;
    Ok(Whole { hash, bytes })
}

/// Makes a document, unless it was made a moment ago.
async fn made(
    core: &Arc<Core>,
    key: String,
    form: Form,
    encoding: Encoding,
    kinds: Vec<KindRef>,
) -> Result<Bytes, Status> {
    let _turn = TURN.acquire().await.map_err(Status::internal)?;
    let found = lock().iter().find(|(known, _)| *known == key).map(|(_, bytes)| bytes.clone());
    if let Some(bytes) = found {
        return Ok(bytes);
    }
    let definitions = definitions(core, &kinds).await?;
    let version = core.config().version.kubernetes_version.clone();
    let bytes = blocking(move || {
        let document = document(form, &kinds, &definitions, &version);
        match encoding {
            Encoding::Json => Bytes::from(document.to_string()),
            Encoding::Protobuf => Bytes::from(protobuf::encode(&document)),
        }
    })
    .await?;
    lock().push((key.clone(), bytes.clone()));
    skiff_kit::spawn(async move {
        tokio::time::sleep(KEPT).await;
        lock().retain(|(known, _)| *known != key);
    });
    Ok(bytes)
}

fn lock() -> parking_lot::MutexGuard<'static, Vec<(String, Bytes)>> {
    MADE.lock()
}

/// The definitions of the custom kinds among these, as they were written.
async fn definitions(core: &Arc<Core>, kinds: &[KindRef]) -> Result<Vec<Value>, Status> {
    let names: Vec<String> = kinds
        .iter()
        .filter(
            |kind| matches!(kind, KindRef::Custom(kind) if kind.definition().built_in.is_none()),
        )
        .map(|kind| kind.resource().group_resource())
        .collect();
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let place = Target::all(&CUSTOM_RESOURCE_DEFINITIONS, "");
    let all = core.as_user(User::server()).list(&place, &ListOptions::default()).await?;
    let wanted = all.items.iter().filter(|object| names.iter().any(|name| name == object.name()));
    wanted.map(|object| object.parse().map_err(Status::internal)).collect()
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(Status::internal)
}
