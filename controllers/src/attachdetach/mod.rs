//! Volumes of CSI drivers follow their pods from node to node: there is a VolumeAttachment for each node
//! that has pods of a volume, and none for others. The driver's attacher acts on it: a program of its
//! own, or `crate::csi`. For iSCSI volumes, this controller is also the attacher.

mod driver;
mod plan;

pub use driver::AttachDetachController;
