//! The fields of a HorizontalPodAutoscaler.

use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::field_table::tables;

tables! {
    /// Adjusts a workload's replica count to its resource use or to other metrics.
    pub(crate) static HORIZONTAL_POD_AUTOSCALER = "HorizontalPodAutoscaler" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &SPEC).or_empty(),
        3: object("status", &STATUS).or_empty(),
    }

    /// The workload to scale, its replica bounds and its metric targets.
    static SPEC = "HorizontalPodAutoscalerSpec" {
        /// Workload to scale. Its kind must have a scale subresource.
        1: object("scaleTargetRef", &CROSS_VERSION_OBJECT_REFERENCE).required(),
        /// Lowest replica count to scale to. Defaults to 1.
        2: int32("minReplicas").pointer().or_int(1),
        /// Highest replica count to scale to.
        3: int32("maxReplicas").required().or_int(0),
        /// Metrics and their targets. Each yields a replica count, and the highest is used.
        /// Defaults to 80% CPU utilization.
        4: objects("metrics", &METRIC_SPEC),
        /// Limits on how fast to scale up and down.
        5: object("behavior", &BEHAVIOR),
    }

    /// Identifies an object in the same namespace.
    static CROSS_VERSION_OBJECT_REFERENCE = "CrossVersionObjectReference" {
        /// Kind of the object, such as Deployment.
        1: string("kind").required(),
        /// Name of the object.
        2: string("name").required(),
        /// API group and version of the object, such as apps/v1.
        3: string("apiVersion"),
    }

    /// A metric to scale on. Set type and the one field that it names.
    static METRIC_SPEC = "MetricSpec" {
        /// Resource, ContainerResource, Pods, Object or External.
        1: text("type", "MetricSourceType").required(),
        /// A custom metric of one other object, such as an Ingress.
        2: object("object", &OBJECT_METRIC_SOURCE),
        /// A custom metric of each pod, averaged over the pods.
        3: object("pods", &PODS_METRIC_SOURCE),
        /// CPU or memory use of the pods.
        4: object("resource", &RESOURCE_METRIC_SOURCE),
        /// CPU or memory use of one container in each pod.
        7: object("containerResource", &CONTAINER_RESOURCE_METRIC_SOURCE),
        /// A metric from outside the cluster, such as the length of a queue.
        5: object("external", &EXTERNAL_METRIC_SOURCE),
    }

    /// A custom metric of one object.
    static OBJECT_METRIC_SOURCE = "ObjectMetricSource" {
        /// Object that the metric belongs to.
        1: object("describedObject", &CROSS_VERSION_OBJECT_REFERENCE).required(),
        /// Value that the autoscaler aims for.
        2: object("target", &METRIC_TARGET).required(),
        /// Name and labels of the metric.
        3: object("metric", &METRIC_IDENTIFIER).required(),
    }

    /// A custom metric that is averaged over the pods.
    static PODS_METRIC_SOURCE = "PodsMetricSource" {
        /// Name and labels of the metric.
        1: object("metric", &METRIC_IDENTIFIER).required(),
        /// Value that the autoscaler aims for.
        2: object("target", &METRIC_TARGET).required(),
    }

    /// A metric from outside the cluster.
    static EXTERNAL_METRIC_SOURCE = "ExternalMetricSource" {
        /// Name and labels of the metric.
        1: object("metric", &METRIC_IDENTIFIER).required(),
        /// Value that the autoscaler aims for.
        2: object("target", &METRIC_TARGET).required(),
    }

    /// The CPU or memory use of the pods.
    static RESOURCE_METRIC_SOURCE = "ResourceMetricSource" {
        /// Resource to measure: cpu or memory.
        1: text("name", "ResourceName").required(),
        /// Value that the autoscaler aims for.
        2: object("target", &METRIC_TARGET).required(),
    }

    /// The CPU or memory use of one container in each pod.
    static CONTAINER_RESOURCE_METRIC_SOURCE = "ContainerResourceMetricSource" {
        /// Resource to measure: cpu or memory.
        1: text("name", "ResourceName").required(),
        /// Value that the autoscaler aims for.
        2: object("target", &METRIC_TARGET).required(),
        /// Name of the container to measure.
        3: string("container").required(),
    }

    /// Identifies a custom or external metric.
    static METRIC_IDENTIFIER = "MetricIdentifier" {
        /// Name of the metric.
        1: string("name").required(),
        /// Selects series of the metric by label.
        2: object("selector", &LABEL_SELECTOR),
    }

    /// The target of a metric. Set type and the one field that it names.
    static METRIC_TARGET = "MetricTarget" {
        /// Value, AverageValue or Utilization, for the field value, averageValue or
        /// averageUtilization.
        1: text("type", "MetricTargetType").required(),
        /// Total value of the metric.
        2: quantity("value"),
        /// Value of the metric per pod.
        3: quantity("averageValue"),
        /// Average resource use, as a percentage of the pods' requests.
        4: int32("averageUtilization").pointer(),
    }

    /// Limits on scaling in each direction.
    static BEHAVIOR = "HorizontalPodAutoscalerBehavior" {
        /// Rules for adding pods. By default, the count can double or grow by 4 every 15 seconds,
        /// whichever is more.
        1: object("scaleUp", &SCALING_RULES),
        /// Rules for removing pods. By default, the count follows the highest recommendation of the
        /// last 300 seconds.
        2: object("scaleDown", &SCALING_RULES),
    }

    /// Limits on scaling in one direction.
    static SCALING_RULES = "HPAScalingRules" {
        /// To avoid flapping, the most cautious recommendation of this many past seconds is used.
        /// Defaults to 0 for scaling up and 300 for scaling down.
        3: int32("stabilizationWindowSeconds").pointer(),
        /// Max (default) uses the policy that allows the largest change, and Min the smallest.
        /// Disabled turns off scaling in this direction.
        1: text("selectPolicy", "ScalingPolicySelect").pointer(),
        /// Rate limits for scaling.
        2: objects("policies", &SCALING_POLICY),
        /// Fraction by which a metric can miss its target without causing scaling. Defaults to 0.1.
        4: quantity("tolerance"),
    }

    /// A rate limit for scaling.
    static SCALING_POLICY = "HPAScalingPolicy" {
        /// Unit of value: Pods or Percent.
        1: text("type", "HPAScalingPolicyType").required(),
        /// Largest allowed change per period.
        2: int32("value").required(),
        /// Length of the period in seconds, up to 1800.
        3: int32("periodSeconds").required(),
    }

    /// The latest measurements and decision of a HorizontalPodAutoscaler.
    static STATUS = "HorizontalPodAutoscalerStatus" {
        /// The metadata.generation that this status was computed from.
        1: int64("observedGeneration").pointer(),
        /// When the autoscaler last changed the replica count.
        2: time("lastScaleTime"),
        /// Replica count that the autoscaler last observed.
        3: int32("currentReplicas"),
        /// Replica count that the autoscaler last computed.
        4: int32("desiredReplicas").required().or_int(0),
        /// Latest value of each metric.
        5: objects("currentMetrics", &METRIC_STATUS).always(),
        /// Whether the autoscaler can scale, and what limits it.
        6: objects("conditions", &CONDITION).keyed(&["type"]).merge("type"),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static CONDITION = "HorizontalPodAutoscalerCondition" {
        /// Name of the condition, such as AbleToScale, ScalingActive or ScalingLimited.
        1: text("type", "HorizontalPodAutoscalerConditionType").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the condition's status last changed.
        3: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        4: string("reason"),
        /// Explanation of the status, for people to read.
        5: string("message"),
        /// The metadata.generation that this status was computed from.
        6: int64("observedGeneration"),
    }

    /// The latest value of one metric.
    static METRIC_STATUS = "MetricStatus" {
        /// Resource, ContainerResource, Pods, Object or External.
        1: text("type", "MetricSourceType").required(),
        /// A custom metric of one other object, such as an Ingress.
        2: object("object", &OBJECT_METRIC_STATUS),
        /// A custom metric of each pod, averaged over the pods.
        3: object("pods", &PODS_METRIC_STATUS),
        /// CPU or memory use of the pods.
        4: object("resource", &RESOURCE_METRIC_STATUS),
        /// CPU or memory use of one container in each pod.
        7: object("containerResource", &CONTAINER_RESOURCE_METRIC_STATUS),
        /// A metric from outside the cluster, such as the length of a queue.
        5: object("external", &EXTERNAL_METRIC_STATUS),
    }

    /// The latest value of a metric.
    static METRIC_VALUE_STATUS = "MetricValueStatus" {
        /// Total value of the metric.
        1: quantity("value"),
        /// Value of the metric per pod.
        2: quantity("averageValue"),
        /// Average resource use, as a percentage of the pods' requests.
        3: int32("averageUtilization").pointer(),
    }

    /// A custom metric of one object.
    static OBJECT_METRIC_STATUS = "ObjectMetricStatus" {
        /// Name and labels of the metric.
        1: object("metric", &METRIC_IDENTIFIER).required(),
        /// Latest value.
        2: object("current", &METRIC_VALUE_STATUS).required(),
        /// Object that the metric belongs to.
        3: object("describedObject", &CROSS_VERSION_OBJECT_REFERENCE).required(),
    }

    /// A custom metric that is averaged over the pods.
    static PODS_METRIC_STATUS = "PodsMetricStatus" {
        /// Name and labels of the metric.
        1: object("metric", &METRIC_IDENTIFIER).required(),
        /// Latest value.
        2: object("current", &METRIC_VALUE_STATUS).required(),
    }

    /// A metric from outside the cluster.
    static EXTERNAL_METRIC_STATUS = "ExternalMetricStatus" {
        /// Name and labels of the metric.
        1: object("metric", &METRIC_IDENTIFIER).required(),
        /// Latest value.
        2: object("current", &METRIC_VALUE_STATUS).required(),
    }

    /// The CPU or memory use of the pods.
    static RESOURCE_METRIC_STATUS = "ResourceMetricStatus" {
        /// Resource to measure: cpu or memory.
        1: text("name", "ResourceName").required(),
        /// Latest value.
        2: object("current", &METRIC_VALUE_STATUS).required(),
    }

    /// The CPU or memory use of one container in each pod.
    static CONTAINER_RESOURCE_METRIC_STATUS = "ContainerResourceMetricStatus" {
        /// Resource to measure: cpu or memory.
        1: text("name", "ResourceName").required(),
        /// Latest value.
        2: object("current", &METRIC_VALUE_STATUS).required(),
        /// Name of the container to measure.
        3: string("container").required(),
    }
}
