//! CSI drivers on this node: how they make themselves known, and how they are asked.
//!
//! ```text
//! <root>/plugins_registry/<anything>.sock        watched: a driver's registration, or the driver itself
//! <root>/plugins/kubernetes.io/csi/<driver>/
//!   driver.json                                  what is known of it while it is registered
//!   <digest of the volume>/globalmount           where a volume is staged
//!   <digest of the volume>/pods/<uid>~<name>     who uses it
//! ```
//!
//! All that is known of drivers and volumes is in these files, so a kubelet that begins anew goes on
//! where the last one was killed. Volumes of pods are in `volume::csi`.

mod awaited;
mod controller;
mod driver;
mod in_use;
mod node_object;
mod registration;

pub use awaited::AwaitedDrivers;
pub use controller::answer;
pub use driver::{Driver, DriverError, blocking_call, call, connect, volumes_dir};
pub use in_use::{Announcement, AttachedVolumes};
pub use registration::follow_forever;
