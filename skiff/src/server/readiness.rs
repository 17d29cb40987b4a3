//! The checks that a server adds to `/readyz`. They write nothing, and their messages name no path
//! or address, because the endpoint needs no credentials.

use std::sync::Arc;

use skiff_apiserver::core::ReadinessCheck;

use super::Shared;

pub(super) fn checks(shared: &Shared) -> Vec<ReadinessCheck> {
    let lost = shared.address.lost();
    let mut checks = vec![ReadinessCheck {
        name: "node-ip",
        failure: "the host no longer has this server's address",
        passes: Arc::new(move || lost.borrow().is_none()),
    }];
    if let Some(members) = shared.members.get().cloned() {
        let store = members.store();
        checks.push(ReadinessCheck {
            name: "store-data",
            failure: "this server's data differs from the other servers'",
            passes: Arc::new(move || store.is_data_trusted()),
        });
        checks.push(ReadinessCheck {
            name: "store-space",
            failure: "the store has no space left for writes",
            passes: Arc::new(move || members.has_space()),
        });
    }
    checks
}
