//! Avro's JSON encoding to its binary encoding.

use serde_json::{Map, Value};

use super::{Field, Schema, Type, TypeId, split_name};
use crate::budget::{Budget, Outcome, STEP_COST, WithPath, ensure, mismatch};
use crate::wire::put_zigzag;

struct Encoder<'a> {
    types: &'a [Type],
    budget: &'a Budget,
    out: &'a mut Vec<u8>,
}

pub fn encode(schema: &Schema, value: &Value, budget: &Budget, out: &mut Vec<u8>) -> Outcome {
    match (&schema.types[schema.root], value) {
        // Confluent's serializers omit the length of top-level bytes.
        (Type::Bytes, Value::String(text)) => latin1_bytes(text).map(|bytes| out.extend(bytes)),
        _ => Encoder {
            types: &schema.types,
            budget,
            out,
        }
        .value(schema.root, value),
    }
}

impl Encoder<'_> {
    fn value(&mut self, id: TypeId, value: &Value) -> Outcome {
        let budget = self.budget;
        let types = self.types;
        budget.spend(value.as_str().map_or(0, str::len))?;
        budget.descend(|| self.encode_typed(&types[id], value))
    }

    fn encode_typed(&mut self, expected: &Type, value: &Value) -> Outcome {
        let wrong = || mismatch(format_args!("expected {}", expected.name()));
        match (expected, value) {
            (Type::Null, Value::Null) => {}
            (Type::Boolean, Value::Bool(flag)) => self.out.push(u8::from(*flag)),
            (Type::Int, _) => put_zigzag(
                self.out,
                value
                    .as_i64()
                    .filter(|number| i32::try_from(*number).is_ok())
                    .ok_or_else(wrong)?,
            ),
            (Type::Long, _) => put_zigzag(self.out, value.as_i64().ok_or_else(wrong)?),
            (Type::Float, _) => self
                .out
                .extend((float_from_json(value).ok_or_else(wrong)? as f32).to_le_bytes()),
            (Type::Double, _) => self
                .out
                .extend(float_from_json(value).ok_or_else(wrong)?.to_le_bytes()),
            (Type::String, Value::String(text)) => self.put_bytes(text.as_bytes()),
            (Type::Bytes, Value::String(text)) => self.put_bytes(&latin1_bytes(text)?),
            (Type::Fixed(_, size), Value::String(text)) => {
                let bytes = latin1_bytes(text)?;
                ensure(bytes.len() == *size, format_args!("expected {size} bytes"))?;
                self.out.extend(bytes);
            }
            (Type::Enum { symbols, .. }, Value::String(text)) => {
                self.budget.spend(symbols.len())?;
                let index = symbols.iter().position(|symbol| symbol == text);
                self.put_size(
                    index.ok_or_else(|| mismatch(format_args!("unknown enum symbol {text:.100}")))?,
                );
            }
            (Type::Array(inner), Value::Array(items)) => {
                self.put_size(items.len());
                for (index, item) in items.iter().enumerate() {
                    self.value(*inner, item).at(index)?;
                }
                self.out.extend((!items.is_empty()).then_some(0));
            }
            (Type::Map(inner), Value::Object(entries)) => {
                self.put_size(entries.len());
                for (key, item) in entries {
                    self.budget.spend(key.len())?;
                    self.put_bytes(key.as_bytes());
                    self.value(*inner, item).at(key)?;
                }
                self.out.extend((!entries.is_empty()).then_some(0));
            }
            (Type::Record(_, fields), Value::Object(object)) => self.record(fields, object)?,
            (Type::Union(branches), _) => self.union(branches, value)?,
            _ => return Err(wrong()),
        }
        Ok(())
    }

    fn record(&mut self, fields: &[Field], object: &Map<String, Value>) -> Outcome {
        let mut used = 0;
        for field in fields {
            let value = object
                .get(&field.name)
                .inspect(|_| used += 1)
                .or(field.default.as_ref());
            let value = value.ok_or_else(|| mismatch("missing field"));
            value
                .and_then(|value| self.value(field.type_id, value))
                .at(&field.name)?;
        }
        if used < object.len() {
            for key in object.keys() {
                self.budget.spend(STEP_COST + fields.len())?;
                ensure(fields.iter().any(|field| field.name == *key), "unknown field").at(key)?;
            }
        }
        Ok(())
    }

    /// Encodes a union value. Tries `{"type": value}` by full name, then by simple name, and then the bare value.
    fn union(&mut self, branches: &[TypeId], value: &Value) -> Outcome {
        let types = self.types;
        let budget = self.budget;
        let start = self.out.len();
        budget.spend(STEP_COST * branches.len())?;
        let wrapped = value
            .as_object()
            .filter(|object| object.len() == 1)
            .and_then(|object| {
                let (label, inner) = object.iter().next()?;
                let names = || branches.iter().map(|id| types[*id].name());
                let index = names().position(|name| name == label);
                Some((
                    index.or_else(|| names().position(|name| split_name(name, "").1 == label))?,
                    inner,
                ))
            });
        let candidates = wrapped
            .into_iter()
            .chain((0..branches.len()).map(|index| (index, value)));
        let attempts = candidates.map(|(index, value)| {
            self.out.truncate(start);
            self.put_size(index);
            self.value(branches[index], value)
        });
        budget.first_success(attempts, "value matches no branch of the union")
    }

    fn put_size(&mut self, size: usize) {
        put_zigzag(self.out, size as i64);
    }

    fn put_bytes(&mut self, bytes: &[u8]) {
        self.put_size(bytes.len());
        self.out.extend_from_slice(bytes);
    }
}

fn float_from_json(value: &Value) -> Option<f64> {
    match value.as_str() {
        Some(special @ ("NaN" | "Infinity" | "-Infinity")) => special.parse().ok(),
        _ => value.as_f64(),
    }
}

fn latin1_bytes(text: &str) -> Outcome<Vec<u8>> {
    let bytes: Result<_, _> = text.chars().map(u8::try_from).collect();
    bytes.map_err(|_| mismatch("expected bytes: one character from U+0000 to U+00FF for each"))
}
