//! Every wire shape: generated gRPC types, and helpers for Kubernetes objects.
//!
//! Nothing here does I/O, reads a clock or knows tokio.

pub mod allocation;
pub mod copies;
pub mod csi;
pub mod device_claims;
pub mod duration;
pub mod endpoints;
pub mod expiry;
pub mod field_validation;
pub mod fnv;
#[cfg(test)]
mod fuzz;
pub mod go_duration;
pub mod int_or_string;
pub mod json;
pub mod meta;
pub mod model;
pub mod names;
pub mod node;
pub mod object;
pub mod phrases;
pub mod placement;
pub mod policy_rules;
pub mod quantity;
pub mod quota;
pub mod recreate;
pub mod reserved_names;
pub mod resolv_conf;
pub mod resource;
pub mod schedule;
pub mod selector;
pub mod static_pod;
pub mod status;
pub mod storage;
mod thread_safe;
pub mod time_zone;
pub mod timestamp;
pub mod trial;
pub mod value;
pub mod vertical;
pub mod wire_object;

pub use field_validation::FieldValidation;
pub use int_or_string::IntOrString;
pub use json::Model;
pub use meta::{Condition, ObjectMeta, ObjectReference, OwnerReference};
pub use object::{Object, ObjectKey};
pub use quantity::Quantity;
pub use resource::Resource;
pub use schedule::Schedule;
pub use selector::{FieldSelector, LabelSelector, Labels, Selector};
pub use status::Status;
pub use time_zone::TimeZone;
pub use timestamp::Timestamp;
pub use wire_object::WireObject;

/// Generated types. They stop at the edges; the core of each crate has its own.
#[allow(clippy::all, clippy::pedantic)]
pub mod grpc {
    // prost refers from one package to another by path, so the modules nest as the packages do.
    pub mod skiff {
        pub mod api {
            pub mod v1 {
                tonic::include_proto!("skiff.api.v1");
            }
        }
        pub mod join {
            pub mod v1 {
                tonic::include_proto!("skiff.join.v1");
            }
        }
        pub mod node {
            pub mod v1 {
                tonic::include_proto!("skiff.node.v1");
            }
        }
        pub mod raft {
            pub mod v1 {
                tonic::include_proto!("skiff.raft.v1");
            }
        }
    }
    pub use skiff::api::v1 as api;
    pub use skiff::join::v1 as join;
    pub use skiff::node::v1 as node;
    pub use skiff::raft::v1 as raft;

    pub mod etcdserverpb {
        tonic::include_proto!("etcdserverpb");
    }
    pub mod mvccpb {
        tonic::include_proto!("mvccpb");
    }
    pub mod csi {
        pub mod v1 {
            tonic::include_proto!("csi.v1");
        }
    }
    pub mod deviceplugin {
        tonic::include_proto!("v1beta1");
    }
    pub mod dra {
        pub mod v1 {
            tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
        }
        pub mod health {
            tonic::include_proto!("v1alpha1");
        }
    }
    pub mod pluginregistration {
        tonic::include_proto!("pluginregistration");
    }

    /// All file descriptors, for gRPC reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

    /// The text of `api.proto`.
    pub const API_PROTO: &str = include_str!("../protos/skiff/api/v1/api.proto");
}

/// The common name in the API servers' certificate. Kubelets let whoever shows it do everything.
pub const API_SERVER_NAME: &str = "skiff-apiserver";

/// The key in a SubjectAccessReview's `extra` for the user's client certificate, as base64 of DER. The
/// API server denies the review if it would reject that certificate.
pub const CLIENT_CERTIFICATE_EXTRA: &str = "skiff.io/client-certificate";

/// An annotation of the namespace `kube-system`. An object from before this time is not collected for having an
/// owner in another namespace, because versions up to 0.1.3 kept such objects.
pub const CHECK_OWNER_NAMESPACES_SINCE: &str = "skiff.dev/check-owner-namespaces-since";

/// An annotation of the namespace `kube-system`. If it is `true`, each controller acts as its own
/// service account.
pub const USE_SERVICE_ACCOUNT_CREDENTIALS: &str = "skiff.io/use-service-account-credentials";
