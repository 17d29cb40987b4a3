//! Extends containerd leases, and keeps the downloads of a failed pull for the next attempt.
//! A lease's expiry cannot be changed, so both move its resources to a new lease.

use containerd_client::services::v1 as api;
use skiff_registry::manifest::sha256;
use tonic::Status;

use super::super::connection::{Connection, Lease, ignore_not_found};
use super::content::{self, LEASE_LIFE};

const PARTIAL_PREFIX: &str = "skiff-partial-";

/// Runs `work`, and renews the lease for as long as that takes.
pub(super) async fn renew_during<T>(
    connection: &Connection,
    lease: &Lease,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        if let Ok(result) = tokio::time::timeout(LEASE_LIFE / 3, &mut work).await {
            return result;
        }
        // `work` is not polled meanwhile, so it starts no call while the lease does not exist.
        if let Err(status) = renew(connection, lease).await {
            tracing::warn!(lease = lease.id(), why = status.message(), "failed to renew a lease");
        }
    }
}

/// Keeps the lease's ID, which open write streams refer to.
async fn renew(connection: &Connection, lease: &Lease) -> Result<(), Status> {
    let temporary = content::create_lease(connection).await?;
    recreate(connection, lease.id(), &temporary).await
}

/// Ends the lease of a failed pull, and keeps its resources and those of earlier attempts for an hour.
pub(super) async fn keep_partial(connection: &Connection, lease: &Lease, image: &str) {
    if let Err(status) = recreate(connection, &partial_id(image), lease).await {
        tracing::debug!(image, why = status.message(), "failed to keep a partial pull");
    }
}

/// Releases what `keep_partial` kept.
pub(super) async fn drop_partial(connection: &Connection, image: &str) {
    if let Err(status) = ignore_not_found(delete(connection, &partial_id(image)).await) {
        tracing::debug!(image, why = status.message(), "failed to release a partial pull");
    }
}

/// Releases what `keep_partial` kept for any image.
pub(super) async fn drop_all_partial(connection: &Connection) -> Result<(), Status> {
    let request = connection.request(api::ListRequest { filters: Vec::new() });
    for lease in connection.leases().list(request).await?.into_inner().leases {
        if lease.id.starts_with(PARTIAL_PREFIX) {
            ignore_not_found(delete(connection, &lease.id).await)?;
        }
    }
    Ok(())
}

/// A lease ID has at most 76 characters.
fn partial_id(image: &str) -> String {
    format!("{PARTIAL_PREFIX}{}", &sha256(image.as_bytes())["sha256:".len()..][..32])
}

/// Afterwards, `id` has a new expiry and the resources of both leases, and `other` is deleted.
/// Every resource is in some lease at all times.
async fn recreate(connection: &Connection, id: &str, other: &Lease) -> Result<(), Status> {
    ignore_not_found(move_resources(connection, id, other.id()).await)?;
    content::create_named_lease(connection, id.to_owned()).await?;
    move_resources(connection, other.id(), id).await
}

async fn move_resources(connection: &Connection, from: &str, to: &str) -> Result<(), Status> {
    let request = connection.request(api::ListResourcesRequest { id: from.to_owned() });
    for resource in connection.leases().list_resources(request).await?.into_inner().resources {
        add_resource(connection, to, resource).await?;
    }
    delete(connection, from).await
}

pub(super) async fn add_resource(
    connection: &Connection,
    id: &str,
    resource: api::Resource,
) -> Result<(), Status> {
    let request = api::AddResourceRequest { id: id.to_owned(), resource: Some(resource) };
    connection.leases().add_resource(connection.request(request)).await.map(drop)
}

async fn delete(connection: &Connection, id: &str) -> Result<(), Status> {
    let request = api::DeleteRequest { id: id.to_owned(), sync: false };
    connection.leases().delete(connection.request(request)).await.map(drop)
}
