//! Which requests are passed on. A page of some site that the user looks at could ask here as well:
//! what it cannot choose is the name of the host in its request.

use clap::Args;
use http::{Request, header};
use regex::Regex;

// Regular expressions, with commas between them.
#[derive(Debug, Args)]
pub struct Flags {
    /// Comma-separated regular expressions for the hosts to accept [default: localhost, 127.0.0.1
    /// and ::1]
    #[arg(
        long,
        default_value = r"^localhost$,^127\.0\.0\.1$,^\[::1\]$",
        hide_default_value = true,
        value_name = "PATTERNS"
    )]
    accept_hosts: String,
    /// Comma-separated regular expressions for the paths to accept
    #[arg(long, default_value = "^.*", value_name = "PATTERNS")]
    accept_paths: String,
    /// Comma-separated regular expressions for the paths to reject, even if --accept-paths matches
    #[arg(
        long,
        default_value = "^/api/.*/pods/.*/exec,^/api/.*/pods/.*/attach",
        value_name = "PATTERNS"
    )]
    reject_paths: String,
    /// Comma-separated regular expressions for the HTTP methods to reject, such as POST,PUT,PATCH
    #[arg(long, default_value = "^$", value_name = "PATTERNS")]
    reject_methods: String,
    /// Forward every request. Anyone who can reach the proxy can then use your credentials
    #[arg(long)]
    disable_filter: bool,
}

pub struct Filter {
    hosts: Vec<Regex>,
    paths: Vec<Regex>,
    not_paths: Vec<Regex>,
    not_methods: Vec<Regex>,
}

impl Flags {
    /// `None`: everything passes.
    pub fn filter(&self) -> anyhow::Result<Option<Filter>> {
        if self.disable_filter {
            crate::out::errln!(
                "Request filter disabled, your proxy is vulnerable to XSRF attacks, please be cautious"
            );
            return Ok(None);
        }
        let all = |text: &str| {
            let regex = |one| {
                Regex::new(one).map_err(|why| anyhow::anyhow!("invalid regular expression: {why}"))
            };
            text.split(',').map(regex).collect::<anyhow::Result<Vec<_>>>()
        };
        Ok(Some(Filter {
            hosts: all(&self.accept_hosts)?,
            paths: all(&self.accept_paths)?,
            not_paths: all(&self.reject_paths)?,
            not_methods: all(&self.reject_methods)?,
        }))
    }
}

impl Filter {
    pub fn accepts<B>(&self, request: &Request<B>) -> bool {
        let any = |list: &[Regex], text: &str| list.iter().any(|regex| regex.is_match(text));
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let path = request.uri().path();
        any(&self.paths, path)
            && any(&self.hosts, without_port(host.unwrap_or_default()))
            && !any(&self.not_paths, path)
            && !any(&self.not_methods, request.method().as_str())
    }
}

/// `[::1]` of `[::1]:8001`
fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        flags: Flags,
    }

    #[test]
    fn what_passes_by_default() {
        let filter = Line::parse_from(["proxy"]).flags.filter().expect("reads").expect("a filter");
        for (method, host, path, passes) in [
            ("GET", "localhost:8001", "/api/v1/pods", true),
            ("DELETE", "[::1]:8001", "/api/v1/nodes/a", true),
            ("GET", "127.0.0.1", "/", true),
            ("GET", "evil.example", "/api/v1/secrets", false),
            ("GET", "", "/", false),
            ("POST", "localhost", "/api/v1/namespaces/a/pods/b/exec", false),
            ("GET", "localhost", "/api/v1/namespaces/a/pods/b/attach", false),
        ] {
            let request = Request::builder().method(method).uri(path).header("Host", host);
            let request = request.body(()).expect("a request");
            assert_eq!(filter.accepts(&request), passes, "{method} {host} {path}");
        }
    }

    #[test]
    fn methods_can_be_refused_and_all_can_pass() {
        let line = ["proxy", "--reject-methods=POST,PUT", "--accept-hosts=.*"];
        let filter = Line::parse_from(line).flags.filter().expect("reads").expect("a filter");
        let request =
            |method| Request::builder().method(method).uri("/").body(()).expect("a request");
        assert!(filter.accepts(&request("GET")) && !filter.accepts(&request("PUT")));
        let all = Line::parse_from(["proxy", "--disable-filter"]).flags;
        assert!(all.filter().expect("reads").is_none());
    }
}
