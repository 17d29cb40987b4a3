//! Requests for groups that another API server serves. They are forwarded, and so are its responses, except redirects.

pub mod discovery;

use std::time::Duration;

use skiff_client::Target;
use skiff_proto::Status;
use skiff_proto::model::ApiService;
use skiff_proto::status::reason;
use tonic::body::Body;

use super::proxy::{check_upgrade, exchange, passed_on, reject_redirect, upgrading};
use super::{Answer, Asked, method_not_allowed};
use crate::egress::aggregated::identify;
use crate::egress::backend;
use crate::metrics::Verb;

/// Until an answer begins, as upstream. What follows may take longer, as a watch does.
const PATIENCE: Duration = Duration::from_secs(60);

/// Objects; `target` is what the path says.
pub async fn answer(asked: Asked, verb: Verb, target: Target, by: ApiService) -> Answer {
    let verb = match verb {
        Verb::Watch if target.name.is_empty() => "watch",
        Verb::Get | Verb::Watch => "get",
        Verb::List => "list",
        Verb::Post => "create",
        Verb::Put => "update",
        Verb::Patch | Verb::Apply => "patch",
        Verb::Delete => "delete",
        Verb::DeleteCollection => "deletecollection",
        Verb::Connect | Verb::Other => return Err(method_not_allowed()),
    };
    asked.caller().authorize_aggregated(verb, &target).await?;
    // Discovery is exempt, because the controller that sets this condition reads it.
    if !by.status.conditions.iter().any(|c| c.type_ == "Available" && c.status == "True") {
        let name = &by.metadata.name;
        let message = format!("service unavailable: the APIService {name} is not Available");
        return Err(Status::unavailable(message));
    }
    pass_on(asked, by).await
}

/// Whoever calls this has looked whether the user may.
pub async fn pass_on(asked: Asked, by: ApiService) -> Answer {
    let Asked { core, user, mut request } = asked;
    let room = backend::room(&user)?;
    let io = core.egress().reach(&by).await?;
    let client = upgrading(&mut request);
    let is_upgrade = client.is_some();
    let path = request.uri().path().to_owned();
    let mut request = passed_on(request, "", &path)?;
    identify(request.headers_mut(), &user)?;
    let answer = exchange(&core, io, request.map(Body::new), client, room);
    let response = tokio::time::timeout(PATIENCE, answer).await.map_err(|_| {
        Status::new(reason::TIMEOUT, "the aggregated API server did not respond within 60 s")
    })??;
    check_upgrade(is_upgrade, response.status(), reason::SERVICE_UNAVAILABLE)?;
    Ok(reject_redirect(response.map(Body::new)))
}
