//! The integration tests of this crate, in one program.

mod advisories;
mod containers;
mod device_claims;
mod devices;
mod fakes;
mod image_store;
mod iscsi;
mod nfs;
mod pod_fields;
mod pods_namespaces;
mod pods_panics;
mod pods_server;
mod pods_worker;
mod runtime_containers;
mod runtime_exec_cleanup;
mod runtime_images;
mod runtime_layers;
mod runtime_network;
mod runtime_pulls;
mod runtime_restart;
mod runtime_shim_faults;
mod runtime_shims;
mod static_pods;
mod support;
mod volumes;
