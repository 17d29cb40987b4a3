//! The flags of kube-apiserver that test suites use, and the values that skiff can honor.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{bail, ensure};
use clap::{ArgAction, Args};
use skiff_admin::flags::Faults;
use skiff_apiserver::admission::optional_plugins;
use skiff_apiserver::authn::User;
use skiff_kinds::reviews::REVIEWS;
use skiff_kit::cidr::Ranges;
use skiff_store::flags::boolean;

/// Admission plugins that always run.
const FIXED_PLUGINS: &str = "CertificateApproval CertificateSigning CertificateSubjectRestriction \
    DefaultStorageClass DefaultTolerationSeconds MutatingAdmissionPolicy MutatingAdmissionWebhook \
    NamespaceLifecycle PersistentVolumeClaimResize ResourceQuota \
    ValidatingAdmissionPolicy ValidatingAdmissionWebhook";
/// Plugins that skiff runs by default and kube-apiserver does not.
const OPT_IN_PLUGINS: [&str; 2] = ["NodeRestriction", "ReservedPorts"];
/// It needs its built-in kind.
const AUTOSCALER_PLUGIN: &str = "VerticalPodAutoscaler";

/// skiff has no feature gates. Its API behaves as if these were on, and the next ones off.
const GATES_ON: &str = "AggregatedDiscoveryRemoveBetaType AllowServiceExternalIPs \
    AnyVolumeDataSource APIResponseCompression AuthorizeNodeWithSelectors \
    AuthorizePodWebsocketUpgradeCreatePermission AuthorizeWithSelectors \
    ClearingNominatedNodeNameAfterBinding ContainerRestartRules CRDObservedGenerationTracking \
    CRDValidationRatcheting CSIServiceAccountTokenSecrets CustomResourceFieldSelectors \
    DeploymentReplicaSetTerminatingReplicas DRAAdminAccess DRAConsumableCapacity \
    DRADeviceBindingConditions DRADeviceTaints DRAExtendedResource DRAPartitionableDevices \
    DRAPrioritizedList DRAResourceClaimDeviceStatus DynamicResourceAllocation EnvFiles \
    ExecProbeTimeout GracefulNodeShutdown HostnameOverride HPAConfigurableTolerance \
    ImageMaximumGCAge ImageVolume InPlacePodLevelResourcesVerticalScaling \
    InPlacePodVerticalScaling InPlacePodVerticalScalingInitContainers JobBackoffLimitPerIndex \
    JobManagedBy JobPodReplacementPolicy JobSuccessPolicy KubeletFineGrainedAuthz \
    KubeletPodResourcesGet KubeletPodResourcesListUseActivePods KubeletPSI LogarithmicScaleDown \
    MatchLabelKeysInPodAffinity MatchLabelKeysInPodTopologySpread MultiCIDRServiceAllocator \
    MutableCSINodeAllocatableCount MutablePodResourcesForSuspendedJobs \
    MutableSchedulingDirectivesForSuspendedJobs MutatingAdmissionPolicy NFTablesProxyMode \
    NodeInclusionPolicyInPodTopologySpread OpenAPIEnums OrderedNamespaceDeletion PodDeletionCost \
    PodLevelResources PodLifecycleSleepAction PodLifecycleSleepActionAllowZero \
    PodReadyToStartContainersCondition PodSchedulingReadiness PodTopologyLabelsAdmission \
    PortForwardWebsockets PreferSameTrafficDistribution PreventStaticPodAPIReferences \
    ProcMountType RecoverVolumeExpansionFailure RelaxedDNSSearchValidation \
    RelaxedEnvironmentVariableValidation RelaxedServiceNameValidation \
    RestartAllContainersOnContainerExits RetryGenerateName ServiceAccountTokenJTI \
    ServiceAccountTokenNodeBinding ServiceAccountTokenNodeBindingValidation \
    ServiceAccountTokenPodNodeInfo ServiceCIDRStatusFieldWiping SidecarContainers \
    StaleControllerConsistencyDaemonSet StaleControllerConsistencyJob \
    StaleControllerConsistencyReplicaSet StaleControllerConsistencyStatefulSet StorageVersionHash \
    StructuredAuthenticationConfiguration SupplementalGroupsPolicy SystemdWatchdog \
    TokenRequestServiceAccountUIDValidation TranslateStreamCloseWebsocketRequests \
    UserNamespacesSupport ValidatingAdmissionPolicy VolumeAttributesClass WatchList";
const GATES_OFF: &str = "AllAlpha CBORServingAndStorage ClusterTrustBundle \
    ConstrainedImpersonation CoordinatedLeaderElection GenericWorkload NodeDeclaredFeatures \
    PodCertificateRequest StorageVersionMigrator";

#[derive(Debug, Args)]
pub struct Flags {
    /// HTTP URLs of etcd
    #[arg(long, required = true, value_delimiter = ',')]
    pub etcd_servers: Vec<String>,
    /// Address to listen on
    #[arg(long, default_value = "0.0.0.0")]
    pub bind_address: IpAddr,
    /// Port to listen on
    #[arg(long, default_value_t = 6443, value_parser = clap::value_parser!(u16).range(1..))]
    pub secure_port: u16,
    /// Endpoint of the `kubernetes` Service [default: an address of this host]
    #[arg(long)]
    pub advertise_address: Option<IpAddr>,
    /// Directory that contains apiserver.crt and apiserver.key
    #[arg(long, default_value = "/var/run/kubernetes")]
    pub cert_dir: PathBuf,
    /// Serving certificate, instead of the one in --cert-dir
    #[arg(long, requires = "tls_private_key_file")]
    pub tls_cert_file: Option<PathBuf>,
    /// Private key of --tls-cert-file
    #[arg(long, requires = "tls_cert_file")]
    pub tls_private_key_file: Option<PathBuf>,
    /// CA of the client certificates
    #[arg(long)]
    pub client_ca_file: PathBuf,
    /// CSV file with lines of the form TOKEN,USER,UID,"GROUP,GROUP"
    #[arg(long)]
    pub token_auth_file: Option<PathBuf>,
    /// Serve the health checks and the version without credentials
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, default_value = "true", default_missing_value = "true")]
    pub anonymous_auth: bool,
    /// Authorizers
    #[arg(long, value_delimiter = ',', default_value = "AlwaysAllow", value_parser = ["AlwaysAllow", "Node", "RBAC"])]
    authorization_mode: Vec<String>,
    /// Allow privileged containers. Must be true
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    allow_privileged: Option<bool>,
    /// Range of the cluster IPs, or one range per IP family
    #[arg(long, default_value = "10.0.0.0/24")]
    pub service_cluster_ip_range: Ranges,
    /// Range of the node ports
    #[arg(long, default_value = "30000-32767")]
    pub service_node_port_range: String,
    /// Admission plugins to run besides the default ones
    #[arg(long, value_delimiter = ',')]
    enable_admission_plugins: Vec<String>,
    /// Default admission plugins to leave out
    #[arg(long, value_delimiter = ',')]
    disable_admission_plugins: Vec<String>,
    /// AdmissionConfiguration file with Pod Security defaults and exemptions
    #[arg(long)]
    pub admission_control_config_file: Option<PathBuf>,
    #[arg(long, value_delimiter = ',', help = format!("Can be true: {GATES_ON}. Can be false: {GATES_OFF}"))]
    feature_gates: Vec<String>,
    /// API versions that must be served (GROUP/VERSION=true) or not served (false)
    #[arg(long, value_delimiter = ',')]
    runtime_config: Vec<String>,
    /// Number of concurrent requests that flow control divides among the priority levels
    #[arg(long, default_value_t = 400)]
    max_requests_inflight: u32,
    /// Added to --max-requests-inflight
    #[arg(long, default_value_t = 200)]
    max_mutating_requests_inflight: u32,
    /// Has no effect. It changes only the speed of kube-apiserver
    #[arg(long)]
    pub delete_collection_workers: Option<u32>,
    /// Log level. 4 and above add debug messages
    #[arg(long, short, default_value_t = 0)]
    pub v: u32,
}

impl Flags {
    pub fn has_authorizer(&self, name: &str) -> bool {
        has(&self.authorization_mode, name)
    }

    pub fn seats(&self) -> u32 {
        self.max_requests_inflight.saturating_add(self.max_mutating_requests_inflight)
    }

    pub fn disabled_plugins(&self) -> Vec<String> {
        let off =
            OPT_IN_PLUGINS.into_iter().filter(|name| !has(&self.enable_admission_plugins, name));
        let off = off.chain([AUTOSCALER_PLUGIN]).map(str::to_owned);
        off.chain(self.disable_admission_plugins.clone()).collect()
    }

    /// Reports the values that skiff cannot honor. `ignored` is SKIFF_ENVTEST_IGNORE.
    pub fn check(&self, ignored: &str, faults: &mut Faults) {
        if self.allow_privileged != Some(true) {
            faults.add("allow-privileged", false, "is not supported: set it to true");
        }
        if !self.has_authorizer("RBAC") && !self.has_authorizer("AlwaysAllow") {
            faults.add("authorization-mode", "Node", "is not supported without RBAC");
        }
        if self.seats() == 0 {
            faults.add("max-requests-inflight", 0, "must be positive");
        }
        let (enabled, disabled) = (&self.enable_admission_plugins, &self.disable_admission_plugins);
        for name in enabled.iter().filter(|name| !name.is_empty() && has(disabled, name)) {
            faults.add("enable-admission-plugins", name, "is also in --disable-admission-plugins");
        }
        let mut check = |flag: &str, entries: &[String], holds: fn(&str, bool) -> bool| {
            for entry in entries.iter().filter(|entry| !entry.is_empty()) {
                let (name, value) = entry.split_once('=').unwrap_or((entry, "true"));
                let name = name.trim();
                match boolean(value.trim()) {
                    Err(why) => faults.add(flag, entry, &why),
                    Ok(value) if holds(name, value) => {}
                    Ok(_) if ignored.split(',').any(|ignored| ignored.trim() == name) => {
                        tracing::warn!("ignoring --{flag} {entry}");
                    }
                    Ok(_) => {
                        let fix = format!(
                            "if the tests do not need it, add {name} to SKIFF_ENVTEST_IGNORE"
                        );
                        faults.add(flag, entry, &format!("is not supported: {fix}"));
                    }
                }
            }
        };
        check("enable-admission-plugins", enabled, |name, _| {
            is_optional(name) || lists(FIXED_PLUGINS, name)
        });
        check("disable-admission-plugins", disabled, |name, _| is_optional(name));
        check("feature-gates", &self.feature_gates, |name, on| {
            lists(if on { GATES_ON } else { GATES_OFF }, name)
        });
        check("runtime-config", &self.runtime_config, |api, on| {
            api != "api/all" && is_served(api) == on
        });
    }
}

fn has(names: &[String], name: &str) -> bool {
    names.iter().any(|other| other == name)
}

fn lists(words: &str, name: &str) -> bool {
    words.split(' ').any(|word| word == name)
}

fn is_optional(plugin: &str) -> bool {
    plugin != AUTOSCALER_PLUGIN && optional_plugins().any(|name| name == plugin)
}

/// `api` is a key of `--runtime-config`: a version, a version with a resource, or a maturity.
fn is_served(api: &str) -> bool {
    let api = api.strip_prefix("api/").unwrap_or(api).trim_start_matches('/');
    let stored = skiff_kinds::kinds().iter().map(|kind| &kind.resource);
    let mut resources = stored.chain(REVIEWS.iter().map(|review| &review.resource));
    api == "ga"
        || resources.any(|resource| {
            let version = resource.api_version();
            api == version || api == format!("{version}/{}", resource.plural)
        })
}

/// Parses `--token-auth-file`. Errors do not quote the file.
pub fn static_tokens(csv: &str) -> anyhow::Result<HashMap<String, Arc<User>>> {
    let mut tokens = HashMap::new();
    for (number, line) in (1..).zip(csv.lines()).filter(|(_, line)| !line.is_empty()) {
        let mut quoted = false;
        let fields = line.split(|character| {
            quoted ^= character == '"';
            character == ',' && !quoted
        });
        let fields: Vec<&str> = fields.map(|field| field.trim_matches('"')).collect();
        ensure!(!quoted, "line {number} has an unclosed quote");
        let [token, name, uid, rest @ ..] = fields.as_slice() else {
            bail!("line {number} must have the form TOKEN,USER,UID");
        };
        let groups: Vec<&str> = rest.iter().take(1).flat_map(|list| list.split(',')).collect();
        let user = User { uid: uid.to_string(), ..User::new(name, &groups) };
        tokens.insert(token.to_string(), Arc::new(user));
    }
    Ok(tokens)
}
