//! Rewrites a backend's links so that they lead through the proxy. Pure.

/// The proxy URL of one backend.
#[derive(Debug, Clone)]
pub struct Links {
    /// The API server's host and port as the client named them. The backend gets them as `Host`.
    pub host: String,
    /// The path up to and including `/proxy`.
    pub prefix: String,
}

impl Links {
    /// Appends `link`, with the prefix if it is an absolute path on the backend. The start of a link
    /// is enough to decide.
    pub fn rewrite(&self, link: &[u8], out: &mut Vec<u8>) {
        let (origin, path) = link.split_at(self.origin_length(link));
        let is_absolute = path.starts_with(b"/") && !(origin.is_empty() && path.starts_with(b"//"));
        out.extend_from_slice(origin);
        if is_absolute && !path.starts_with(self.prefix.as_bytes()) {
            out.extend_from_slice(self.prefix.as_bytes());
        }
        out.extend_from_slice(path);
    }

    /// The length of the scheme and host if the link names the API server, otherwise 0.
    fn origin_length(&self, link: &[u8]) -> usize {
        let schemes = ["//", "http://", "https://"].into_iter();
        let mut rests = schemes.filter_map(|scheme| link.strip_prefix(scheme.as_bytes()));
        let path = rests.find_map(|rest| rest.strip_prefix(self.host.as_bytes()));
        path.filter(|_| !self.host.is_empty()).map_or(0, |path| link.len() - path.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_absolute_paths_on_the_backend_change() {
        let links = Links { host: "api:6443".into(), prefix: "/web/proxy".into() };
        let rewritten = |link: &str| {
            let mut out = Vec::new();
            links.rewrite(link.as_bytes(), &mut out);
            String::from_utf8(out).expect("text")
        };
        assert_eq!(rewritten("/"), "/web/proxy/");
        assert_eq!(rewritten("/a/?b=/c#d"), "/web/proxy/a/?b=/c#d");
        assert_eq!(rewritten("https://api:6443/a"), "https://api:6443/web/proxy/a");
        assert_eq!(rewritten("//api:6443/a"), "//api:6443/web/proxy/a");
        for link in [
            "",
            "a/b",
            "#a",
            "/web/proxy/a",
            "//other/a",
            "https://other/a",
            "https://api:64431/a",
            "mailto:a@example.com",
        ] {
            assert_eq!(rewritten(link), link);
        }
    }
}
