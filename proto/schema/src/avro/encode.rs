//! Avro's JSON encoding to its binary encoding.

use serde_json::{Map, Value};

use super::{Field, Schema, Type, TypeId, split_name};
use crate::budget::{Budget, Outcome, STEP_COST, WithPath, ensure, mismatch};
use crate::wire::put_zigzag;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strictness {
    Strict,
    /// Like Java's JSON decoder, drops the members that a record lacks, and takes `4.0` for an integer.
    Lenient,
}

struct Encoder<'a> {
    schema: &'a Schema,
    strictness: Strictness,
    budget: &'a Budget,
    out: &'a mut Vec<u8>,
}

/// `literal` is `value` with its numbers as written. Where it is null, logical types take only their underlying types.
pub fn encode(
    schema: &Schema,
    value: &Value,
    literal: &Value,
    strictness: Strictness,
    budget: &Budget,
    out: &mut Vec<u8>,
) -> Outcome {
    let underlying = to_underlying(schema, schema.root, value, literal, budget)?;
    match (&schema.types[schema.root], underlying.as_ref().unwrap_or(value)) {
        // Confluent's serializers omit the length of top-level bytes.
        (Type::Bytes, Value::String(text)) => latin1_bytes(text).map(|bytes| out.extend(bytes)),
        _ => Encoder {
            schema,
            strictness,
            budget,
            out,
        }
        .value(schema.root, value, literal),
    }
}

/// Whether `value` is valid for a type without any readable form.
pub(super) fn accepts(schema: &Schema, id: TypeId, value: &Value, budget: &Budget) -> bool {
    let out = &mut Vec::new();
    let strictness = Strictness::Strict;
    Encoder {
        schema,
        strictness,
        budget,
        out,
    }
    .value(id, value, &Value::Null)
    .is_ok()
}

/// Converts the readable form of a logical type. Returns `None` for any other value.
fn to_underlying(
    schema: &Schema,
    id: TypeId,
    value: &Value,
    literal: &Value,
    budget: &Budget,
) -> Outcome<Option<Value>> {
    let logical = (!literal.is_null()).then(|| schema.logical.get(&id)).flatten();
    logical.map_or(Ok(None), |logical| logical.read(value, literal, budget))
}

impl Encoder<'_> {
    fn value(&mut self, id: TypeId, value: &Value, literal: &Value) -> Outcome {
        let budget = self.budget;
        let schema = self.schema;
        budget.spend(value.as_str().map_or(0, str::len))?;
        budget.descend(|| {
            let underlying = to_underlying(schema, id, value, literal, budget)?;
            self.encode_typed(&schema.types[id], underlying.as_ref().unwrap_or(value), literal)
        })
    }

    fn encode_typed(&mut self, expected: &Type, value: &Value, literal: &Value) -> Outcome {
        let wrong = || mismatch(format_args!("expected {}", expected.name()));
        match (expected, value) {
            (Type::Null, Value::Null) => {}
            (Type::Boolean, Value::Bool(flag)) => self.out.push(u8::from(*flag)),
            (Type::Int, _) => put_zigzag(
                self.out,
                self.strictness
                    .integer(value)
                    .filter(|number| i32::try_from(*number).is_ok())
                    .ok_or_else(wrong)?,
            ),
            (Type::Long, _) => put_zigzag(self.out, self.strictness.integer(value).ok_or_else(wrong)?),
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
                    self.value(*inner, item, &literal[index]).at(index)?;
                }
                self.out.extend((!items.is_empty()).then_some(0));
            }
            (Type::Map(inner), Value::Object(entries)) => {
                self.put_size(entries.len());
                for (key, item) in entries {
                    self.budget.spend(key.len())?;
                    self.put_bytes(key.as_bytes());
                    self.value(*inner, item, &literal[key]).at(key)?;
                }
                self.out.extend((!entries.is_empty()).then_some(0));
            }
            (Type::Record(_, fields), Value::Object(object)) => self.record(fields, object, literal)?,
            (Type::Union(branches), _) if self.strictness == Strictness::Lenient => {
                self.lenient_union(branches, value, literal)?
            }
            (Type::Union(branches), _) => self.union(branches, value, literal)?,
            _ => return Err(wrong()),
        }
        Ok(())
    }

    fn record(&mut self, fields: &[Field], object: &Map<String, Value>, literal: &Value) -> Outcome {
        let mut used = 0;
        for field in fields {
            let value = object
                .get(&field.name)
                .inspect(|_| used += 1)
                .or(field.default.as_ref());
            let value = value.ok_or_else(|| mismatch("missing field"));
            value
                .and_then(|value| self.value(field.type_id, value, &literal[&field.name]))
                .at(&field.name)?;
        }
        if used < object.len() && self.strictness == Strictness::Strict {
            for key in object.keys() {
                self.budget.spend(STEP_COST + fields.len())?;
                ensure(fields.iter().any(|field| field.name == *key), "unknown field").at(key)?;
            }
        }
        Ok(())
    }

    /// Prefers a branch that takes the value as it is. An object must name its branch to lose members: otherwise a record whose
    /// fields all have defaults would take any object.
    fn lenient_union(&mut self, branches: &[TypeId], value: &Value, literal: &Value) -> Outcome {
        let start = self.out.len();
        self.strictness = Strictness::Strict;
        let strict = self.union(branches, value, literal);
        self.strictness = Strictness::Lenient;
        if strict.is_ok() {
            return strict;
        }
        self.out.truncate(start);
        match self.unwrap_branch(branches, value) {
            Some((index, label)) => {
                self.put_size(index);
                self.value(branches[index], &value[label], &literal[label])
            }
            None if value.is_object() => strict,
            None => self.union(branches, value, literal),
        }
    }

    /// If the value is `{"type": value}`, returns the index of the branch and its label.
    fn unwrap_branch<'v>(&self, branches: &[TypeId], value: &'v Value) -> Option<(usize, &'v str)> {
        let label = value
            .as_object()
            .filter(|object| object.len() == 1)?
            .keys()
            .next()?;
        let names = || branches.iter().map(|id| self.schema.types[*id].name());
        let index = names().position(|name| name == label);
        let index = index.or_else(|| names().position(|name| split_name(name, "").1 == label))?;
        Some((index, label))
    }

    /// Encodes a union value. Tries `{"type": value}` by full name, then by simple name, and then the bare value.
    /// Readable forms are tried last, so that they change the meaning of no other value: 1.5 is a `double` rather than a decimal.
    fn union(&mut self, branches: &[TypeId], value: &Value, literal: &Value) -> Outcome {
        let types = &self.schema.types;
        let budget = self.budget;
        let start = self.out.len();
        if !literal.is_null() && self.union(branches, value, &Value::Null).is_ok() {
            return Ok(());
        }
        budget.spend(STEP_COST * branches.len())?;
        let wrapped = self
            .unwrap_branch(branches, value)
            .map(|(index, label)| (index, &value[label], &literal[label]));
        // A readable form that its own branch refuses, such as a decimal with too many digits, must not become a map instead.
        let may_be_bare = literal.is_null() || wrapped.is_none();
        let bare = (0..branches.len())
            .filter(|_| may_be_bare)
            .map(|index| (index, value, literal));
        let attempts = wrapped.into_iter().chain(bare).map(|(index, value, literal)| {
            self.out.truncate(start);
            self.put_size(index);
            let branch = branches[index];
            let outcome = self.value(branch, value, literal);
            // A path makes this the failure that is reported.
            if !literal.is_null() && self.schema.logical.contains_key(&branch) {
                return outcome.at(types[branch].name());
            }
            outcome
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

impl Strictness {
    fn integer(self, value: &Value) -> Option<i64> {
        /// From here on, parsing may have rounded a number with a fraction or an exponent to another integer.
        const INEXACT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;
        let is_whole =
            |number: &f64| self == Self::Lenient && number.fract() == 0.0 && number.abs() < INEXACT;
        value
            .as_i64()
            .or_else(|| Some(value.as_f64().filter(is_whole)? as i64))
    }
}

pub(super) fn float_from_json(value: &Value) -> Option<f64> {
    match value.as_str() {
        Some(special @ ("NaN" | "Infinity" | "-Infinity")) => special.parse().ok(),
        _ => value.as_f64(),
    }
}

pub(super) fn latin1_bytes(text: &str) -> Outcome<Vec<u8>> {
    let bytes: Result<_, _> = text.chars().map(u8::try_from).collect();
    bytes.map_err(|_| mismatch("expected bytes: one character from U+0000 to U+00FF for each"))
}
