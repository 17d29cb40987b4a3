//! Facts that released versions of skiff report only as text. This version writes the same text for
//! their clients.

/// Precedes the commands that fix a firewall, in a node's firewall warning.
pub const FIREWALL_COMMANDS: &str = "Run on the node";
/// Part of the `Accepted` message of a route whose host an Ingress serves. The Gateway API has no
/// reason for that case.
pub const SHADOWED_ROUTE: &str = "an Ingress serves the host";

pub fn has_firewall_commands(warning: &str) -> bool {
    warning.contains(FIREWALL_COMMANDS)
}

/// `message` is that of one of the route's conditions.
pub fn is_shadowed_route(message: &str) -> bool {
    message.contains(SHADOWED_ROUTE)
}

/// True if a node cannot import an archive because it has deleted a blob that the archive links to.
/// Its error then quotes the link.
pub fn is_missing_stored_blob(error: &str) -> bool {
    error.contains("skiff-stored:")
}

/// The error in a line of a node's log, if the process has exited with one.
pub fn exit_error(line: &str) -> Option<&str> {
    line.strip_prefix("error: ")
}
