//! One Ingress: what it asks for, host by host, and on which conditions.

use std::collections::HashSet;
use std::sync::Arc;

use skiff_proto::ObjectKey;
use skiff_proto::model::Ingress;

use super::{Claim, Role};
use crate::model::acme::CHALLENGE_PATH;
use crate::model::matcher::{Path, PathType, key};
use crate::model::metrics::Counts;
use crate::model::path::normal;
use crate::model::pattern::{self, End, Pattern, is_pattern, literal_prefix};
use crate::model::redirect::{Redirect, www};
use crate::model::route::Route;
use crate::model::route::entry::HttpsHosts;
use crate::model::route::listener::Transport;
use crate::model::route::policy::{ByAddress, Policy};
use crate::model::target::{Services, Target};
use crate::sources::Router;
use crate::sources::annotations;
use crate::sources::auth::AuthReader;
use crate::told::Told;

/// Per Ingress.
const MAX_ALIASES: usize = 5000;
/// Of all expressions of one Ingress: a thousand and more of the usual kind.
const MAX_PATTERNS_BYTES: usize = 16 << 20;
/// Source ranges of all twins of one Ingress, each of which has its own copy.
const MAX_TWIN_RANGES: usize = 100_000;

/// With what all its routes share.
pub(in crate::sources) struct Reader<'r> {
    router: &'r mut Router,
    ingress: &'r Ingress,
    services: &'r dyn Services,
    key: Arc<ObjectKey>,
    counts: Arc<Counts>,
    policy: Arc<Policy>,
    role: Role,
    to_https: Option<HttpsHosts>,
    claims: Vec<(Arc<str>, Claim)>,
    told: Vec<Told>,
    /// The texts of its expressions, and what these take.
    patterns: HashSet<(&'r str, End)>,
    patterns_bytes: usize,
    twin_ranges: usize,
}

impl<'r> Reader<'r> {
    pub(in crate::sources) fn new(
        router: &'r mut Router,
        key: Arc<ObjectKey>,
        ingress: &'r Ingress,
        services: &'r dyn Services,
    ) -> Self {
        let annotations = &ingress.metadata.annotations;
        let (policy, mut faults) = Policy::read(&router.plain, annotations);
        let policy = if policy == *router.plain { router.plain.clone() } else { Arc::new(policy) };
        let counts = router.metrics.of(&key, &ingress.metadata.uid);
        let role = if annotations::is_canary(annotations) { Role::Canary } else { Role::Main };
        let (claims, told, patterns, patterns_bytes, twin_ranges) = Default::default();
        let mut reader = Self {
            router,
            ingress,
            services,
            key,
            counts,
            to_https: HttpsHosts::of(ingress, &policy),
            policy,
            role,
            claims,
            told,
            patterns,
            patterns_bytes,
            twin_ranges,
        };
        if reader.role == Role::Main && !reader.policy.auth_annotations.is_empty() {
            faults.extend(reader.read_auth());
        }
        reader.read_default_backend();
        if !faults.is_empty() {
            reader.tell("AnnotationsNotServed", faults.join("; "));
        }
        reader
    }

    /// Adds the route to the Service of the annotation `default-backend`.
    fn read_default_backend(&mut self) {
        let Some(name) = self.policy.default_service.as_deref() else { return };
        let (service, first_port) =
            (ObjectKey::new(&*self.key.namespace, name), Default::default());
        let target =
            self.router.targets.of_service(service, &first_port, Transport::Tcp, self.services);
        let route = self.route("/", &target).with_policy(Arc::default());
        Arc::make_mut(&mut self.policy).default_backend = Some(ByAddress::new(route));
    }

    /// Adds the authentication to the policy, and returns what is wrong with it.
    fn read_auth(&mut self) -> Vec<String> {
        let mut policy = Policy::clone(&self.policy);
        let reader = AuthReader {
            route: self.route("/", &Target::unavailable("")),
            ingress: self.ingress,
            services: self.services,
            targets: &mut self.router.targets,
            annotations: policy.auth_annotations.clone(),
            problems: Vec::new(),
        };
        let mut problems = reader.apply(&mut policy);
        if policy.passthrough && policy.authenticates() {
            let message = "ssl-passthrough: the ingress cannot authenticate requests that it does \
                           not decrypt, so TLS connections are closed";
            problems.push(message.to_owned());
        }
        self.policy = Arc::new(policy);
        problems
    }

    pub(in crate::sources) fn read(mut self) -> (Vec<(Arc<str>, Claim)>, Vec<Told>) {
        let (ingress, policy) = (self.ingress, self.policy.clone());
        let namespace = &ingress.metadata.namespace;
        let default = ingress.spec.default_backend.as_ref();
        let default =
            default.map(|backend| self.router.targets.of(namespace, backend, self.services));
        let is_main = self.role == Role::Main;
        // The aliases stand for the first host in alphabetical order, as in ingress-nginx.
        let mut aliased: Option<(&String, Arc<Target>)> = None;
        for rule in &ingress.spec.rules {
            let (host, paths) = (&rule.host, rule.http.iter().flat_map(|http| &http.paths));
            let mut any = default.clone();
            for path in paths.clone() {
                let to = self.router.targets.of(namespace, &path.backend, self.services);
                self.claim_path(host, &path.path_type, &path.path, &to);
                any.get_or_insert(to);
            }
            if let Some(to) = &default {
                self.claim(host, Path::Rest, self.route("/", to), self.role.clone());
            }
            let Some(to) = any.filter(|_| is_main) else { continue };
            if policy.app_root.is_some() && !paths.clone().any(|path| path.path == "/") {
                let root = Path::Plain(PathType::Exact, "/".into());
                self.claim(host, root, self.route("/", &to), Role::AppRoot);
            }
            if policy.www {
                self.claim_twin(host, &to);
            }
            if !host.is_empty() && aliased.as_ref().is_none_or(|(first, _)| host < *first) {
                aliased = Some((host, to));
            }
        }
        match aliased {
            Some((host, to)) => self.claim_aliases(host, &to),
            None if is_main && !policy.aliases.is_empty() => {
                let message = "server-alias: has no effect without a rule that has a host";
                self.tell("AnnotationsNotServed", message.to_owned());
            }
            None => {}
        }
        if ingress.spec.rules.is_empty() && policy.client_auth.is_some() {
            let message =
                "auth-tls-secret: needs a rule, so the default backend rejects all requests";
            self.tell("AnnotationsNotServed", message.to_owned());
        }
        if let Some(to) = &default {
            self.claim("", Path::Rest, self.route("/", to), self.role.clone());
        }
        (self.claims, self.told)
    }

    fn tell(&mut self, reason: &'static str, message: String) {
        self.told.push(Told { ingress: ObjectKey::clone(&self.key), reason, message });
    }

    fn route(&self, path: &str, to: &Arc<Target>) -> Route {
        // As in ingress-nginx, ACME challenges are neither redirected to HTTPS nor authenticated.
        let is_challenge = path.starts_with(CHALLENGE_PATH);
        let policy = match is_challenge && self.policy.authenticates() {
            true => Arc::new(Policy {
                basic_auth: None,
                external_auth: None,
                client_auth: None,
                ..Policy::clone(&self.policy)
            }),
            false => self.policy.clone(),
        };
        Route {
            source: self.key.clone(),
            kind: None,
            counts: self.counts.clone(),
            target: to.clone(),
            policy,
            to_https: self.to_https.clone().filter(|_| !is_challenge),
            path: path.into(),
            pattern: None,
            canary: None,
            conditions: None,
            split: None,
        }
    }

    fn claim(&mut self, host: &str, path: Path, route: Route, role: Role) {
        let claim = Claim { path, route: Arc::new(route), role };
        self.claims.push((self.router.host(key(host)), claim));
    }

    fn claim_path(&mut self, host: &str, path_type: &str, text: &'r str, to: &Arc<Target>) {
        let text = if text.is_empty() { "/" } else { text };
        let mut route = self.route(text, to);
        let (path_type, end) = match path_type {
            "Exact" => (PathType::Exact, End::Path),
            "Prefix" => (PathType::Prefix, End::Anywhere),
            _ => (PathType::ImplementationSpecific, End::Anywhere),
        };
        let normal = normal(text);
        let normal = if normal == text { route.path.clone() } else { Arc::from(normal) };
        let path = if !self.policy.use_regex && route.rewrite().is_none() {
            // Another Ingress on the host may turn this path into an expression.
            if path_type == PathType::ImplementationSpecific && is_pattern(text) {
                route.pattern = self.pattern(text, end).ok();
            }
            Path::Plain(path_type, normal)
        } else if !is_pattern(text) {
            let pattern = Arc::new(Pattern::literal(&normal, end));
            Path::Regex(normal, pattern)
        } else {
            let pattern = match self.pattern(text, end) {
                Ok(pattern) => pattern,
                Err(message) if !self.policy.restricts_access() => {
                    return self.tell("PathInvalid", message);
                }
                // Otherwise its requests would fall through to a rule without the restriction.
                Err(message) => {
                    let prefix = literal_prefix(text);
                    let message = format!("{message}; paths that begin with {prefix:?} are closed");
                    self.tell("PathInvalid", message);
                    let closed =
                        Policy::closed("the Ingress has an unsupported regular expression");
                    let Policy { closes_host, client_auth, .. } = Policy::clone(&self.policy);
                    route.policy = Arc::new(Policy { closes_host, client_auth, ..closed });
                    Arc::new(Pattern::literal(prefix, End::Anywhere))
                }
            };
            route.pattern = Some(pattern.clone());
            Path::Regex(route.path.clone(), pattern)
        };
        self.claim(host, path, route, self.role.clone());
    }

    /// Who comes to the twin of a host is sent on.
    fn claim_twin(&mut self, host: &str, to: &Arc<Target>) {
        let Some(twin) = www(host) else { return };
        let redirect = Some(Redirect::to_host(host));
        let Policy { closed, allowed, denied, unlogged, .. } = &*self.policy;
        self.twin_ranges += allowed.as_ref().map_or(0, Vec::len) + denied.len();
        if self.twin_ranges > MAX_TWIN_RANGES {
            let words = "from-to-www-redirect: not applied to all hosts, because there are too many source ranges";
            return self.tell("AnnotationsNotServed", words.to_owned());
        }
        // Only what is looked at before a client is sent on: the rest may be large.
        let (closed, allowed, denied, unlogged) =
            (*closed, allowed.clone(), denied.clone(), *unlogged);
        let policy = Policy { closed, allowed, denied, unlogged, redirect, ..Policy::default() };
        let route = Route { policy: Arc::new(policy), ..self.route("/", to) };
        self.claim(&twin, Path::Rest, route, Role::Twin);
    }

    fn claim_aliases(&mut self, host: &str, to: &Arc<Target>) {
        let policy = self.policy.clone();
        if policy.aliases.len() > MAX_ALIASES {
            let message = format!("server-alias: only the first {MAX_ALIASES} hosts are served");
            self.tell("AnnotationsNotServed", message);
        }
        let aliases = policy.aliases.iter().take(MAX_ALIASES);
        for alias in aliases.filter(|alias| !alias.eq_ignore_ascii_case(host)) {
            let role = Role::Alias(self.router.host(key(host)));
            self.claim(alias, Path::Rest, self.route("/", to), role);
            if policy.www {
                self.claim_twin(alias, to);
            }
        }
    }

    /// One that another Ingress has, too, counts all the same: what is served does not depend on who came first.
    fn pattern(&mut self, path: &'r str, end: End) -> Result<Arc<Pattern>, String> {
        let is_new = !self.patterns.contains(&(path, end));
        if is_new && self.patterns_bytes >= MAX_PATTERNS_BYTES {
            let most = MAX_PATTERNS_BYTES >> 20;
            return Err(format!(
                "its regular expressions take more than {most} MiB: the last ones are not served"
            ));
        }
        let pattern = self.router.patterns.compile(path, end).map_err(|why| {
            // Finding that out has taken its time, too.
            self.patterns_bytes += pattern::MAX_BYTES;
            format!("path {path:?} is not a valid regular expression: {why}")
        })?;
        if self.patterns.insert((path, end)) {
            self.patterns_bytes += pattern.bytes;
        }
        Ok(pattern)
    }
}
