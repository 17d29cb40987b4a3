//! Authentication by a request to another service, as ingress-nginx's `auth-url` does it. Pure.

use http::Method;
use http::header::{CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue};

use crate::model::path::escape;
use crate::model::route::Route;
use crate::model::route::filters::{HeaderEdit, HeaderEdits};
use crate::model::template::{Template, Variables};

#[derive(Debug)]
pub struct ExternalAuth {
    /// The service and its `Host` header. `None` for `$host`: the route for `path` on the request's
    /// own host is used.
    pub service: Option<(Route, HeaderValue)>,
    pub path: Template,
    pub method: Method,
    /// The value of `X-Auth-Request-Redirect`.
    pub request_redirect: Template,
    /// Where clients are redirected after a 401.
    pub sign_in: Option<Template>,
    /// The query parameter of `sign_in` for the original URL, unless it has that parameter already.
    pub return_parameter: Option<String>,
    /// Set in the request to the service. An empty value removes the header.
    pub request_headers: Vec<(HeaderName, HeaderSource)>,
    /// Copied from the service's response to the request for the backend.
    pub response_headers: Vec<HeaderName>,
    /// The service's cookies are also sent with the backend's error responses.
    pub always_sets_cookie: bool,
}

#[derive(Debug)]
pub enum HeaderSource {
    Fixed(HeaderValue),
    /// A header of the client's request.
    Header(HeaderName),
    Template(Template),
}

impl ExternalAuth {
    /// Why the Service in `auth-url` has no endpoints.
    pub fn why_unavailable(&self) -> Option<String> {
        let backing = self.service.as_ref()?.0.target.backing();
        backing.balancer.as_ref().err().filter(|_| !backing.has_somebody()).cloned()
    }

    /// The changes to the client's headers for the request to the service.
    pub fn request_edits(&self, variables: &Variables<'_>) -> HeaderEdits {
        let mut edits = HeaderEdits(vec![HeaderEdit::Remove(CONTENT_LENGTH)]);
        let (uri, method) = (variables.request_uri(), variables.head.method.as_str());
        for (name, value) in [
            ("x-original-url", &*variables.url()),
            ("x-original-uri", uri),
            ("x-original-method", method),
            ("x-forwarded-uri", uri),
            ("x-forwarded-method", method),
            ("x-scheme", variables.scheme()),
            ("x-sent-from", "nginx-ingress-controller"),
            ("x-auth-request-redirect", &self.request_redirect.expand(variables)),
        ] {
            edits.replace(
                HeaderName::from_static(name),
                HeaderValue::from_bytes(value.as_bytes()).ok(),
            );
        }
        for (name, source) in &self.request_headers {
            let value = match source {
                HeaderSource::Fixed(value) => Some(value.clone()),
                HeaderSource::Header(other) => variables.head.headers.get(other).cloned(),
                HeaderSource::Template(template) => {
                    HeaderValue::from_bytes(template.expand(variables).as_bytes()).ok()
                }
            };
            edits.replace(name.clone(), value.filter(|value| !value.is_empty()));
        }
        edits
    }

    /// The changes to the request for the backend. A client cannot supply these headers itself.
    pub fn backend_edits(&self, response: &HeaderMap) -> HeaderEdits {
        let edits = self.response_headers.iter().flat_map(|name| {
            let values = response.get_all(name).iter();
            let added = values.map(|value| HeaderEdit::Add(name.clone(), value.clone()));
            std::iter::once(HeaderEdit::Remove(name.clone())).chain(added)
        });
        HeaderEdits(edits.collect())
    }

    pub fn sign_in_url(&self, variables: &Variables<'_>) -> Option<String> {
        let url = self.sign_in.as_ref()?.expand(variables);
        let Some(parameter) = &self.return_parameter else { return Some(url) };
        let separator = if url.contains('?') { '&' } else { '?' };
        let (scheme, host) = (variables.scheme(), variables.head.host);
        let rest = escape(variables.request_uri());
        Some(format!("{url}{separator}{parameter}={scheme}://{host}{rest}"))
    }
}
