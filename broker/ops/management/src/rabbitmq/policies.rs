//! Policies.

use bytes::Bytes;
use mainstem_queues::Policy;
use serde_json::{Value, json};

use super::request::{Fields, Request, Vhost};
use super::{Reply, merged, no_content, put_response};
use crate::{DataLossGuard, Error, Kind, Result};

pub(super) fn list_in_vhost(request: &Request, vhost: &Vhost) -> Result<Vec<Value>> {
    let policies = request.service.policies(&vhost.actor)?;
    Ok(policies
        .iter()
        .map(|policy| merged(json!(policy), json!({ "vhost": vhost.name })))
        .collect())
}

pub(super) fn parse(name: &str, fields: &Fields) -> Result<Policy> {
    let policy = json!({
        "name": name,
        "pattern": fields.required("pattern")?,
        "apply-to": fields.text("apply-to")?.unwrap_or("all"),
        "definition": fields.table("definition")?.ok_or_else(|| Kind::Invalid.with("definition is required"))?,
        "priority": fields.integer::<i64>("priority")?.unwrap_or(0),
    });
    serde_json::from_value(policy).map_err(|error| Kind::Invalid.with(error))
}

fn find(request: &Request) -> Result<Value> {
    let name = request.path("policy");
    let all = list_in_vhost(request, &request.vhost()?)?;
    all.into_iter()
        .find(|policy| policy["name"] == name)
        .ok_or_else(|| Error::not_found("policy", name))
}

pub(super) async fn list(request: Request) -> Reply {
    let all = request
        .vhosts()?
        .iter()
        .map(|vhost| list_in_vhost(&request, vhost))
        .collect::<Result<Vec<_>>>()?;
    Ok(request.listing()?.respond(all.into_iter().flatten())?)
}

pub(super) async fn show(request: Request) -> Reply {
    Ok(request.respond_with(find(&request)?))
}

pub(super) async fn set(request: Request, body: Bytes) -> Reply {
    let before = find(&request);
    let policy = parse(request.path("policy"), &Fields::parse(&body)?)?;
    request
        .service
        .set_policy(&request.vhost()?.actor, policy, DataLossGuard::OFF)
        .await?;
    Ok(put_response(&before))
}

pub(super) async fn delete(request: Request) -> Reply {
    request
        .service
        .delete_policy(
            &request.vhost()?.actor,
            request.path("policy"),
            DataLossGuard::OFF,
        )
        .await?;
    Ok(no_content())
}
