//! What the user may do with an object, so that the page shows only the buttons that work.

use futures_util::future::join_all;
use serde_json::{Value, json};
use skiff_client::{Target, WriteOptions};
use skiff_proto::resource::{JOBS, PODS};
use skiff_proto::{Resource, Status};

use crate::cluster::{Cluster, parse};

const REVIEWS: Resource = Resource::new("authorization.k8s.io", "v1", "selfsubjectaccessreviews");

/// The names of the allowed actions.
pub async fn allowed(cluster: &Cluster, object: &Target) -> Result<Vec<&'static str>, Status> {
    let pods = match object.resource == PODS {
        true => object.clone(),
        false => Target::all(&PODS, &object.namespace),
    };
    let mut actions = vec![("logs", "get", pods.clone().subresource("log"))];
    if !cluster.settings.read_only {
        actions.extend([
            ("update", "update", object.clone()),
            ("patch", "patch", object.clone()),
            ("delete", "delete", object.clone()),
            ("scale", "patch", object.clone().subresource("scale")),
            ("exec", "create", pods.clone().subresource("exec")),
            ("forward", "create", pods.clone().subresource("portforward")),
            ("run", "create", Target::all(&JOBS, &object.namespace)),
            ("evict", "create", pods.subresource("eviction")),
        ]);
    }
    let reviews =
        join_all(actions.iter().map(|(_, verb, target)| may(cluster, verb, target))).await;
    let reviews = reviews.into_iter().collect::<Result<Vec<bool>, Status>>()?;
    Ok(actions
        .iter()
        .zip(reviews)
        .filter(|(_, allowed)| *allowed)
        .map(|(action, _)| action.0)
        .collect())
}

pub async fn may(cluster: &Cluster, verb: &str, target: &Target) -> Result<bool, Status> {
    let attributes = json!({
        "verb": verb,
        "group": target.resource.group,
        "resource": target.resource.plural,
        "subresource": target.subresource,
        "namespace": target.namespace,
        "name": target.name,
    });
    let review = json!({"apiVersion": REVIEWS.api_version(), "kind": "SelfSubjectAccessReview", "spec": {"resourceAttributes": attributes}});
    Ok(create(cluster, &REVIEWS, &review).await?["status"]["allowed"] == true)
}

pub async fn user_name(cluster: &Cluster) -> Result<Value, Status> {
    let resource = Resource::new("authentication.k8s.io", "v1", "selfsubjectreviews");
    let review = json!({"apiVersion": resource.api_version(), "kind": "SelfSubjectReview"});
    Ok(create(cluster, &resource, &review).await?["status"]["userInfo"]["username"].clone())
}

async fn create(cluster: &Cluster, resource: &Resource, review: &Value) -> Result<Value, Status> {
    let (target, options) = (Target::all(resource, ""), WriteOptions::default());
    Ok(parse(&cluster.api.create(&target, review.to_string().into(), &options).await?.object))
}
