//! Builds each component from the values that it needs.

use std::sync::Arc;

use skiff_client::event::Recorder;
use skiff_client::{Api, Cache, Queue};
use skiff_proto::model::Service;
use skiff_proto::resource;
use skiff_volume::moves::Moves;
use skiff_volume::trash::Trash;
use skiff_volume::users::VolumesInUse;
use tokio_util::sync::CancellationToken;

use crate::admission::pressure::NodePressure;
use crate::admission::{Admission, Capacity};
use crate::backup::hold::Holds;
use crate::backup::waiting_pods::WaitingPods;
use crate::config::Config;
use crate::config::eviction::Resources;
use crate::device::Devices;
use crate::device_claims::DeviceClaims;
use crate::eviction::driver::EvictionDeps;
use crate::host::capacity::{Machine, NodeSize};
use crate::host::cgroup::Cgroups;
use crate::host::start_limit::StartLimit;
use crate::image::Images;
use crate::image::gc::ImageGc;
use crate::image::peers::Peers;
use crate::node::driver::NodeDeps;
use crate::node::plugins::PluginWatcher;
use crate::orphans::Orphans;
use crate::ports::{Network, Runtime};
use crate::probe::metrics::ProbeMetrics;
use crate::probe::prober::ProbeDeps;
use crate::server::metrics::MetricsPages;
use crate::server::pages::Pages;
use crate::server::volumes::VolumeEndpoint;
use crate::server::{self, Endpoints, NodeServer};
use crate::static_pod::{StaticPodManager, StaticPods};
use crate::stats::Stats;
use crate::stats::history::UsageHistory;
use crate::volume::claims;
use crate::volume::csi::{AttachedVolumes, CsiDrivers};
use crate::volume::reclaim::LocalVolumes;
use crate::volume::tokens::Tokens;
use crate::worker::{
    AllocationDeps, Configurer, ContainerDeps, CsiRequests, Objects, PodImages, PodLogs,
    SandboxDeps, VolumeDeps, WorkerDeps, Workers,
};

/// A struct literal in which a bare field name stands for a clone of that variable.
macro_rules! with_clones {
    ($($type:ident)::+ { $($shared:ident),* $(; $($field:ident: $value:expr),*)? }) => {
        $($type)::+ { $($shared: $shared.clone(),)* $($($field: $value),*)? }
    };
}

pub struct Components {
    pub workers: Arc<Workers>,
    pub services: Arc<Cache<Service>>,
    pub node: Arc<NodeDeps>,
    pub eviction: EvictionDeps,
    pub static_pods: StaticPodManager,
    pub local_volumes: LocalVolumes,
    pub plugins: PluginWatcher,
    pub endpoints: Endpoints,
}

pub fn build(
    api: Arc<dyn Api>,
    runtime: Arc<dyn Runtime>,
    network: Arc<dyn Network>,
    config: &Arc<Config>,
    machine: &Machine,
    server: Option<&NodeServer>,
    shutdown: &CancellationToken,
) -> Components {
    let recorder = Recorder::new(api.clone(), "kubelet", &config.node_name);
    let services = Cache::<Service>::typed(api.clone(), &resource::SERVICES).start(shutdown);
    let objects = Arc::new(Objects::new(api.clone(), shutdown.clone()));
    let tokens = Arc::new(Tokens::new(api.clone()));
    let devices = Arc::new(Devices::restore(&config.root_dir));
    let device_claims = Arc::new(DeviceClaims::restore(api.clone(), &config.root_dir));
    let image_gc = Arc::new(ImageGc::new(runtime.clone(), config.clone(), recorder.clone()));
    let holds =
        Arc::new(Holds::new(runtime.clone(), config.clone(), recorder.clone(), shutdown.clone()));
    let volumes_in_use = Arc::<VolumesInUse>::default();
    claims::restore_users(&volumes_in_use, &config.root_dir.join("pods"));
    let logs = PodLogs::restore(config.clone());
    let volume_config = Arc::new(config.volumes());
    let trash = Arc::new(Trash::new(volume_config.clone()));
    let moves = Moves::restore(
        api.clone(),
        volume_config.clone(),
        volumes_in_use.clone(),
        Arc::new(WaitingPods { api: api.clone(), node_name: config.node_name.clone() }),
        trash.clone(),
        shutdown.clone(),
    );
    let attached_volumes = Arc::<AttachedVolumes>::default();
    let csi_drivers = Arc::<CsiDrivers>::default();
    let (admission, pressure) = (Arc::<Admission>::default(), Arc::<NodePressure>::default());
    let (stats, probes) = (Arc::<Stats>::default(), Arc::<ProbeMetrics>::default());
    let (static_pods, own_volumes) = (Arc::<StaticPods>::default(), Queue::new());
    let (cgroups, starts) = (Cgroups::of_host(), StartLimit::new(config.parallel_starts));
    let allocatable: NodeSize = config.eviction.allocatable(Resources::from(machine)).into();
    let (node_memory_bytes, frozen) = (machine.memory_bytes, holds.clone());

    let peers = Peers::new(api.clone(), config.node_name.clone());
    let images = Arc::new(with_clones!(PodImages {
        objects, recorder;
        images: Images::new(runtime.clone(), peers, recorder.clone(), config.parallel_pulls),
        gc: image_gc.clone()
    }));
    let allocation = Arc::new(with_clones!(AllocationDeps {
        api, runtime, config, recorder, cgroups, admission, pressure, devices, node_memory_bytes;
        allocatable: Capacity { size: allocatable, pods: config.max_pods }
    }));
    let sandbox = Arc::new(with_clones!(SandboxDeps {
        api, runtime, network, config, recorder, cgroups, logs, starts; allocatable: allocatable
    }));
    let containers = Arc::new(with_clones!(ContainerDeps {
        runtime, config, recorder, starts, holds;
        configurer: with_clones!(Configurer {
            runtime, config, recorder, objects, services, devices, device_claims, node_memory_bytes
        }),
        probes: Arc::new(with_clones!(ProbeDeps {
            runtime, recorder, probes;
            node_ip: config.node_ip,
            frozen_since: Box::new(move |uid, start| frozen.frozen_since(uid, start))
        }))
    }));
    let volumes = Arc::new(with_clones!(VolumeDeps {
        api, runtime, config, recorder, objects, tokens, images, csi_drivers, volumes_in_use,
        own_volumes;
        csi: with_clones!(CsiRequests { api, config, tokens, attached_volumes })
    }));
    let deps = with_clones!(WorkerDeps {
        api,
        recorder,
        images,
        allocation,
        sandbox,
        containers,
        volumes,
        device_claims
    });
    let workers = Workers::new(Arc::new(deps), shutdown.clone());

    let endpoints = with_clones!(Endpoints {
        image_gc;
        grpc: with_clones!(server::Service {
            api, runtime, config, stats, static_pods;
            usage: Arc::new(UsageHistory::new(runtime.clone(), config.clone())),
            tracer: server.and_then(|server| server.tracer.clone())
        }),
        pages: with_clones!(Pages {
            api, config;
            metrics: with_clones!(MetricsPages {
                runtime, config, stats, probes;
                services: server.and_then(|server| server.services.clone()),
                ingress: server.and_then(|server| server.ingress.clone())
            })
        }),
        volumes: Arc::new(with_clones!(VolumeEndpoint {
            api, runtime, holds, moves, volumes_in_use, trash, workers;
            config: volume_config
        }))
    });
    with_clones!(Components {
        workers, services;
        endpoints: endpoints,
        node: Arc::new(with_clones!(NodeDeps {
            api, runtime, network, config, recorder, pressure, devices, attached_volumes, trash,
            shutdown
        })),
        eviction: with_clones!(EvictionDeps {
            runtime, config, recorder, cgroups, workers, admission, pressure, image_gc, holds, trash,
            logs
        }),
        static_pods: with_clones!(StaticPodManager {
            api, config, recorder, static_pods, workers, shutdown;
            orphans: Arc::new(with_clones!(Orphans {
                runtime, network, config, cgroups, devices, volumes_in_use, attached_volumes,
                csi_drivers, logs, device_claims
            }))
        }),
        local_volumes: with_clones!(LocalVolumes {
            api, config, recorder, volumes_in_use, own_volumes, trash, shutdown
        }),
        plugins: with_clones!(PluginWatcher {
            api, config, devices, csi_drivers, shutdown;
            dra_drivers: device_claims.drivers.clone()
        })
    })
}
