//! Converts AMQP argument tables to and from JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use wire_amqp::{Array, Table, Value as Field};

use crate::{Kind, Result};

/// Converts a table to JSON, mapping each AMQP type to the closest JSON type.
pub(super) fn read(table: &Table<'_>) -> BTreeMap<String, Value> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    table
        .iter()
        .map(|(name, field)| (text(name.0), value(&field)))
        .collect()
}

fn value(field: &Field<'_>) -> Value {
    match field {
        Field::Bool(value) => json!(value),
        Field::F32(value) => json!(value),
        Field::F64(value) => json!(value),
        Field::Decimal { scale, value } => json!(f64::from(*value) / 10_f64.powi((*scale).into())),
        Field::Timestamp(seconds) => json!(seconds),
        Field::Text(bytes) | Field::Bytes(bytes) => json!(String::from_utf8_lossy(bytes)),
        Field::Array(array) => Array::iter(array).map(|field| value(&field)).collect(),
        Field::Table(table) => json!(read(table)),
        Field::Void => Value::Null,
        field => json!(field.integer()),
    }
}

/// Encodes arguments as the fields of an AMQP table. Integers become 64-bit.
///
/// # Errors
/// A name is too long, or a value is an array or a table.
pub(super) fn write(arguments: &BTreeMap<String, Value>) -> Result<Vec<u8>> {
    let mut fields = Vec::new();
    for (name, value) in arguments {
        if name.len() > usize::from(u8::MAX) {
            return Err(Kind::Invalid.with("an argument name exceeds the limit of 255 bytes"));
        }
        let field = match value {
            Value::Null => Field::Void,
            Value::Bool(value) => Field::Bool(*value),
            Value::String(text) => Field::Text(text.as_bytes()),
            Value::Number(number) => match (number.as_i64(), number.as_f64()) {
                (Some(integer), _) => Field::I64(integer),
                (None, Some(number)) => Field::F64(number),
                (None, None) => {
                    return Err(Kind::Invalid.with(format!("argument {name:?}: {number} is too large")));
                }
            },
            Value::Array(_) | Value::Object(_) => {
                return Err(Kind::Invalid.with(format!(
                    "argument {name:?}: arrays and tables are not supported; allowed: a string, a number, true, false"
                )));
            }
        };
        fields.push((&**name, field));
    }
    let mut raw = Vec::new();
    Table::build(&mut raw, fields);
    Ok(raw)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn arguments_round_trip() {
        let arguments = json!({ "x-match": "all", "n": -7, "f": 1.5, "b": true, "v": null });
        let arguments: BTreeMap<String, Value> = serde_json::from_value(arguments).unwrap();
        let raw = write(&arguments).unwrap();
        assert_eq!(read(&Table::new(&raw).unwrap()), arguments);
        let nested = BTreeMap::from([("list".to_owned(), json!([1]))]);
        assert!(write(&nested).unwrap_err().message.contains("\"list\""));
    }
}
