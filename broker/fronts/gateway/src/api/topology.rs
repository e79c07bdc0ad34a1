//! `/v1/amqp`: declaring and deleting exchanges, queues and bindings.

use axum::Json;
use axum::extract::Path;
use front_clients::amqp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::{IntoParams, ToSchema};

use super::amqp::{VhostParams, connect};
use super::no_content;
use crate::call::Call;
use crate::error::{Error, Result};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Exchange {
    /// `direct` by default.
    #[serde(rename = "type")]
    #[schema(example = "topic")]
    kind: Option<String>,
    /// True by default.
    durable: Option<bool>,
    #[serde(default)]
    auto_delete: bool,
    #[serde(default)]
    internal: bool,
    #[serde(default)]
    #[schema(value_type = Object)]
    arguments: Map<String, Value>,
}

/// Declare an exchange
#[utoipa::path(
    put, path = "/v1/amqp/exchanges/{exchange}", tag = "amqp",
    params(("exchange" = String, Path, example = "amq.topic"), VhostParams),
    request_body = Exchange,
    responses((status = 204, description = "It exists"))
)]
pub(super) async fn declare_exchange(Path(exchange): Path<String>, call: Call) -> Result {
    let Exchange {
        kind,
        durable,
        auto_delete,
        internal,
        arguments,
    } = call.json()?;
    let declared = amqp::Exchange {
        kind: kind.unwrap_or_else(|| "direct".to_owned()),
        durable: durable.unwrap_or(true),
        auto_delete,
        internal,
        arguments,
    };
    connect(&call)
        .await?
        .declare_exchange(&exchange, &declared)
        .await?;
    no_content()
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Queue {
    /// True by default.
    durable: Option<bool>,
    /// Delete it with its last consumer. Each read is a consumer.
    #[serde(default)]
    auto_delete: bool,
    #[serde(default)]
    #[schema(value_type = Object)]
    arguments: Map<String, Value>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Counts {
    /// Ready for delivery.
    messages: u32,
    consumers: u32,
}

/// Declare a queue
#[utoipa::path(
    put, path = "/v1/amqp/queues/{queue}", tag = "amqp",
    params(("queue" = String, Path, example = "jobs"), VhostParams),
    request_body = Queue,
    responses((status = 200, description = "It exists", body = Counts))
)]
pub(super) async fn declare_queue(Path(queue): Path<String>, call: Call) -> Result<Json<Counts>> {
    let Queue {
        durable,
        auto_delete,
        arguments,
    } = call.json()?;
    let declared = amqp::Queue {
        durable: durable.unwrap_or(true),
        auto_delete,
        arguments,
    };
    let amqp::Counts { messages, consumers } = connect(&call).await?.declare_queue(&queue, &declared).await?;
    Ok(Json(Counts { messages, consumers }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DeleteExchangeParams {
    /// Only if it has no bindings.
    #[serde(default)]
    if_unused: bool,
}

/// Delete an exchange
#[utoipa::path(
    delete, path = "/v1/amqp/exchanges/{exchange}", tag = "amqp",
    params(("exchange" = String, Path, example = "amq.topic"), DeleteExchangeParams, VhostParams),
    responses((status = 204, description = "It does not exist"))
)]
pub(super) async fn delete_exchange(Path(exchange): Path<String>, call: Call) -> Result {
    let DeleteExchangeParams { if_unused } = call.query()?;
    connect(&call)
        .await?
        .delete_exchange(&exchange, if_unused)
        .await?;
    no_content()
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DeleteQueueParams {
    /// Only if it has no consumers.
    #[serde(default)]
    if_unused: bool,
    /// Only if it has no messages.
    #[serde(default)]
    if_empty: bool,
}

/// Delete a queue with its messages
#[utoipa::path(
    delete, path = "/v1/amqp/queues/{queue}", tag = "amqp",
    params(("queue" = String, Path, example = "jobs"), DeleteQueueParams, VhostParams),
    responses((status = 204, description = "It does not exist"))
)]
pub(super) async fn delete_queue(Path(queue): Path<String>, call: Call) -> Result {
    let DeleteQueueParams { if_unused, if_empty } = call.query()?;
    connect(&call)
        .await?
        .delete_queue(&queue, if_unused, if_empty)
        .await?;
    no_content()
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct BindingParams {
    /// The binding key.
    key: Option<String>,
    /// The target is an exchange instead of a queue.
    #[serde(default)]
    to_exchange: bool,
    /// A JSON object.
    #[param(example = "{\"x-match\":\"all\"}")]
    arguments: Option<String>,
}

/// Bind a queue or an exchange
#[utoipa::path(
    put, path = "/v1/amqp/bindings/{exchange}/{target}", tag = "amqp",
    params(
        ("exchange" = String, Path, example = "amq.topic"),
        ("target" = String, Path, example = "jobs"),
        BindingParams, VhostParams,
    ),
    responses((status = 204, description = "It exists"))
)]
pub(super) async fn bind(Path((exchange, target)): Path<(String, String)>, call: Call) -> Result {
    set_binding(&call, &exchange, &target, true).await
}

/// Delete a binding
#[utoipa::path(
    delete, path = "/v1/amqp/bindings/{exchange}/{target}", tag = "amqp",
    params(
        ("exchange" = String, Path, example = "amq.topic"),
        ("target" = String, Path, example = "jobs"),
        BindingParams, VhostParams,
    ),
    responses((status = 204, description = "It does not exist"))
)]
pub(super) async fn unbind(Path((exchange, target)): Path<(String, String)>, call: Call) -> Result {
    set_binding(&call, &exchange, &target, false).await
}

async fn set_binding(call: &Call, source: &str, destination: &str, exists: bool) -> Result {
    if !call.body.is_empty() {
        return Err(Error::invalid(
            "a binding has no body: pass key and arguments in the query",
        ));
    }
    let BindingParams {
        key,
        to_exchange,
        arguments,
    } = call.query()?;
    let arguments = arguments.as_deref().unwrap_or("{}");
    let arguments = mainstem_text::json::from_slice(arguments.as_bytes())
        .map_err(|error| Error::invalid(format!("invalid arguments: {error}")))?;
    let binding = amqp::Binding {
        source,
        destination,
        to_exchange,
        key: key.as_deref().unwrap_or_default(),
        arguments: &arguments,
    };
    connect(call).await?.set_binding(&binding, exists).await?;
    no_content()
}
