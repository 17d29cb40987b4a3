//! Generates the wire types from `protos/` with Debian's `protoc`.

use std::path::Path;

const PROTOS: &[&str] = &[
    "skiff/api/v1/api.proto",
    "skiff/join/v1/join.proto",
    "skiff/node/v1/node.proto",
    "skiff/raft/v1/raft.proto",
    "etcd/api/mvccpb/kv.proto",
    "etcd/api/etcdserverpb/rpc.proto",
    "deviceplugin/v1beta1/api.proto",
    "dra/v1/api.proto",
    "dra/health/api.proto",
    "csi/v1/csi.proto",
    "pluginregistration/v1/api.proto",
    "google/protobuf/struct.proto",
    "google/protobuf/timestamp.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new("protos");
    let files: Vec<_> = PROTOS.iter().map(|p| root.join(p)).collect();
    println!("cargo:rerun-if-changed=protos");
    let out = std::path::PathBuf::from(std::env::var("OUT_DIR")?);
    tonic_prost_build::configure()
        // Values and objects are shared, never copied, on their way to a socket.
        .bytes(".")
        .extern_path(".skiff.api.v1.Object", "crate::WireObject")
        // Controllers send them through the API server, in JSON.
        .type_attribute(".csi.v1", "#[derive(serde::Serialize, serde::Deserialize)]")
        .field_attribute(".csi.v1.CreateVolumeRequest.mutable_parameters", "#[serde(default)]")
        .file_descriptor_set_path(out.join("descriptors.bin"))
        .compile_protos(&files, &[root.to_path_buf()])?;
    Ok(())
}
