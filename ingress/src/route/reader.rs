//! One Ingress: what it asks for, host by host, and on which conditions.

use std::collections::HashSet;
use std::sync::Arc;

use skiff_proto::ObjectKey;
use skiff_proto::model::{Ingress, IngressRule};

use super::{Claim, Role, Router};
use crate::annotations::{self, Policy};
use crate::matcher::{Path, PathType, key};
use crate::metrics::Counts;
use crate::path::normal;
use crate::pattern::{self, Pattern, is_pattern};
use crate::redirect::{Redirect, www};
use crate::route::{Route, entry};
use crate::target::{Services, Target};
use crate::told::Told;

/// That the aliases of one Ingress make of its own: what a few bytes ask for must not fill the
/// memory.
const MAX_ALIASED_PATHS: usize = 10_000;
/// For `MAX_ALIASED_PATHS`, a path counts as one, plus one for each so many bytes of its text.
const PATH_BYTES: usize = 256;
/// Of all expressions of one Ingress: a thousand and more of the usual kind.
const MAX_PATTERNS_BYTES: usize = 16 << 20;
/// Source ranges of all twins of one Ingress, each of which has its own copy.
const MAX_TWIN_RANGES: usize = 100_000;

/// With what all its routes share.
pub(super) struct Reader<'r> {
    router: &'r mut Router,
    ingress: &'r Ingress,
    services: &'r dyn Services,
    key: Arc<ObjectKey>,
    counts: Arc<Counts>,
    policy: Arc<Policy>,
    role: Role,
    claims: Vec<(Arc<str>, Claim)>,
    told: Vec<Told>,
    /// The texts of its expressions, and what these take.
    patterns: HashSet<&'r str>,
    patterns_bytes: usize,
    twin_ranges: usize,
}

impl<'r> Reader<'r> {
    pub(super) fn new(
        router: &'r mut Router,
        key: Arc<ObjectKey>,
        ingress: &'r Ingress,
        services: &'r dyn Services,
    ) -> Self {
        let annotations = &ingress.metadata.annotations;
        let (policy, faults) = Policy::read(&router.plain, annotations);
        let policy = if policy == *router.plain { router.plain.clone() } else { Arc::new(policy) };
        let counts = router.metrics.of(&key);
        let role = if annotations::is_canary(annotations) { Role::Canary } else { Role::Main };
        let (claims, told, patterns, patterns_bytes, twin_ranges) = Default::default();
        let mut reader = Self {
            router,
            ingress,
            services,
            key,
            counts,
            policy,
            role,
            claims,
            told,
            patterns,
            patterns_bytes,
            twin_ranges,
        };
        if !faults.is_empty() {
            reader.tell("AnnotationsNotServed", faults.join("; "));
        }
        reader
    }

    pub(super) fn read(mut self) -> (Vec<(Arc<str>, Claim)>, Vec<Told>) {
        let (ingress, policy) = (self.ingress, self.policy.clone());
        let namespace = &ingress.metadata.namespace;
        let default = ingress.spec.default_backend.as_ref();
        let default =
            default.map(|backend| self.router.targets.of(namespace, backend, self.services));
        let aliases = self.aliases(&policy);
        for rule in &ingress.spec.rules {
            // A rule for all hosts needs no aliases.
            let aliases = aliases.iter().filter(|_| !rule.host.is_empty());
            let hosts: Vec<&String> = std::iter::once(&rule.host).chain(aliases).collect();
            let mut any = default.clone();
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                match self.way(&path.path_type, &path.path) {
                    Ok(way) => {
                        let to = self.router.targets.of(namespace, &path.backend, self.services);
                        hosts.iter().for_each(|host| self.claim(host, way.clone(), &to));
                        any.get_or_insert(to);
                    }
                    Err(words) => self.tell("PathInvalid", words),
                }
            }
            if let Some(to) = &default {
                hosts.iter().for_each(|host| self.claim(host, Path::Rest, to));
            }
            if let Some(to) = any.filter(|_| policy.www && self.role == Role::Main) {
                hosts.iter().for_each(|host| self.claim_twin(host, &to));
            }
        }
        if let Some(to) = &default {
            self.claim("", Path::Rest, to);
        }
        (self.claims, self.told)
    }

    fn tell(&mut self, reason: &'static str, message: String) {
        self.told.push(Told { ingress: ObjectKey::clone(&self.key), reason, message });
    }

    fn route(&self, host: &str, to: &Arc<Target>, policy: Arc<Policy>) -> Route {
        Route {
            ingress: self.key.clone(),
            counts: self.counts.clone(),
            target: to.clone(),
            policy,
            to_https: entry::to_https(self.ingress, &self.policy, host),
            pattern: None,
            canary: None,
        }
    }

    fn claim(&mut self, host: &str, path: Path, to: &Arc<Target>) {
        let pattern = if let Path::Regex(_, found) = &path { Some(found.clone()) } else { None };
        let route = Arc::new(Route { pattern, ..self.route(host, to, self.policy.clone()) });
        let claim = Claim { path, route, role: self.role };
        self.claims.push((self.router.host(key(host)), claim));
    }

    /// Who comes to the twin of a host is sent on.
    fn claim_twin(&mut self, host: &str, to: &Arc<Target>) {
        let Some(twin) = www(host) else { return };
        let redirect = Some(Redirect::to_host(host));
        let Policy { closed, allowed, denied, unlogged, .. } = &*self.policy;
        self.twin_ranges += allowed.as_ref().map_or(0, Vec::len) + denied.len();
        if self.twin_ranges > MAX_TWIN_RANGES {
            let words = "from-to-www-redirect: with so many source ranges not all hosts have it";
            return self.tell("AnnotationsNotServed", words.to_owned());
        }
        // Only what is looked at before a client is sent on: the rest may be large.
        let (closed, allowed, denied, unlogged) =
            (*closed, allowed.clone(), denied.clone(), *unlogged);
        let policy = Policy { closed, allowed, denied, unlogged, redirect, ..Policy::default() };
        let route = Arc::new(self.route(host, to, Arc::new(policy)));
        let claim = Claim { path: Path::Rest, route, role: Role::Twin };
        self.claims.push((self.router.host(key(&twin)), claim));
    }

    /// As many as there is room for: each has all paths once more.
    fn aliases<'p>(&mut self, policy: &'p Policy) -> &'p [String] {
        let paths = |rule: &IngressRule| {
            let paths = rule.http.iter().flat_map(|http| &http.paths);
            1 + paths.map(|path| 1 + path.path.len() / PATH_BYTES).sum::<usize>()
        };
        let paths: usize = self.ingress.spec.rules.iter().map(paths).sum();
        let room = MAX_ALIASED_PATHS / paths.max(1);
        if policy.aliases.len() > room {
            let words = format!("server-alias: with {paths} paths only {room} hosts are served");
            self.tell("AnnotationsNotServed", words);
        }
        &policy.aliases[..policy.aliases.len().min(room)]
    }

    /// What a path of a rule stands for.
    fn way(&mut self, path_type: &str, path: &'r str) -> Result<Path, String> {
        if path_type == "Exact" {
            return Ok(Path::Plain(PathType::Exact, normal(path).into()));
        }
        let is_regex = self.policy.use_regex || self.policy.rewrite_target.is_some();
        if !is_regex || !is_pattern(path) {
            return Ok(Path::Plain(PathType::Prefix, normal(path).into()));
        }
        Ok(Path::Regex(path.into(), self.pattern(path)?))
    }

    /// One that another Ingress has, too, counts all the same: what is served does not depend on who came first.
    fn pattern(&mut self, path: &'r str) -> Result<Arc<Pattern>, String> {
        let is_new = !self.patterns.contains(path);
        if is_new && self.patterns_bytes >= MAX_PATTERNS_BYTES {
            let most = MAX_PATTERNS_BYTES >> 20;
            return Err(format!(
                "its regular expressions take more than {most} MiB: the last ones are not served"
            ));
        }
        let pattern = match self.router.patterns.get(&path.to_owned()) {
            Some(known) => known,
            None => {
                let pattern = Arc::new(Pattern::new(path).map_err(|why| {
                    // Finding that out has taken its time, too.
                    self.patterns_bytes += pattern::MAX_BYTES;
                    format!("path {path:?} is no regular expression: {why}")
                })?);
                self.router.patterns.put(path.to_owned(), &pattern);
                pattern
            }
        };
        if self.patterns.insert(path) {
            self.patterns_bytes += pattern.bytes;
        }
        Ok(pattern)
    }
}
