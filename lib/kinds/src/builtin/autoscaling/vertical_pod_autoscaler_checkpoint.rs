//! What a VerticalPodAutoscaler has learnt of one container, for the time after a restart.

use crate::builtin::shared::meta::OBJECT_META;
use crate::field_table::tables;
use crate::rules::Rules;
use crate::{DefaultRoles, Kind, columns};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::VERTICAL_POD_AUTOSCALER_CHECKPOINTS,
    kind: "VerticalPodAutoscalerCheckpoint",
    singular: "verticalpodautoscalercheckpoint",
    short_names: &["vpacheckpoint"],
    namespaced: true,
    fields: &VERTICAL_POD_AUTOSCALER_CHECKPOINT,
    columns: &columns::NAME_AND_AGE,
    rules: &Rules { has_generation: true, ..Rules::DEFAULT },
    default_roles: DefaultRoles::None,
    ..Kind::DEFAULT
};

tables! {
    /// The saved usage history of one container, which lets the recommender resume after a restart.
    static VERTICAL_POD_AUTOSCALER_CHECKPOINT = "VerticalPodAutoscalerCheckpoint" {
        string("apiVersion"),
        string("kind"),
        object("metadata", &OBJECT_META),
        object("spec", &CHECKPOINT_SPEC).or_empty(),
        object("status", &CHECKPOINT_STATUS).or_empty(),
    }

    /// The container that a checkpoint belongs to.
    static CHECKPOINT_SPEC = "VerticalPodAutoscalerCheckpointSpec" {
        /// Name of the VerticalPodAutoscaler.
        string("vpaObjectName"),
        /// Name of the container.
        string("containerName"),
    }

    /// The usage history in a checkpoint.
    static CHECKPOINT_STATUS = "VerticalPodAutoscalerCheckpointStatus" {
        /// When the checkpoint was last saved.
        time("lastUpdateTime"),
        /// Version of the checkpoint format.
        string("version"),
        /// Distribution of CPU use.
        object("cpuHistogram", &HISTOGRAM),
        /// Distribution of peak memory use.
        object("memoryHistogram", &HISTOGRAM),
        /// Time of the oldest sample.
        time("firstSampleStart"),
        /// Time of the newest sample.
        time("lastSampleStart"),
        /// Number of samples.
        int64("totalSamplesCount"),
    }

    // Weights by the number of their bucket, and a sum with a fraction: JSON of no fixed shape.
    /// A saved histogram in which older samples weigh less.
    static HISTOGRAM = "HistogramCheckpoint" {
        /// Time that the weights are relative to.
        time("referenceTimestamp"),
        /// Relative weight of each bucket, by bucket index.
        any("bucketWeights"),
        /// Sum of the weights of all samples.
        any("totalWeight"),
    }
}
