//! What the kubelet and the scheduler report of a pod.

use crate::builtin::shared::resources::RESOURCE_REQUIREMENTS;
use crate::field_table::tables;

tables! {
    /// The state of a pod, as last reported by its node.
    pub(crate) static POD_STATUS = "PodStatus" {
        /// The metadata.generation that this status was computed from.
        17: int64("observedGeneration"),
        /// Overall state: Pending, Running, Succeeded, Failed or Unknown.
        1: text("phase", "PodPhase").one_of(&POD_PHASE),
        /// Conditions of the pod, such as PodScheduled, Initialized and Ready.
        2: objects("conditions", &POD_CONDITION).keyed(&["type"]).merge("type"),
        /// Explanation of the pod's state, for people to read.
        3: string("message"),
        /// CamelCase code that explains the pod's state, such as Evicted.
        4: string("reason"),
        /// Node on which the scheduler is preempting other pods to fit this one.
        11: string("nominatedNodeName"),
        /// Primary IP address of the pod's node.
        5: string("hostIP"),
        /// IP addresses of the pod's node, one per IP family.
        16: objects("hostIPs", &HOST_IP).merge("ip"),
        /// Primary IP address of the pod.
        6: string("podIP"),
        /// IP addresses of the pod, one per IP family.
        12: objects("podIPs", &POD_IP).keyed(&["ip"]).merge("ip"),
        /// When the kubelet accepted the pod, before it pulled any image.
        7: time("startTime"),
        /// Status of each init container.
        10: objects("initContainerStatuses", &CONTAINER_STATUS),
        /// Status of each main container.
        8: objects("containerStatuses", &CONTAINER_STATUS),
        /// Quality of service class, derived from requests and limits. When a node runs out of
        /// memory, BestEffort pods are killed first, then Burstable, then Guaranteed.
        9: text("qosClass", "PodQOSClass"),
        /// Status of each ephemeral container.
        13: objects("ephemeralContainerStatuses", &CONTAINER_STATUS),
        /// Deprecated. See the conditions PodResizePending and PodResizeInProgress.
        14: text("resize", "PodResizeStatus"),
        /// Status of the pod's resource claims.
        15: objects("resourceClaimStatuses", &POD_RESOURCE_CLAIM_STATUS)
            .keyed(&["name"])
            .merge("name")
            .retain_keys(),
        /// The claim that the scheduler has created for extended resources of a DeviceClass.
        18: object("extendedResourceClaimStatus", &EXTENDED_RESOURCE_CLAIM_STATUS),
        /// Requests that the node has reserved for a pod with pod-level resources.
        19: quantities("allocatedResources"),
        /// Pod-level requests and limits in effect. They can differ from the spec during a resize.
        20: object("resources", &RESOURCE_REQUIREMENTS),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static POD_CONDITION = "PodCondition" {
        /// Name of the condition, such as PodScheduled, Initialized, ContainersReady or Ready.
        1: text("type", "PodConditionType").required(),
        /// The pod generation that the condition applies to.
        7: int64("observedGeneration"),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the condition was last checked.
        3: time("lastProbeTime").always(),
        /// When the condition's status last changed.
        4: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        5: string("reason"),
        /// Explanation of the status, for people to read.
        6: string("message"),
    }

    /// An IP address of a node.
    static HOST_IP = "HostIP" {
        /// IPv4 or IPv6 address.
        1: string("ip").required(),
    }

    /// An IP address of a pod.
    static POD_IP = "PodIP" {
        /// IPv4 or IPv6 address.
        1: string("ip").required(),
    }

    /// The state of one container.
    static CONTAINER_STATUS = "ContainerStatus" {
        /// Name of the container.
        1: string("name").required(),
        /// Current state: waiting, running or terminated.
        2: object("state", &CONTAINER_STATE).always(),
        /// How the previous run of the container ended.
        3: object("lastState", &CONTAINER_STATE).always(),
        /// Whether the container is running and passes its readiness probe.
        4: boolean("ready").required(),
        /// Number of restarts.
        5: int32("restartCount").required(),
        /// Image that the container runs.
        6: string("image").required(),
        /// Digest of that image.
        7: string("imageID").required(),
        /// ID of the container in the container runtime.
        8: string("containerID"),
        /// Whether the container is running and has passed its startup probe.
        9: boolean("started").pointer(),
        /// Requests that the node has reserved for the container.
        10: quantities("allocatedResources"),
        /// Requests and limits in effect. They can differ from the spec during a resize.
        11: object("resources", &RESOURCE_REQUIREMENTS),
        /// Status of each volume mount.
        12: objects("volumeMounts", &VOLUME_MOUNT_STATUS).keyed(&["mountPath"]).merge("mountPath"),
        /// User and groups that the container was started with.
        13: object("user", &CONTAINER_USER),
        /// Health of the container's devices.
        14: objects("allocatedResourcesStatus", &RESOURCE_STATUS).keyed(&["name"]).merge("name"),
        /// Signal that stops the container.
        15: text("stopSignal", "Signal").pointer(),
    }

    /// The state of a container. At most one field is set.
    static CONTAINER_STATE = "ContainerState" {
        /// Set while the container waits to start or restart.
        1: object("waiting", &CONTAINER_STATE_WAITING),
        /// Set while the container runs.
        2: object("running", &CONTAINER_STATE_RUNNING),
        /// Set after the container has exited.
        3: object("terminated", &CONTAINER_STATE_TERMINATED),
    }

    /// Why a container is not running yet.
    static CONTAINER_STATE_WAITING = "ContainerStateWaiting" {
        /// CamelCase code, such as ContainerCreating, CrashLoopBackOff or ImagePullBackOff.
        1: string("reason"),
        /// Details, for people to read.
        2: string("message"),
    }

    /// Details of a running container.
    static CONTAINER_STATE_RUNNING = "ContainerStateRunning" {
        /// When this run started.
        1: time("startedAt").always(),
    }

    /// Details of a container that has exited.
    static CONTAINER_STATE_TERMINATED = "ContainerStateTerminated" {
        /// Exit code of the main process.
        1: int32("exitCode").required(),
        /// Number of the signal that ended the process.
        2: int32("signal"),
        /// CamelCase code, such as Completed, Error or OOMKilled.
        3: string("reason"),
        /// The container's termination message, or details of the error.
        4: string("message"),
        /// When this run started.
        5: time("startedAt").always(),
        /// When this run ended.
        6: time("finishedAt").always(),
        /// ID of the container in the container runtime.
        7: string("containerID"),
    }

    /// The state of a volume mount.
    static VOLUME_MOUNT_STATUS = "VolumeMountStatus" {
        /// Name of the volume.
        1: string("name").required(),
        /// Path in the container.
        2: string("mountPath").required(),
        /// Whether the mount is read-only.
        3: boolean("readOnly"),
        /// For a read-only mount, whether mounts inside it are read-only too: Enabled or Disabled.
        4: text("recursiveReadOnly", "RecursiveReadOnlyMode").pointer(),
    }

    /// The identity that a container was started with.
    static CONTAINER_USER = "ContainerUser" {
        /// The identity on Linux.
        1: object("linux", &LINUX_CONTAINER_USER),
    }

    /// The Linux user and groups of a container's first process.
    static LINUX_CONTAINER_USER = "LinuxContainerUser" {
        /// User ID.
        1: int64("uid").required(),
        /// Primary group ID.
        2: int64("gid").required(),
        /// Supplementary group IDs.
        3: int64s("supplementalGroups"),
    }

    /// Health of the devices of one resource.
    static RESOURCE_STATUS = "ResourceStatus" {
        /// Name of the resource.
        1: text("name", "ResourceName").required(),
        /// Health of each device.
        2: objects("resources", &RESOURCE_HEALTH).keyed(&["resourceID"]),
    }

    /// Health of one device.
    static RESOURCE_HEALTH = "ResourceHealth" {
        /// ID of the device.
        1: text("resourceID", "ResourceID").required(),
        /// Healthy, Unhealthy or Unknown.
        2: text("health", "ResourceHealthStatus"),
        /// What the device's driver reports about its health.
        6: string("message").pointer(),
    }

    /// The ResourceClaim that provides a pod's extended resources.
    static EXTENDED_RESOURCE_CLAIM_STATUS = "PodExtendedResourceClaimStatus" {
        /// The claim's requests for each container and resource.
        1: objects("requestMappings", &EXTENDED_RESOURCE_REQUEST).required(),
        /// Name of the ResourceClaim.
        2: string("resourceClaimName").required(),
    }

    /// The request of a claim that provides one extended resource of a container.
    static EXTENDED_RESOURCE_REQUEST = "ContainerExtendedResourceRequest" {
        /// Name of the container.
        1: string("containerName").required(),
        /// Name of the extended resource.
        2: string("resourceName").required(),
        /// Name of the request in the claim.
        3: string("requestName").required(),
    }

    /// The ResourceClaim created for a pod.
    static POD_RESOURCE_CLAIM_STATUS = "PodResourceClaimStatus" {
        /// Name of the entry in spec.resourceClaims.
        1: string("name").required(),
        /// Name of the created ResourceClaim.
        2: string("resourceClaimName").pointer(),
    }
}

const POD_PHASE: &[&str] = &["Failed", "Pending", "Running", "Succeeded", "Unknown"];
