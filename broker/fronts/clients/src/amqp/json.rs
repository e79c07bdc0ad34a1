//! AMQP tables and properties as JSON.

use serde_json::{Map, Value, json};
use wire_amqp::{Array, MAX_DEPTH, Properties, ShortBytes, Table, Value as Field};

use super::check_short_string;
use crate::{Kind, Message, Result, text};

/// Encodes the fields of a table.
pub fn table(fields: &Map<String, Value>) -> Result<Vec<u8>> {
    encode_table(fields, 0)
}

fn encode_table(fields: &Map<String, Value>, depth: usize) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    for (name, value) in fields {
        let mut entry = Vec::new();
        let mut nested = Vec::new();
        out.extend(
            Table::build(
                &mut entry,
                [(check_short_string(name)?, encode(value, &mut nested, depth)?)],
            )
            .as_bytes(),
        );
    }
    Ok(out)
}

fn encode<'a>(value: &'a Value, buffer: &'a mut Vec<u8>, depth: usize) -> Result<Field<'a>> {
    Ok(match value {
        _ if depth >= MAX_DEPTH => {
            return Err(Kind::Invalid.with_message("tables and arrays are nested too deeply"));
        }
        Value::Null => Field::Void,
        Value::Bool(value) => Field::Bool(*value),
        Value::String(text) => Field::Text(text.as_bytes()),
        Value::Number(number) => number
            .as_i64()
            .map_or(Field::F64(number.as_f64().unwrap_or_default()), Field::I64),
        Value::Array(items) => {
            let mut buffers = vec![Vec::new(); items.len()];
            let items = items
                .iter()
                .zip(&mut buffers)
                .map(|(item, buffer)| encode(item, buffer, depth + 1));
            Field::Array(Array::build(buffer, items.collect::<Result<Vec<_>>>()?))
        }
        Value::Object(fields) => {
            *buffer = encode_table(fields, depth + 1)?;
            Field::Table(Table::new(buffer)?)
        }
    })
}

fn decode(field: Field<'_>) -> Value {
    match field {
        Field::Text(bytes) | Field::Bytes(bytes) => text(bytes).into(),
        Field::Array(array) => array.iter().map(decode).collect(),
        Field::Table(table) => table
            .iter()
            .map(|(name, field)| (text(name.0), decode(field)))
            .collect(),
        Field::Bool(value) => value.into(),
        Field::F32(value) => value.into(),
        Field::F64(value) => value.into(),
        Field::Decimal { scale, value } => json!(f64::from(value) / 10_f64.powi(scale.into())),
        other => other.integer().into(),
    }
}

fn string_properties<'a>(props: &Properties<'a>) -> [(&'static str, Option<ShortBytes<'a>>); 8] {
    [
        ("content_type", props.content_type),
        ("content_encoding", props.content_encoding),
        ("correlation_id", props.correlation_id),
        ("expiration", props.expiration),
        ("message_id", props.message_id),
        ("type", props.kind),
        ("user_id", props.user_id),
        ("app_id", props.app_id),
    ]
}

/// The properties that are present, under AMQP's names.
pub(super) fn properties(props: &Properties<'_>) -> Value {
    let texts = string_properties(props)
        .into_iter()
        .chain([("reply_to", props.reply_to), ("cluster_id", props.cluster_id)]);
    let others = [
        ("delivery_mode", json!(props.delivery_mode)),
        ("priority", json!(props.priority)),
        ("timestamp", json!(props.timestamp)),
        ("headers", props.headers.map(Field::Table).map(decode).into()),
    ];
    texts
        .map(|(name, value)| (name, json!(value.map(|value| text(value.0)))))
        .chain(others)
        .filter(|(_, value)| !value.is_null())
        .collect()
}

/// Copies AMQP properties and headers into `message`. Non-text header values are converted to JSON text.
pub fn copy_properties(message: &mut Message, props: &Properties<'_>) {
    message.reply = props.reply_to.map(|to| text(to.0));
    for (name, value) in string_properties(props) {
        message.set_property(name, value.map(|value| text(value.0)));
    }
    let binary_id = props.correlation_id.filter(|id| str::from_utf8(id.0).is_err());
    message.set_property(
        "correlation_id_base64",
        binary_id.map(|id| base64::Engine::encode(&base64::prelude::BASE64_STANDARD, id.0)),
    );
    message.set_property("persistent", props.delivery_mode.map(|mode| mode == 2));
    message.set_property("priority", props.priority);
    message.set_property("timestamp", props.timestamp);
    for (name, field) in props.headers.unwrap_or_default().iter() {
        let value = match decode(field) {
            Value::String(text) => text,
            other => other.to_string(),
        };
        message.headers.push((text(name.0), value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_values_round_trip() {
        let value = json!({ "a": [1, -2.5, { "b": null }], "c": { "d": [[], "é", true] } });
        assert_eq!(encode(&value, &mut Vec::new(), 0).map(decode), Ok(value.clone()));
        assert!(encode(&value, &mut Vec::new(), MAX_DEPTH - 1).is_err());
    }
}
