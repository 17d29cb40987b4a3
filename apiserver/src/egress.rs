//! Connections from the API server to kubelets, pods and Services.

use std::sync::Weak;

use skiff_proto::Status;

use crate::core::Core;
pub use crate::core::backend::Io;

pub struct Egress(pub Weak<Core>);

impl Egress {
    pub async fn connect_to_service(
        &self,
        namespace: &str,
        name: &str,
        port: u16,
    ) -> Result<Box<dyn Io>, Status> {
        let core = self.0.upgrade().ok_or_else(|| Status::unavailable("shutting down"))?;
        core.connect_to_service(namespace, name, port).await
    }
}
