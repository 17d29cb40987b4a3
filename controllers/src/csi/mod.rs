//! What the sidecars of a CSI driver do elsewhere (external-provisioner, -attacher and -resizer), for
//! drivers that bring none: volumes are made, attached, grown and removed by calls that go through the
//! API server and a kubelet to the driver's own socket (`kubelet/src/volume/csi`). Which drivers those are, the
//! kubelets say on their CSINodes.

mod attempts;
mod driver;
mod edit;
mod places;
mod plan;
mod requests;
mod rpc;

pub use driver::CsiController;
