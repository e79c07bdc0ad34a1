//! Prints decoded data for people: fields are in the schema's order, and Avro's logical types have their readable forms.

use std::collections::HashSet;

use serde_json::Value;

use crate::budget::{Budget, Outcome};

/// The part of a schema that describes one value.
pub trait Shape: Clone {
    /// The JSON to print instead of `value`.
    fn replacement(&self, _value: &Value, _budget: &Budget) -> Option<String> {
        None
    }

    /// The shape of an array's items, or of an object's members other than [`members`](Self::members).
    fn item(&self) -> Option<Self>;

    /// The members that an object can have, in order.
    fn members(&self) -> Vec<(String, Option<Self>)>;
}

pub fn print(shape: Option<impl Shape>, value: &Value, budget: &Budget, out: &mut String) -> Outcome {
    let Some(shape) = shape else {
        *out += &value.to_string();
        return Ok(());
    };
    match (shape.replacement(value, budget), value) {
        (Some(json), _) => *out += &json,
        (None, Value::Array(items)) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                out.extend((index > 0).then_some(','));
                print(shape.item(), item, budget, out)?;
            }
            out.push(']');
        }
        (None, Value::Object(object)) => {
            let known = shape.members();
            budget.spend(known.iter().map(|(name, _)| name.len()).sum())?;
            let mut members = Vec::from_iter(
                known
                    .iter()
                    .filter_map(|(name, shape)| Some((name, shape.clone(), object.get(name)?))),
            );
            if members.len() < object.len() {
                let names: HashSet<_> = known.iter().map(|(name, _)| name).collect();
                let others = object.iter().filter(|(name, _)| !names.contains(name));
                members.extend(others.map(|(name, value)| (name, shape.item(), value)));
            }
            out.push('{');
            for (index, (name, shape, value)) in members.into_iter().enumerate() {
                out.extend((index > 0).then_some(','));
                *out += &Value::from(name.as_str()).to_string();
                out.push(':');
                print(shape, value, budget, out)?;
            }
            out.push('}');
        }
        (None, _) => *out += &value.to_string(),
    }
    budget.spend(0)
}

/// Parses valid JSON with each number as a string, which keeps all of its digits.
pub fn parse_literals(json: &[u8]) -> serde_json::Result<Value> {
    let mut quoted = Vec::with_capacity(json.len());
    let mut bytes = json.iter().copied().peekable();
    let mut is_in_string = false;
    while let Some(byte) = bytes.next() {
        if !is_in_string && matches!(byte, b'-' | b'0'..=b'9') {
            quoted.extend([b'"', byte]);
            quoted.extend(std::iter::from_fn(|| {
                bytes.next_if(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte))
            }));
            quoted.push(b'"');
            continue;
        }
        quoted.push(byte);
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => quoted.extend(bytes.next()),
            _ => {}
        }
    }
    crate::parse_value(quoted)
}
