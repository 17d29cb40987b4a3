//! Authentication. A request's user comes from its client certificate, or else from its bearer
//! token, or else is anonymous. Impersonation applies after that. REST and gRPC both run the chain
//! in `authenticators` through `Gate::identify`.

pub mod authenticators;
pub mod impersonation;
pub mod oidc;
pub mod subprotocol;
pub mod token;

use std::collections::BTreeMap;
use std::sync::Arc;

use skiff_kit::tls::Peer;
use skiff_proto::Status;
use skiff_proto::status::reason;

/// The group of cluster administrators, who may do everything: `authz::Authorizers` lets them pass.
pub const MASTERS: &str = "system:masters";
/// Every user who proved who they are is in it.
pub const AUTHENTICATED: &str = "system:authenticated";
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
pub const ANONYMOUS: &str = "system:anonymous";
/// The paths that can be requested without credentials by default.
pub const ANONYMOUS_PATHS: &[&str] = &["/healthz", "/livez", "/readyz", "/version"];
/// The only other paths that can be opened to such requests.
pub const ISSUER_PATHS: &[&str] = &["/.well-known/openid-configuration", "/openid/v1/jwks"];
/// Of the kubelets.
pub const NODES: &str = "system:nodes";
/// Of the kubelets that share a process with an API server. No certificate says it.
pub const SERVERS: &str = "system:skiff:servers";
const ACCOUNT_PREFIX: &str = "system:serviceaccount:";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    /// Empty: the authenticator knows none.
    pub uid: String,
    pub groups: Vec<String>,
    /// What else the authenticator tells, such as the pod that a token is bound to.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl User {
    /// One who proved who they are.
    pub fn new(name: &str, groups: &[&str]) -> Self {
        let groups = groups.iter().copied().chain([AUTHENTICATED]).map(str::to_owned).collect();
        Self { name: name.into(), groups, ..Self::default() }
    }

    /// The server's own parts that may do everything, such as making the default namespaces.
    pub fn server() -> Self {
        Self::new("system:apiserver", &[MASTERS])
    }

    /// Who shows nothing.
    pub fn anonymous() -> Self {
        let groups = vec![UNAUTHENTICATED.into()];
        Self { name: ANONYMOUS.into(), groups, ..Self::default() }
    }

    pub fn is_anonymous(&self) -> bool {
        self.name == ANONYMOUS
    }

    pub fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }

    /// The namespace of a service account.
    pub fn account_namespace(&self) -> Option<&str> {
        let (namespace, _) = self.name.strip_prefix(ACCOUNT_PREFIX)?.split_once(':')?;
        Some(namespace)
    }

    /// Who is charged for this user's part of a shared resource. The service accounts of a
    /// namespace are one tenant, because anyone who can edit the namespace can create more.
    pub fn tenant(&self) -> &str {
        match self.account_namespace() {
            Some(namespace) => &self.name[..ACCOUNT_PREFIX.len() + namespace.len()],
            None => &self.name,
        }
    }

    /// The node that this user is, by its name and group.
    pub fn node(&self) -> Option<&str> {
        self.in_group(NODES).then_some(())?;
        self.name.strip_prefix("system:node:").filter(|n| !n.is_empty())
    }
}

/// The user of a connection: the certificate's common name is the user's name, its organizations
/// are the groups. `peer` is absent when the client showed no certificate.
pub fn of_certificate(peer: Option<Peer>) -> Option<Arc<User>> {
    let peer = peer.filter(|p| !p.common_name.is_empty())?;
    let groups: Vec<&str> = peer.organizations.iter().map(String::as_str).collect();
    Some(Arc::new(User::new(&peer.common_name, &groups)))
}

/// What a request without a user gets.
pub fn unauthorized() -> Status {
    Status::new(reason::UNAUTHORIZED, "Unauthorized")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_names_user_and_groups() {
        let peer = Peer {
            common_name: "system:node:n1".into(),
            organizations: vec!["system:nodes".into()],
        };
        let user = of_certificate(Some(peer)).expect("a user");
        assert_eq!(user.node(), Some("n1"));
        assert!(user.in_group(AUTHENTICATED));
        assert_eq!(of_certificate(None), None);
        assert_eq!(of_certificate(Some(Peer::default())), None);
    }

    #[test]
    fn a_node_needs_name_and_group() {
        assert_eq!(User::new("system:node:n1", &[]).node(), None);
        assert_eq!(User::new("n1", &["system:nodes"]).node(), None);
    }

    #[test]
    fn the_service_accounts_of_a_namespace_are_one_tenant() {
        let tenant = |name: &str| User::new(name, &[]).tenant().to_owned();
        assert_eq!(tenant("system:serviceaccount:shop:a"), tenant("system:serviceaccount:shop:b"));
        assert_ne!(tenant("system:serviceaccount:shop:a"), tenant("system:serviceaccount:bank:a"));
        assert_ne!(tenant("system:serviceaccount:shop:a"), tenant("shop"));
    }
}
