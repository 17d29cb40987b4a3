//! Reads metrics through the API server. It serves `metrics.k8s.io` itself, and forwards the custom
//! and external metrics APIs to the servers that their APIServices name.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use skiff_client::{Api, ListOptions, Target};
use skiff_proto::model::{
    METRIC_LABEL_SELECTOR, MetricIdentifier, MetricSpec, MetricValue, NamedMetric,
};
use skiff_proto::resource::POD_METRICS;
use skiff_proto::selector::LabelSelector;
use skiff_proto::{FieldSelector, Model, ObjectKey, Resource, Selector};

use super::proposal::{Reading, Source};
use crate::caches::Caches;
use crate::graph::Feed;

const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "external.metrics.k8s.io";

/// An error is a message for the status and for Events.
type Outcome<T> = Result<T, String>;

pub struct Reader<'a> {
    pub api: &'a dyn Api,
    pub caches: &'a Caches,
    pub feed: &'a Feed,
    pub namespace: &'a str,
    /// Selects the target's pods.
    pub selector: &'a Selector,
}

impl Reader<'_> {
    pub async fn read(&self, metric: &MetricSpec) -> Outcome<Reading> {
        let mut reading = Reading::default();
        match Source::of(metric) {
            Some(Source::Resource(_)) => {
                let target = Target::all(&POD_METRICS, self.namespace);
                reading.usage = self.list("resource", &target, self.selector.clone(), None).await?;
            }
            Some(Source::Pods(NamedMetric { metric, .. })) => {
                let target = Target::one(&self.custom("pods")?, self.namespace, "*")
                    .subresource(&metric.name);
                reading.values =
                    self.list("custom", &target, self.selector.clone(), Some(metric)).await?;
            }
            Some(Source::Object(source)) => reading.values = self.object(source).await?,
            Some(Source::External(NamedMetric { metric, .. })) => {
                let resource = self.registered(EXTERNAL, &["v1beta1"], &metric.name).ok_or_else(|| {
                    format!("unable to fetch metrics from external metrics API: the server could not find the requested resource (get {}.{EXTERNAL})", metric.name)
                })?;
                let target = Target::all(&resource, self.namespace);
                reading.values = self.list("external", &target, labels(metric)?, None).await?;
            }
            None => {}
        }
        Ok(reading)
    }

    async fn object(&self, source: &NamedMetric) -> Outcome<Vec<MetricValue>> {
        let (metric, object) =
            (&source.metric, source.described_object.clone().unwrap_or_default());
        let group = object.api_version.split_once('/').map_or("", |(group, _)| group);
        // The name of a Namespace is ignored, so that an autoscaler cannot read another one's metrics.
        let target = if object.kind == "Namespace" && group.is_empty() {
            Target::one(&self.custom("metrics")?, self.namespace, &metric.name)
        } else {
            let kind = self.feed.of_group(group, &object.kind);
            let kind = kind.ok_or_else(|| {
                format!("no matches for kind {:?} in group {group:?}", object.kind)
            })?;
            let resource = self.custom(&kind.resource.group_resource())?;
            Target::one(&resource, self.namespace, &object.name).subresource(&metric.name)
        };
        let values = self.list("custom", &target, Selector::default(), Some(metric)).await?;
        match values.len() {
            1 => Ok(values),
            count => Err(format!(
                "the custom metrics API server returned {count} results when we asked for exactly one"
            )),
        }
    }

    /// `metric` adds its selector as the custom metrics API takes it.
    async fn list<T: Model>(
        &self,
        api: &str,
        target: &Target,
        selector: Selector,
        metric: Option<&MetricIdentifier>,
    ) -> Outcome<Vec<T>> {
        let mut options = ListOptions { labels: selector, ..ListOptions::default() };
        if let Some(labels) = metric.map(labels).transpose()?.filter(|labels| !labels.is_empty()) {
            let encoded = utf8_percent_encode(&labels.to_string(), NON_ALPHANUMERIC).to_string();
            options.fields = FieldSelector::equal(METRIC_LABEL_SELECTOR, &encoded);
        }
        let listed = self.api.list(target, &options).await;
        let listed = listed
            .map_err(|error| format!("unable to fetch metrics from {api} metrics API: {error}"))?;
        if listed.items.is_empty() {
            return Err(format!("no metrics returned from {api} metrics API"));
        }
        let items = listed.items.iter().map(|item| item.parse());
        items.collect::<Result<_, _>>().map_err(|error| format!("{api} metrics API: {error}"))
    }

    fn custom(&self, plural: &str) -> Outcome<Resource> {
        self.registered(CUSTOM, &["v1beta2", "v1beta1"], plural).ok_or_else(|| {
            format!("unable to fetch metrics from custom metrics API: no custom metrics API ({CUSTOM}) registered")
        })
    }

    /// The resource in the first of `versions` that has an APIService.
    fn registered(&self, group: &'static str, versions: &[&str], plural: &str) -> Option<Resource> {
        let is_served = |version: &&&str| {
            self.caches
                .api_services
                .get(&ObjectKey::new("", format!("{version}.{group}")))
                .is_some()
        };
        let version = versions.iter().find(is_served)?.to_string();
        Some(Resource {
            group: group.into(),
            version: version.into(),
            plural: plural.to_owned().into(),
        })
    }
}

fn labels(metric: &MetricIdentifier) -> Outcome<Selector> {
    let labels = metric.selector.as_ref().map(LabelSelector::compile).transpose();
    labels.map(Option::unwrap_or_default).map_err(|error| error.to_string())
}
