//! Warns about a binding that grants anonymous requests more than the server lets them request.

use serde_json::Value;
use skiff_proto::Status;
use skiff_proto::model::PolicyRule;
use skiff_proto::resource::{CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::{AdmissionRequest, Operation};
use crate::authn::{ANONYMOUS, ISSUER_PATHS, UNAUTHENTICATED};

pub struct AnonymousBinding;

impl BuiltinPlugin for AnonymousBinding {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        let is_binding = [&ROLE_BINDINGS, &CLUSTER_ROLE_BINDINGS].contains(&request.resource);
        phase == Phase::Validate && request.operation != Operation::Delete && is_binding
    }

    fn needs_fresh_cache(&self, _: &AdmissionRequest<'_>, binding: &Value) -> bool {
        anonymous_subject(binding).is_some()
    }

    fn validate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        binding: &Value,
    ) -> Result<(), Status> {
        let Some(subject) = anonymous_subject(binding) else { return Ok(()) };
        let open = env.config.anonymous_paths();
        let works = |rule: &PolicyRule| {
            let mut paths = rule.non_resource_urls.iter().map(|url| url.trim_end_matches('/'));
            rule.resources.is_empty() && paths.all(|path| open.contains(&path))
        };
        // A RoleBinding never grants a path.
        let role = binding["roleRef"]["name"].as_str().filter(|_| request.namespace.is_empty());
        let rules = role.and_then(|role| env.rbac.read().rules_in(role).ok());
        if rules.is_some_and(|rules| rules.iter().all(works)) {
            return Ok(());
        }
        let mut warning = format!("the binding has no effect for {subject}");
        if !open.is_empty() {
            warning += &format!(" on requests other than {}", open.join(", "));
        }
        if !open.contains(&ISSUER_PATHS[0]) {
            warning +=
                "; for issuer discovery, start the servers with --anonymous-issuer-discovery";
        }
        request.context.warn(warning);
        Ok(())
    }
}

fn anonymous_subject(binding: &Value) -> Option<&str> {
    let mut names = binding["subjects"].as_array()?.iter().filter_map(|one| one["name"].as_str());
    names.find(|name| [ANONYMOUS, UNAUTHENTICATED].contains(name))
}
