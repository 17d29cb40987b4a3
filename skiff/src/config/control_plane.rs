//! The configuration of the components that only a server has: the store, the API server, and those
//! that keep the server in its cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use skiff_admin::store_client::StoreClientArgs;
use skiff_backup::schedule::{self, Reload};
use skiff_backup::target::Target;
use skiff_cluster::directories::{Dirs, KUBECONFIG};
use skiff_cluster::encryption;
use skiff_cluster::presence::LEADING_PARTS;
use skiff_cluster::settings::ServerSettings;
use skiff_cluster::virtual_ip::plan::Flag;
use skiff_kit::pki::LEAF_LIFETIME;
use skiff_proto::go_duration::GoDuration;
use skiff_store::EngineKind;

use super::apiserver::{self, ApiServer};
use super::backups::{self, Backups};
use super::groups::DatastoreArgs;
use super::snapshots::{self, Snapshots};
use super::{Common, Datastore, Faults, ServerArgs, virtual_ip};

const MIN_LIFETIME: Duration = Duration::from_secs(60);

pub struct ControlPlane {
    pub settings: Arc<ServerSettings>,
    pub store: Store,
    pub apiserver: ApiServer,
    pub encryption: encryption::controller::Flags,
    pub virtual_ip: Flag,
    /// Those of `LEADING_PARTS` that this server does not run.
    pub lacks: Vec<&'static str>,
    pub kubeconfig: PathBuf,
    pub certificate_files: CertificateFiles,
}
skiff_kit::debug_only!(ControlPlane: settings);

/// The files with certificates that the user has supplied, each with its flag.
#[derive(Clone)]
pub struct CertificateFiles {
    pub cas: Vec<(&'static str, Option<PathBuf>)>,
    pub chains: Vec<(&'static str, Option<PathBuf>)>,
    pub authentication_config: Option<PathBuf>,
}

impl CertificateFiles {
    fn new(args: &ServerArgs) -> Self {
        Self {
            cas: vec![
                ("--datastore-cafile", args.datastore.datastore_cafile.clone()),
                ("--oidc-ca-file", args.oidc.oidc_ca_file.clone()),
                ("--acme-ca-file", args.acme.acme_ca_file.clone()),
                ("--s3-endpoint-ca", args.s3.s3_endpoint_ca.clone()),
            ],
            chains: vec![("--datastore-certfile", args.datastore.datastore_certfile.clone())],
            authentication_config: args.oidc.authentication_config.clone(),
        }
    }
}

pub enum Store {
    Embedded(Arc<Embedded>),
    External(Datastore),
}

pub struct Embedded {
    pub settings: Arc<ServerSettings>,
    pub dirs: Dirs,
    pub engine: EngineKind,
    pub client: SocketAddr,
    pub peer: SocketAddr,
    /// The API's address, at which the store answers while it waits for a quorum.
    pub api: SocketAddr,
    snapshots: Option<Snapshots>,
    backups: Option<Backups>,
}

impl ControlPlane {
    pub(super) fn new(args: &ServerArgs, common: &Common, faults: &mut Faults) -> Self {
        let Common { dirs, addresses, ports, enabled, .. } = common;
        let DatastoreArgs {
            datastore_endpoint,
            datastore_cafile,
            datastore_certfile,
            datastore_keyfile,
        } = args.datastore.clone();
        let files = [datastore_cafile, datastore_certfile, datastore_keyfile];
        let datastore = Datastore::checked(datastore_endpoint, files, faults);
        let (flags, s3) = (args.snapshots.clone(), args.s3.clone());
        let snapshots = snapshots::checked(flags, s3, &dirs.data_dir, datastore.is_some(), faults);
        let apiserver = ApiServer::new(args, common, faults);
        let signing_duration = lifetime(args.api.cluster_signing_duration.as_deref(), faults);
        let shared =
            shared_settings(args, common, apiserver.base.node_port_range, signing_duration);
        let settings = Arc::new(ServerSettings {
            data_dir: dirs.data_dir.clone(),
            node_name: common.node_name.clone(),
            node_ip: addresses.node_ip,
            api_port: ports.api.port(),
            peer_port: ports.store_peer.port(),
            local_ips: addresses.local_ips(),
            api_names: apiserver::names(args, common),
            signing_duration,
            external_datastore: datastore.is_some(),
            saved: super::saved::to_save(args, &shared),
            shared,
        });
        let embedded = Embedded {
            settings: settings.clone(),
            dirs: dirs.clone(),
            engine: faults.parse("store-engine", args.store_engine.clone(), EngineKind::default()),
            client: ports.store_client,
            peer: ports.store_peer,
            api: ports.api,
            snapshots,
            backups: backups::checked(args, datastore.is_some(), faults),
        };
        let runs = [enabled.controllers, enabled.scheduler, enabled.ingress];
        Self {
            settings,
            store: datastore.map_or(Store::Embedded(Arc::new(embedded)), Store::External),
            apiserver,
            encryption: encryption::controller::Flags {
                secrets_encryption: args.encryption.secrets_encryption,
                discard_missing_encryption_keys: args.encryption.discard_missing_encryption_keys,
            },
            virtual_ip: virtual_ip::checked(args.api_virtual_ip.as_deref(), common, faults),
            lacks: LEADING_PARTS
                .into_iter()
                .zip(runs)
                .filter(|(_, runs)| !runs)
                .map(|(name, _)| name)
                .collect(),
            kubeconfig: args.api.write_kubeconfig.clone().unwrap_or_else(|| KUBECONFIG.into()),
            certificate_files: CertificateFiles::new(args),
        }
    }
}

impl Embedded {
    /// `None` if the server makes no backups by itself.
    pub fn backups(&self) -> Option<schedule::backups::Settings> {
        let Backups { schedule, dir, s3, passphrase_file, exclude, retention, timeouts } =
            self.backups.clone()?;
        Some(schedule::backups::Settings {
            node: self.settings.node_name.clone(),
            data_dir: self.dirs.data_dir.clone(),
            store_endpoint: format!("https://{}", self.client),
            schedule,
            target: Box::new(move || match &dir {
                Some(dir) => Ok(Target::Directory(dir.clone()).absolute()),
                None => s3.bucket().map_err(|error| format!("{error:#}")),
            }),
            passphrase_file,
            exclude,
            retention,
            timeouts,
        })
    }

    /// `None` if the server takes no snapshots by itself.
    pub fn snapshots(&self) -> Option<schedule::Settings> {
        let snapshots = self.snapshots.clone()?;
        let store = StoreClientArgs {
            data_dir: self.dirs.data_dir.clone(),
            endpoints: vec![format!("https://{}", self.client)],
            ..Default::default()
        };
        let upload = snapshots.upload.map(|(s3, keep)| {
            let bucket: Reload<Target> =
                Box::new(move || s3.bucket().map_err(|error| format!("{error:#}")));
            (bucket, keep)
        });
        Some(schedule::Settings {
            node: self.settings.node_name.clone(),
            data_dir: self.dirs.data_dir.clone(),
            store: Box::new(move || store.options().map_err(|error| format!("{error:#}"))),
            schedule: snapshots.schedule,
            dir: snapshots.dir,
            keep: snapshots.keep,
            passphrase_file: snapshots.passphrase_file,
            upload,
        })
    }
}

/// Certificates last a year at most, and long enough to be renewed in time.
fn lifetime(text: Option<&str>, faults: &mut Faults) -> Duration {
    let flag = "cluster-signing-duration";
    let Some(text) = text else { return LEAF_LIFETIME };
    match text.parse::<GoDuration>().map(GoDuration::positive) {
        Ok(Some(time)) if (MIN_LIFETIME..=LEAF_LIFETIME).contains(&time) => return time,
        Ok(_) => faults.add(flag, text, "must be from 1m to 8760h"),
        Err(error) => faults.add(flag, text, &format!("is invalid: {error}")),
    }
    LEAF_LIFETIME
}

/// What all machines of the cluster must agree on, by the names of the flags.
fn shared_settings(
    args: &ServerArgs,
    common: &Common,
    (first_port, last_port): (u16, u16),
    signing_duration: Duration,
) -> BTreeMap<String, String> {
    let Common { addresses, enabled, .. } = common;
    let on = [
        ("dns", enabled.cluster_dns),
        ("ingress", enabled.cluster_ingress),
        ("loadbalancer", enabled.loadbalancer),
    ];
    let off: Vec<&str> = on.into_iter().filter(|(_, on)| !on).map(|(name, _)| name).collect();
    let settings = [
        ("cluster-cidr", addresses.cluster_cidr.to_string()),
        ("service-cidr", addresses.service_cidr.to_string()),
        ("cluster-domain", common.cluster_domain.clone()),
        ("network-backend", common.network_backend.to_string()),
        ("node-cidr-mask-size-ipv4", addresses.node_cidr_mask_size_ipv4.to_string()),
        ("node-cidr-mask-size-ipv6", addresses.node_cidr_mask_size_ipv6.to_string()),
        ("service-node-port-range", format!("{first_port}-{last_port}")),
        ("https-listen-port", common.ports.api.port().to_string()),
        ("cluster-signing-duration", format!("{}s", signing_duration.as_secs())),
        ("disable", off.join(",")),
        ("load-balancer-pool", common.load_balancer_pool.to_string()),
        ("anonymous-auth", (!args.api.disable_anonymous_auth).to_string()),
        ("tls-san", apiserver::tls_san(args).join(",")),
        ("ingress-policy-namespace", args.pods.ingress_policy_namespace.join(",")),
    ];
    let dns: Vec<String> = common.cluster_dns.iter().map(IpAddr::to_string).collect();
    let dns = (!dns.is_empty()).then(|| ("cluster-dns", dns.join(",")));
    let mtu = args.pods.pod_mtu.map(|mtu| ("pod-mtu", mtu.to_string()));
    settings
        .into_iter()
        .chain(dns)
        .chain(mtu)
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}
