//! Groups that another API server serves, such as `custom.metrics.k8s.io`: an APIService names its Service. Who asks is
//! authorized here first, as for every object. The other server then reads the user's name in the headers, and believes
//! it because of the certificate that this one shows; which one that is, `kube-system/extension-apiserver-authentication`
//! tells it.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT, HOST, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::Deserialize;
use serde_json::Value;
use skiff_client::{List, ListOptions, Target};
use skiff_kinds::custom::definition::version_order;
use skiff_kit::pki::{Identity, Request as Names};
use skiff_kit::tls;
use skiff_proto::model::{ApiService, ApiServiceSpec, METRIC_LABEL_SELECTOR, ServiceReference};
use skiff_proto::resource::API_SERVICES;
use skiff_proto::{Object, Resource, Status};
use tokio_rustls::TlsConnector;
use tonic::body::Body;

use super::Egress;
use super::backend::{self, Io, unreachable};
use crate::authn::User;

/// The common name of the certificate. Nobody else gets one of that name.
pub const AGGREGATOR: &str = "system:skiff:aggregator";
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(3600);
/// Stands for itself in paths and in the names of headers.
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Of an answer that is read here, such as the values of a metric.
const MAX_ANSWER_BYTES: usize = 16 << 20;
/// As upstream for what a server tells of itself.
const PATIENCE: Duration = Duration::from_secs(5);
/// Where an APIService has no bundle, as upstream.
const AUTHORITIES_OF_HOST: &str = "/etc/ssl/certs/ca-certificates.crt";

impl Egress {
    /// Who serves a resource that this server does not.
    pub async fn extension(&self, of: &Resource) -> Result<Option<ApiService>, Status> {
        if self.storage.serves(of) || of.group.is_empty() || of.version.is_empty() {
            return Ok(None);
        }
        let name = format!("{}.{}", of.version, of.group);
        let Some(entry) = self.storage.lookup(&API_SERVICES, "", &name).await? else {
            return Ok(None);
        };
        let service: ApiService = entry.object.parse().map_err(Status::internal)?;
        Ok(Some(service).filter(|service| service.spec.service.is_some()))
    }

    /// All that others serve, what clients are to prefer first.
    pub async fn extensions(&self) -> Result<Vec<ApiService>, Status> {
        let all = self
            .storage
            .list(&self.storage.kind(&API_SERVICES)?, "", &ListOptions::default())
            .await?;
        let all = all.items.iter().filter_map(|object| object.parse::<ApiService>().ok());
        let mut all: Vec<ApiService> = all.filter(|one| one.spec.service.is_some()).collect();
        // A group has the place of its first APIService by group priority, then by name.
        all.sort_by_key(|one| Reverse(one.spec.group_priority_minimum));
        let groups: Vec<String> = all.iter().map(|one| one.spec.group.clone()).collect();
        all.sort_by(|a, b| version_order::compare(&b.spec.version, &a.spec.version));
        all.sort_by_cached_key(|ApiService { spec, .. }| {
            (groups.iter().position(|group| *group == spec.group), Reverse(spec.version_priority))
        });
        Ok(all)
    }

    /// An encrypted connection to who serves it.
    pub async fn reach(&self, extension: &ApiService) -> Result<Box<dyn Io>, Status> {
        let reached = tokio::time::timeout(PATIENCE, self.connect_to(extension)).await;
        reached.map_err(|_| unreachable(format!("no connection within {PATIENCE:?}")))?
    }

    async fn connect_to(&self, extension: &ApiService) -> Result<Box<dyn Io>, Status> {
        let service = extension.spec.service.clone().unwrap_or_default();
        let ServiceReference { namespace, name, .. } = &service;
        let connected = self.connect_to_service(namespace, name, service.port()).await;
        let io = connected.map_err(|why| unreachable(why.message))?;
        let config = self.config_for(extension).await.map_err(unreachable)?;
        let host = ServerName::try_from(host(&service)).map_err(Status::internal)?;
        let io = TlsConnector::from(Arc::new(config)).connect(host, io).await;
        Ok(Box::new(io.map_err(unreachable)?))
    }

    async fn config_for(&self, extension: &ApiService) -> Result<ClientConfig, String> {
        let text = |error: tls::TlsError| error.to_string();
        let identity = self.aggregator_identity()?;
        if extension.spec.insecure_skip_tls_verify {
            return match identity {
                Some(identity) => tls::unverified::client_as(&identity).map_err(text),
                None => tls::unverified::client().map_err(text),
            };
        }
        let authorities = authorities(&extension.spec.ca_bundle).await?;
        tls::bundle::client(&authorities, identity.as_ref()).map_err(text)
    }

    /// Made anew each time, so that it is always of the authority of now. `None`: this server has none.
    fn aggregator_identity(&self) -> Result<Option<Identity>, String> {
        let Some(join) = &self.config.join else { return Ok(None) };
        let ca = join.ca.borrow().clone();
        let names = Names { common_name: AGGREGATOR.into(), ..Names::default() };
        ca.issue(&names, CERTIFICATE_LIFETIME).map(Some).map_err(|why| why.to_string())
    }

    /// Reads a document of another server for one of the cluster's own parts.
    pub async fn read_extension(
        &self,
        extension: &ApiService,
        user: &User,
        path: &str,
    ) -> Result<Bytes, Status> {
        let asking = async {
            let room = backend::room(user)?;
            let io = self.reach(extension).await?;
            let mut request = Request::get(path).body(Body::empty()).map_err(Status::internal)?;
            let host = host(&extension.spec.service.clone().unwrap_or_default());
            let host = HeaderValue::try_from(host).map_err(Status::internal)?;
            let headers = request.headers_mut();
            headers.insert(HOST, host);
            headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
            identify(headers, user)?;
            read(self.send(io, request, room).await?).await
        };
        let late = |_| unreachable(format!("no response within {PATIENCE:?}"));
        tokio::time::timeout(PATIENCE, asking).await.map_err(late)?
    }
}

impl Egress {
    /// An object of another server; of a target without resource what it says of the group's version.
    pub async fn get_aggregated(
        &self,
        extension: &ApiService,
        user: &User,
        target: &Target,
    ) -> Result<Arc<Object>, Status> {
        let path = path(target, &ListOptions::default());
        let json = self.read_extension(extension, user, &path).await?;
        Object::from_json(json).map(Arc::new).map_err(Status::internal)
    }

    /// A list of another server. With a name it is one that belongs to that object, or with `*` to all of them.
    pub async fn list_aggregated(
        &self,
        extension: &ApiService,
        user: &User,
        target: &Target,
        options: &ListOptions,
    ) -> Result<List, Status> {
        #[derive(Deserialize)]
        struct Listed {
            #[serde(default)]
            metadata: ListMeta,
            #[serde(default)]
            items: Vec<Value>,
        }
        #[derive(Deserialize, Default)]
        #[serde(default, rename_all = "camelCase")]
        struct ListMeta {
            resource_version: String,
        }
        let path = path(target, options);
        let json = self.read_extension(extension, user, &path).await?;
        let listed: Listed = serde_json::from_slice(&json).map_err(Status::internal)?;
        let object = |item: &Value| Object::from_json(item.to_string().into()).map(Arc::new);
        let items: Result<Vec<_>, _> = listed.items.iter().map(object).collect();
        // Metrics have no versions. Any will do for them.
        let resource_version = Some(listed.metadata.resource_version).filter(|v| !v.is_empty());
        let resource_version = resource_version.unwrap_or_else(|| "0".to_owned());
        Ok(List { items: items.map_err(Status::internal)?, resource_version, ..List::default() })
    }
}

/// Whom the server's certificate is to be of, as PEM. A `caBundle` is that in base64.
async fn authorities(bundle: &str) -> Result<String, String> {
    if bundle.is_empty() {
        let read = tokio::fs::read_to_string(AUTHORITIES_OF_HOST).await;
        return read
            .map_err(|why| format!("there is no caBundle, and {AUTHORITIES_OF_HOST}: {why}"));
    }
    let pem = STANDARD.decode(bundle).map_err(|why| format!("caBundle: {why}"))?;
    String::from_utf8(pem).map_err(|why| format!("caBundle: {why}"))
}

/// The name that the server's certificate must have.
fn host(service: &ServiceReference) -> String {
    format!("{}.{}.svc", service.name, service.namespace)
}

/// Says who asks. What a client says of that itself does not count.
///
/// Fails if headers cannot carry the identity exactly. The other server would act for a different
/// user: it reads the group " system:masters" without the space.
pub fn identify(headers: &mut HeaderMap, user: &User) -> Result<(), Status> {
    let told = |name: &HeaderName| name.as_str().starts_with("x-remote-");
    let told: Vec<HeaderName> = headers.keys().filter(|name| told(name)).cloned().collect();
    told.iter().for_each(|name| drop(headers.remove(name)));
    let extra = user.extra.iter().flat_map(|(key, values)| {
        let name = format!("x-remote-extra-{}", utf8_percent_encode(key, PLAIN));
        values.iter().map(move |value| (name.clone(), value))
    });
    let groups = user.groups.iter().map(|group| ("x-remote-group".to_owned(), group));
    let who = [("x-remote-user", &user.name), ("x-remote-uid", &user.uid)];
    let who = who.into_iter().filter(|(_, value)| !value.is_empty());
    let fields = who.map(|(name, value)| (name.to_owned(), value)).chain(groups).chain(extra);
    let fields = fields.map(|(name, value)| {
        let exact = HeaderValue::from_bytes(value.as_bytes()).ok().filter(|_| value.trim_ascii() == value);
        HeaderName::try_from(&name).ok().zip(exact).ok_or_else(|| {
            let message = format!(
                "cannot forward the user's identity to the aggregated API server: {value:?} is not a valid value for the header {name}"
            );
            Status::new(skiff_proto::status::reason::FORBIDDEN, message)
        })
    });
    for (name, value) in fields.collect::<Result<Vec<_>, _>>()? {
        headers.append(name, value);
    }
    Ok(())
}

/// The whole answer, or the failure that it tells.
async fn read(response: Response<Incoming>) -> Result<Bytes, Status> {
    let code = response.status();
    let body = Limited::new(response.into_body(), MAX_ANSWER_BYTES).collect().await;
    let body = body.map_err(unreachable)?.to_bytes();
    if code.is_success() {
        return Ok(body);
    }
    let told: Option<Status> = serde_json::from_slice(&body).ok();
    let told = told.filter(|status| !status.message.is_empty());
    Err(told.unwrap_or_else(|| unreachable(format!("the server responded with {code}"))))
}

/// Where a server tells which resources a version has.
pub fn path_of_version(spec: &ApiServiceSpec) -> String {
    format!("/apis/{}/{}", spec.group, spec.version)
}

fn path(target: &Target, options: &ListOptions) -> String {
    let encoded = |text: &str| utf8_percent_encode(text, PLAIN).to_string();
    let Resource { group, version, plural } = &target.resource;
    let mut path = format!("/apis/{group}/{version}");
    if !target.namespace.is_empty() {
        path += &format!("/namespaces/{}", encoded(&target.namespace));
    }
    let below = [&**plural, &target.name, &target.subresource];
    for part in below.into_iter().filter(|part| !part.is_empty()) {
        path += "/";
        path += &if part == "*" { part.to_owned() } else { encoded(part) };
    }
    let mut parameters = Vec::new();
    if !options.labels.is_empty() {
        parameters.push(("labelSelector", options.labels.to_string()));
    }
    let mut fields = options.fields.clone();
    fields.terms.retain(|term| {
        let of_metric = term.path == METRIC_LABEL_SELECTOR;
        if of_metric {
            let selector = percent_decode_str(&term.value).decode_utf8_lossy().into_owned();
            parameters.push((METRIC_LABEL_SELECTOR, selector));
        }
        !of_metric
    });
    if !fields.is_empty() {
        parameters.push(("fieldSelector", fields.to_string()));
    }
    for (at, (key, value)) in parameters.into_iter().enumerate() {
        path += &format!("{}{key}={}", if at == 0 { "?" } else { "&" }, encoded(&value));
    }
    path
}

#[cfg(test)]
mod tests {
    use skiff_proto::{FieldSelector, Selector};

    use super::*;

    #[test]
    fn metrics_stand_below_the_objects_that_have_them() {
        let pods = Resource::new("custom.metrics.k8s.io", "v1beta2", "pods");
        let target = Target::one(&pods, "shop", "*").subresource("http_requests");
        let options = ListOptions {
            labels: Selector::parse("app=web").expect("a selector"),
            fields: FieldSelector::equal(METRIC_LABEL_SELECTOR, "verb%3DGET%2Ccode%3D200"),
            ..ListOptions::default()
        };
        assert_eq!(
            path(&target, &options),
            "/apis/custom.metrics.k8s.io/v1beta2/namespaces/shop/pods/*/http_requests\
             ?labelSelector=app%3Dweb&metricLabelSelector=verb%3DGET%2Ccode%3D200"
        );
        let group = Resource::new("custom.metrics.k8s.io", "v1beta2", "");
        let whole = path(&Target::all(&group, ""), &ListOptions::default());
        assert_eq!(whole, "/apis/custom.metrics.k8s.io/v1beta2");
    }

    #[test]
    fn nobody_says_who_they_are_themselves() {
        let mut headers = HeaderMap::new();
        headers.insert("x-remote-user", HeaderValue::from_static("root"));
        headers.insert("x-remote-extra-a", HeaderValue::from_static("b"));
        let mut user = User::new("jane", &["dev"]);
        user.extra.insert("example.com/pod".into(), vec!["p".into()]);
        identify(&mut headers, &user).expect("a valid identity");
        let all = |name: &str| {
            let all = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
            all.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(all("x-remote-user"), "jane");
        assert_eq!(all("x-remote-group"), "dev system:authenticated");
        assert_eq!(all("x-remote-extra-a"), "");
        assert_eq!(all("x-remote-extra-example.com%2fpod"), "p");
    }
}
