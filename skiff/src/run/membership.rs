//! The components that keep a server in its cluster, most of them from the `cluster` crate.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context as _;
use skiff_apiserver::storage::encryption::Keyring;
use skiff_cluster::ca_rotation::{self, Follower};
use skiff_cluster::disabled;
use skiff_cluster::encryption::controller;
use skiff_cluster::encryption::files::KeyDirectory;
use skiff_cluster::members::removal;
use skiff_cluster::presence::{Presence, Told};
use skiff_cluster::settings::ServerSettings;
use skiff_cluster::startup::Startup;
use skiff_cluster::token::{InitialToken, Token};
use skiff_kit::graph::Context;
use skiff_kit::tls::Trust;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::access::{Access, Component, component};
use super::conditions::{self, Conditions};
use super::storage::Storage;
use super::{leaders, lease_check};

pub fn presence(
    settings: Arc<ServerSettings>,
    lacks: Vec<&'static str>,
    told: Told,
    address_lost: watch::Receiver<Option<String>>,
) -> Component<Storage> {
    component(|Storage { kv, members }, part: Context| async move {
        let presence = Presence {
            kv,
            name: settings.node_name.clone(),
            address: settings.api_address(),
            lacks,
            members: Box::new(move || members.as_ref().map(|members| members.count())),
            told,
        };
        part.ready()();
        presence.keep_while_reachable(address_lost, &part.shutdown).await;
        Ok(())
    })
}

/// `servers` has those that are known to run.
pub fn removal(servers: watch::Receiver<Vec<SocketAddr>>) -> Component<(Storage, Access)> {
    component(|(storage, api): (Storage, Access), part: Context| async move {
        let members = storage.members.context("only the embedded store has members")?;
        part.ready()();
        removal::follow_nodes(api.as_admin(), members, || servers.borrow().clone(), &part.shutdown)
            .await;
        Ok(())
    })
}

pub fn ca_rotation(settings: Arc<ServerSettings>, follower: Follower) -> Component<Storage> {
    component(|Storage { kv, .. }, part: Context| async move {
        part.ready()();
        part.shutdown.run_until_cancelled(follower.run(&settings, &*kv)).await;
        Ok(())
    })
}

/// It is ready when the keyring has the keys.
pub fn encryption(
    settings: Arc<ServerSettings>,
    flags: controller::Flags,
    shared_secret: String,
    problem: watch::Sender<Option<String>>,
) -> Component<Storage, Keyring> {
    component(move |storage: Storage, part| async move {
        let keyring = Keyring::default();
        let ready = part.ready_with(keyring.clone());
        let settings = controller::Settings {
            store: storage.embedded(),
            kv: storage.kv,
            server_name: settings.node_name.clone(),
            directory: KeyDirectory::new(&settings.data_dir),
            keyring,
            shared_secret,
            flags,
            problem,
        };
        part.shutdown
            .run_until_cancelled(controller::run(settings, ready))
            .await
            .map_or(Ok(()), Err)
    })
}

/// Applies the first server's tokens, each with its group, and then records that the start has succeeded.
pub fn record(
    settings: Arc<ServerSettings>,
    trust: Arc<Trust>,
    startup: Startup,
    tokens: Vec<(Token, &'static str)>,
    tokens_stored: watch::Sender<bool>,
) -> Component<(Storage, Access)> {
    component(|(storage, api): (Storage, Access), part: Context| async move {
        let (store, kv) = (storage.embedded(), storage.kv);
        let is_restored = store.as_ref().is_some_and(|store| store.identity().epoch > 0);
        for (token, group) in tokens {
            let initial = InitialToken {
                ca_pem: &trust.pem(),
                past_cas: &ca_rotation::past(&*kv).await?,
                is_new_cluster: startup.is_new_cluster(),
                // Earlier releases rejected a user's own secret, so an upgrade leaves none over.
                is_left_over: startup.is_first_start() && (is_restored || token.ca_hash.is_some()),
            };
            initial.apply(&token, group, &*api.as_admin(), &*kv).await?;
        }
        tokens_stored.send_replace(true);
        startup.complete(&settings, store.as_ref().map(|store| store.identity()));
        part.ready()();
        part.shutdown.cancelled().await;
        Ok(())
    })
}

/// Removes the objects of disabled components whenever this server becomes the leader.
pub fn disabled(
    settings: Arc<ServerSettings>,
    mut leading: watch::Receiver<bool>,
) -> Component<(Storage, Access)> {
    component(|(storage, api): (Storage, Access), part: Context| async move {
        let names = settings.shared.get("disable").into_iter().flat_map(|list| list.split(','));
        let names: BTreeSet<String> = names.map(str::to_owned).collect();
        part.ready()();
        let terms = async {
            while leading.wait_for(|leads| *leads).await.is_ok() {
                let mut cleanup = JoinSet::new();
                cleanup.spawn(disabled::clean_up(
                    api.as_admin(),
                    storage.kv.clone(),
                    names.clone(),
                ));
                let _ = leading.wait_for(|leads| !*leads).await;
            }
            std::future::pending::<()>().await;
        };
        part.shutdown.run_until_cancelled(terms).await;
        Ok(())
    })
}

pub fn manifests(
    settings: Arc<ServerSettings>,
    problem: watch::Sender<Option<String>>,
) -> Component<Access> {
    component(|api: Access, part: Context| async move {
        let api = api.as_user("system:skiff:manifests", &["system:masters"]);
        part.ready()();
        let running = skiff_cluster::manifests::run(
            api,
            settings.data_dir.clone(),
            settings.node_name.clone(),
            problem,
        );
        part.shutdown.run_until_cancelled(running).await;
        Ok(())
    })
}

/// Records this server's conditions, and checks the standalone components that replace those that it `lacks`.
pub fn conditions(
    settings: Arc<ServerSettings>,
    lacks: Vec<&'static str>,
    leading: watch::Receiver<bool>,
    conditions: Conditions,
) -> Component<Access> {
    component(|api: Access, part: Context| async move {
        let (api, mut checks) = (api.as_admin(), JoinSet::new());
        for (name, lease, kind) in [
            ("controllers", leaders::CONTROLLERS_LEASE, conditions::CONTROLLERS),
            ("scheduler", leaders::SCHEDULER_LEASE, conditions::SCHEDULER),
        ] {
            if lacks.contains(&name) {
                let (problem, shutdown) = (conditions.sender(kind), part.shutdown.clone());
                checks.spawn(lease_check::run(
                    api.clone(),
                    lease,
                    leading.clone(),
                    problem,
                    shutdown,
                ));
            }
        }
        part.ready()();
        let (name, address) = (settings.node_name.clone(), settings.api_address());
        let running =
            skiff_cluster::server_conditions::publish(api, name, address, conditions.subscribe());
        part.shutdown.run_until_cancelled(running).await;
        Ok(())
    })
}
