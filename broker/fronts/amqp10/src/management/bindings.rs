//! The management link's requests for bindings.

use std::collections::HashMap;

use front_queues::amqp::declarations::BindingChange;
use mainstem_exchanges::Binding;
use mainstem_message::amqp10::{encode_segment, from_table};
use mainstem_queues::operations::{OperationError, QueueRequester, topology};
use mainstem_queues::{Backend, permissions};
use wire_amqp::Table;
use wire_amqp10::{Encoded, Value};

use super::{Fields, Response, Work, check_length, decode, string_map};
use crate::connection::Context;
use crate::error::Refusal;

/// Field names of a binding in a request body, in order: source exchange, binding key, destination queue, destination exchange.
const BODY_FIELDS: [&str; 4] = [
    "source",
    "binding_key",
    "destination_queue",
    "destination_exchange",
];
const PATH_FIELDS: [&str; 4] = ["src", "key", "dstq", "dste"];

/// Parses the source, key and destination of a binding from a management request. The binding's arguments are left empty.
fn parse<'a>(names: [&str; 4], field: impl Fn(&str) -> Option<&'a str>) -> Result<BindingChange, Refusal> {
    let [Some(source), Some(key), queue, exchange] = names.map(field) else {
        return Err(Refusal::invalid(format!(
            "a binding needs {} and {}",
            names[0], names[1]
        )));
    };
    let destination = queue.xor(exchange);
    let destination = destination
        .ok_or_else(|| Refusal::invalid(format!("a binding needs either {} or {}", names[2], names[3])))?;
    [source, key, destination]
        .into_iter()
        .try_for_each(check_length)?;
    Ok(BindingChange {
        source: source.into(),
        destination: destination.into(),
        leads_to_exchange: exchange.is_some(),
        key: key.as_bytes().into(),
        arguments: Box::default(),
        is_bind: false,
    })
}

/// Hashes a binding's arguments, to distinguish bindings that are otherwise equal. Returns an empty string for a binding without
/// arguments, which clients rely on.
fn arguments_hash(binding: &Binding) -> String {
    if binding.arguments.is_empty() {
        return String::new();
    }
    format!("{:08x}", crc_fast::crc32_iscsi(&binding.arguments))
}

/// Returns the bindings that have the same source, destination and key as `wanted`.
async fn find(
    requester: &QueueRequester,
    store: &Backend,
    wanted: &BindingChange,
) -> Result<Vec<Binding>, OperationError> {
    requester.check_permission(|principal| permissions::unbind(principal, wanted.link()))?;
    let bindings = topology(store, requester.account())
        .await?
        .bindings_of(wanted.link());
    Ok(bindings.into_iter().map(|(_, binding)| binding).collect())
}

fn encode(binding: &Binding) -> Encoded {
    let destination_field = if binding.leads_to_exchange { 3 } else { 2 };
    let location = format!(
        "/bindings/src={};{}={};key={};args={}",
        encode_segment(binding.source.as_bytes()),
        PATH_FIELDS[destination_field],
        encode_segment(binding.destination.as_bytes()),
        encode_segment(&binding.key),
        arguments_hash(binding)
    );
    string_map([
        ("source", Value::String(&binding.source)),
        (
            BODY_FIELDS[destination_field],
            Value::String(&binding.destination),
        ),
        (
            "binding_key",
            Value::String(&String::from_utf8_lossy(&binding.key)),
        ),
        (
            "arguments",
            from_table(Table::new(&binding.arguments).unwrap_or_default()).value(),
        ),
        ("location", Value::String(&location)),
    ])
}

pub(super) fn list(cx: Context<'_>, query: &str) -> Result<Work, Response> {
    let query: HashMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
    let wanted = parse(PATH_FIELDS, |name| query.get(name).map(|value| &**value))?;
    let (requester, store) = (cx.requester()?, cx.store()?);
    Ok(Box::pin(async move {
        let bindings: Vec<_> = find(&requester, &store, &wanted)
            .await?
            .iter()
            .map(encode)
            .collect();
        Ok(Response::ok(Encoded::list(bindings.iter().map(Encoded::value))))
    }))
}

pub(super) fn add(cx: Context<'_>, body: Value<'_>) -> Result<Work, Response> {
    let fields = Fields::new(body, &[&BODY_FIELDS[..], &["arguments"]].concat())?;
    let change = BindingChange {
        arguments: fields.arguments(&mut Vec::new())?.as_bytes().into(),
        is_bind: true,
        ..parse(BODY_FIELDS, |name| fields.0.get(name).text())?
    };
    let (requester, store) = (cx.requester()?, cx.store()?);
    Ok(Box::pin(async move {
        change.apply(&requester, &store).await?;
        Ok(Response::no_content())
    }))
}

/// Removes the binding identified by `location`, if the binding exists. [`encode`] defines the format of `location`.
pub(super) fn remove(cx: Context<'_>, location: &str) -> Result<Work, Response> {
    let mut fields = HashMap::new();
    for (name, value) in location.split(';').filter_map(|field| field.split_once('=')) {
        fields.insert(name, decode(value)?);
    }
    let mut change = parse(PATH_FIELDS, |name| fields.get(name).map(|value| &**value))?;
    let hash = fields.remove("args").unwrap_or_default();
    let (requester, store) = (cx.requester()?, cx.store()?);
    Ok(Box::pin(async move {
        let bindings = find(&requester, &store, &change).await?;
        if let Some(binding) = bindings
            .into_iter()
            .find(|binding| arguments_hash(binding) == *hash)
        {
            change.arguments = binding.arguments;
            change.apply(&requester, &store).await?;
        }
        Ok(Response::no_content())
    }))
}
