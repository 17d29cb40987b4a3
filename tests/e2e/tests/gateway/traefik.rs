//! Sends generated requests to skiff and to Traefik, which serve the same generated routes.
//!
//! A model of the specification ranks the rules that match a request. skiff must choose the first.
//! Traefik may choose a later one, because it adds up a score where the specification compares one
//! criterion after the other. If both choose the same rule, the results must be equal.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::process::Child;

use serde_json::{Value, json};
use skiff_client::testing::random::Random;
use skiff_e2e::programs;

use super::client::Request;
use super::facts::Facts;
use super::lab::Lab;
use super::script::Runner;

const SEED: u64 = 1;
const ROUTES: usize = 15;
const RULES_PER_ROUTE: usize = 6;
const REQUESTS: usize = 1000;
/// The first routes have these hostnames, which overlap the others.
const WIDE_HOSTS: [&str; 3] = ["", "*.test", "*.eu.test"];
const ROUTE_HOSTS: [&str; 4] = ["shop.test", "shop.eu.test", "shop.example", "*.zoo.example"];
const ROUTE_PATHS: [&str; 6] = ["/", "/a", "/a/", "/ab", "/a/b", "/c/d"];
const HOSTS: [&str; 7] = [
    "shop.test",
    "shop.eu.test",
    "eu.test",
    "x.y.eu.test",
    "shop.example",
    "x.zoo.example",
    "zoo.example",
];
const PATHS: [&str; 11] =
    ["/", "/a", "/a/", "/A", "/ab", "/abc", "/a/b", "/a/b/c", "/a/bc", "/c", "/c/d/"];
const METHODS: [&str; 3] = ["GET", "POST", "PUT"];
/// In the order of the fields of `Rank`.
const CRITERIA: [&str; 6] = ["hostname", "path", "method", "headers", "query", "age and order"];
const COMPARED: [&str; 7] = ["status", "location", "pod", "method", "uri", "got.host", "x-edited"];

type Pairs = Vec<(&'static str, &'static str)>;
type Rank = [(usize, usize); CRITERIA.len()];

/// A request, or the conditions of a rule, in which an empty host or method matches any.
struct Head {
    host: &'static str,
    path: &'static str,
    method: &'static str,
    headers: Pairs,
    query: Pairs,
}

struct Rule {
    index: usize,
    head: Head,
    is_exact: bool,
    spec: Value,
    /// The facts by which a response shows that it comes from this rule.
    signature: String,
}

/// Each name is present with a probability of `percent`.
fn pairs(random: &mut Random, names: [&'static str; 2], percent: u64) -> Pairs {
    let mut pair = |name| (random.below(100) < percent).then(|| (name, *random.pick(&["1", "2"])));
    names.into_iter().filter_map(&mut pair).collect()
}

impl Head {
    fn request(random: &mut Random) -> Self {
        Self {
            host: *random.pick(&HOSTS),
            path: *random.pick(&PATHS),
            method: *random.pick(&METHODS),
            headers: pairs(random, ["x-plan", "x-zone"], 70),
            query: pairs(random, ["page", "sort"], 70),
        }
    }

    fn line(&self) -> String {
        let Self { host, path, method, .. } = self;
        let query: Vec<_> =
            self.query.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let query = if query.is_empty() { String::new() } else { format!("?{}", query.join("&")) };
        let headers = self.headers.iter().map(|(name, value)| format!(" {name}:{value}"));
        format!("{method} http://{host}:8000{path}{query}{}", headers.collect::<String>())
    }
}

impl Rule {
    fn new(random: &mut Random, index: usize, host: &'static str) -> Self {
        let head = Head {
            host,
            path: random.pick::<&str>(&ROUTE_PATHS),
            method: random.pick::<&str>(&["", "", "", "GET", "POST"]),
            headers: pairs(random, ["x-plan", "x-zone"], 25),
            query: pairs(random, ["page", "sort"], 25),
        };
        let is_exact = random.below(4) == 0;
        let list = |pairs: &Pairs| -> Value {
            pairs.iter().map(|(name, value)| json!({"name": name, "value": value})).collect()
        };
        let mut conditions = json!({
            "path": {"type": if is_exact { "Exact" } else { "PathPrefix" }, "value": head.path},
            "headers": list(&head.headers),
            "queryParams": list(&head.query),
        });
        if !head.method.is_empty() {
            conditions["method"] = head.method.into();
        }
        let (mut spec, signature) = action(random, index, is_exact);
        spec["matches"] = json!([conditions]);
        Self { index, head, is_exact, spec, signature }
    }

    /// `None` unless it matches. The greatest rank wins.
    fn rank(&self, request: &Head) -> Option<Rank> {
        let Head { host, path, method, headers, query } = &self.head;
        let (host_matches, exact_host) = match host.strip_prefix('*') {
            Some(suffix) => (request.host.ends_with(suffix), 0),
            None => (host.is_empty() || request.host == *host, host.len()),
        };
        let rest = request.path.strip_prefix(path.trim_end_matches('/'));
        let path_matches = match self.is_exact {
            true => request.path == *path,
            false => rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
        };
        let matches = host_matches
            && path_matches
            && (method.is_empty() || request.method == *method)
            && headers.iter().all(|header| request.headers.contains(header))
            && query.iter().all(|parameter| request.query.contains(parameter));
        matches.then_some([
            (exact_host, host.len()),
            // A prefix's trailing slash is ignored.
            (self.is_exact.into(), path.trim_end_matches('/').len()),
            ((!method.is_empty()).into(), 0),
            (headers.len(), 0),
            (query.len(), 0),
            (usize::MAX - self.index, 0),
        ])
    }
}

/// A rule's filters and backends, and its signature.
fn action(random: &mut Random, index: usize, is_exact: bool) -> (Value, String) {
    let path = match is_exact || random.below(3) == 0 {
        true => json!({"type": "ReplaceFullPath", "replaceFullPath": "/full"}),
        false => {
            let prefix = random.pick(&["/", "/new", "/new/"]);
            json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": prefix})
        }
    };
    let tag = json!({"set": [{"name": "x-tag", "value": index.to_string()}]});
    let mut filters = vec![json!({"type": "RequestHeaderModifier", "requestHeaderModifier": tag})];
    match random.below(12) {
        0 => {
            return (json!({"backendRefs": [{"name": "absent", "port": 80}]}), "status=500".into());
        }
        1..=2 => {
            let options =
                [json!({}), json!({"scheme": "https"}), json!({"port": 81}), json!({"path": path})];
            let mut redirect = random.pick(&options).clone();
            redirect["hostname"] = format!("rule-{index}.test").into();
            redirect["statusCode"] = (*random.pick(&[301, 302])).into();
            let filter = json!({"type": "RequestRedirect", "requestRedirect": redirect});
            return (json!({"filters": [filter]}), format!("location~//rule-{index}.test"));
        }
        3..=5 => filters.push(json!({"type": "URLRewrite", "urlRewrite": {"path": path}})),
        6 => filters.push(json!({"type": "URLRewrite", "urlRewrite": {"hostname": "inner.test"}})),
        7 => {
            let add = json!({"add": [{"name": "x-edited", "value": "new"}]});
            filters.push(json!({"type": "ResponseHeaderModifier", "responseHeaderModifier": add}));
        }
        _ => {}
    }
    let backend = json!({"name": random.pick(&["a", "b", "c"]), "port": 80});
    (json!({"filters": filters, "backendRefs": [backend]}), format!("got.x-tag={index}"))
}

/// Returns what differs, if the specification explains it.
fn compare(
    rules: &[Rule],
    request: &Head,
    skiff: &Facts,
    traefik: &Facts,
) -> Result<&'static str, String> {
    let mut ranked: Vec<_> =
        rules.iter().filter_map(|rule| Some((rule.rank(request)?, rule))).collect();
    ranked.sort_by_key(|(rank, _)| Reverse(*rank));
    let Some((best, rule)) = ranked.first() else {
        skiff.check("status=404").map_err(|why| format!("skiff: {why}"))?;
        traefik.check("status=404").map_err(|why| format!("Traefik: {why}"))?;
        return Ok("nothing, no rule");
    };
    skiff.check(&rule.signature).map_err(|why| format!("skiff: {why}\n    {}", rule.spec))?;
    if let Err(why) = traefik.check(&rule.signature) {
        let chosen = ranked.iter().find(|(_, rule)| traefik.check(&rule.signature).is_ok());
        let (rank, _) = chosen.ok_or(format!("Traefik: {why}\n    {}", rule.spec))?;
        return Ok(CRITERIA[best.iter().zip(rank).take_while(|(one, other)| one == other).count()]);
    }
    // Traefik's `Location` leaves out the scheme if that is the request's, which is equivalent.
    let read = |of: &Facts, key: &str| Some(of.get(key)?.trim_start_matches("http:").to_owned());
    match COMPARED.iter().find(|key| read(skiff, key) != read(traefik, key)) {
        None => Ok("nothing"),
        Some(key) => {
            let (ours, theirs) = (skiff.get(key), traefik.get(key));
            Err(format!("{key}: {ours:?} from skiff, {theirs:?} from Traefik\n    {}", rule.spec))
        }
    }
}

/// Traefik on the node's network. Dropping it ends it.
struct Traefik(Child);

impl Traefik {
    fn start(lab: &Lab) -> Self {
        let (program, cluster) = (programs::path("traefik"), lab.cluster());
        let mut command = cluster.host.command(program.to_str().expect("UTF-8"));
        command.env("KUBECONFIG", cluster.path("kubeconfig")).args([
            "--entrypoints.http.address=:8000",
            "--providers.kubernetesgateway=true",
            &format!("--providers.kubernetesgateway.statusaddress.ip={}", cluster.host.address),
            "--log.nocolor=true",
            "--global.checknewversion=false",
            "--global.sendanonymoususage=false",
        ]);
        Self(command.spawn().expect("Traefik starts"))
    }
}

impl Drop for Traefik {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn create_routes(runner: &mut Runner, random: &mut Random) -> Vec<Rule> {
    let mut rules = Vec::new();
    for route in 0..ROUTES {
        let host = *WIDE_HOSTS.get(route).unwrap_or(&ROUTE_HOSTS[route % ROUTE_HOSTS.len()]);
        let first = rules.len();
        rules.extend((first..first + RULES_PER_ROUTE).map(|index| Rule::new(random, index, host)));
        let spec = json!({
            "parentRefs": [{"name": "main"}, {"name": "foreign"}],
            "hostnames": Vec::from_iter(Some(host).filter(|host| !host.is_empty())),
            "rules": rules[first..].iter().map(|rule| &rule.spec).collect::<Vec<_>>(),
        });
        runner.execute(&format!("apply HTTPRoute route-{route:02} {spec}")).await.expect("a route");
    }
    rules
}

#[test]
#[ignore = "needs Traefik: run ./dev test --all"]
fn traefik_routes_requests_the_same_way() {
    let lab = Lab::start();
    let (outcomes, failures) = lab.on_client(async |api| {
        let (mut runner, mut random) = (Runner::new(api), Random::new(SEED));
        runner.run("traefik-setup").await;
        let rules = create_routes(&mut runner, &mut random).await;
        // It starts last, so that its first configuration has all routes.
        let _traefik = Traefik::start(&lab);
        runner.run("traefik-ready").await;
        assert!(runner.failures.is_empty(), "{}", runner.failures.join("\n"));

        let skiff = runner.request("via=main").await.expect("an address").address;
        let traefik = runner.request("via=foreign").await.expect("an address").address;
        let (mut outcomes, mut failures) = (BTreeMap::<_, usize>::new(), Vec::new());
        for request in (0..REQUESTS).map(|_| Head::request(&mut random)) {
            let send = async |address: &String| {
                Request { line: request.line(), address: address.clone(), identity: None }
                    .send()
                    .await
            };
            match compare(&rules, &request, &send(&skiff).await, &send(&traefik).await) {
                Ok(difference) => *outcomes.entry(difference).or_default() += 1,
                Err(why) => failures.push(format!("{}\n    {why}", request.line())),
            }
        }
        (outcomes, failures)
    });
    println!("requests by what differs: {outcomes:?}");
    assert!(
        failures.is_empty(),
        "seed {SEED}, {} failed:\n{}",
        failures.len(),
        failures.join("\n")
    );
    assert!(outcomes["nothing"] > REQUESTS / 3, "too few results were compared: {outcomes:?}");
}
