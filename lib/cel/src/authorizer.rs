//! What the `authorizer` variable needs from the host.

/// Decides the checks of expressions. It must not block.
pub trait Authorizer {
    /// Decides for `service_account`, or else for the user of the request being admitted.
    fn authorize(
        &self,
        service_account: Option<&ServiceAccount>,
        request: &AccessRequest,
    ) -> Decision;

    /// The resource of the request being admitted: `authorizer.requestResource`.
    fn request_resource(&self) -> ResourceAttributes;
}

/// The subject that `authorizer.serviceAccount(namespace, name)` selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceAccount {
    pub namespace: String,
    pub name: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessRequest {
    Path { verb: String, path: String },
    Resource { verb: String, attributes: ResourceAttributes },
}

/// What is not set is empty. The selectors are not parsed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResourceAttributes {
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    pub field_selector: String,
    pub label_selector: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: String,
    pub error: Option<String>,
}
