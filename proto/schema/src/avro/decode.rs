//! Avro's binary encoding to its JSON encoding.

use serde_json::{Map, Value};

use super::{Schema, Type, TypeId};
use crate::budget::{Budget, MAX_DATA_DEPTH, OBJECT_COST, Outcome, STEP_COST, WithPath, mismatch};
use crate::wire::{take, take_size, take_zigzag};

struct Decoder<'a> {
    types: &'a [Type],
    budget: &'a Budget,
    data: &'a [u8],
}

pub fn decode(schema: &Schema, data: &[u8], budget: &Budget) -> Outcome<Value> {
    let mut decoder = Decoder {
        types: &schema.types,
        budget,
        data,
    };
    match schema.types[schema.root] {
        Type::Bytes => decoder.read_latin1(data.len()),
        _ => decoder.value(schema.root, 0),
    }
}

impl<'a> Decoder<'a> {
    fn value(&mut self, id: TypeId, depth: usize) -> Outcome<Value> {
        self.budget.exhaust_unless(depth <= MAX_DATA_DEPTH)?;
        self.budget.spend(2 * STEP_COST)?;
        let types = self.types;
        let mut object = Map::new();
        Ok(match &types[id] {
            Type::Null => Value::Null,
            Type::Boolean => (self.read_array()? != [0]).into(),
            Type::Int => i32::try_from(take_zigzag(&mut self.data)?)
                .map_err(|_| mismatch("int is out of range"))?
                .into(),
            Type::Long => take_zigzag(&mut self.data)?.into(),
            // Convert through text, so that 0.1 does not become 0.10000000149.
            Type::Float => float_to_json(
                f32::from_le_bytes(self.read_array()?)
                    .to_string()
                    .parse()
                    .map_err(mismatch)?,
            ),
            Type::Double => float_to_json(f64::from_le_bytes(self.read_array()?)),
            Type::String => self.string()?.into(),
            Type::Bytes => take_size(&mut self.data).and_then(|size| self.read_latin1(size))?,
            Type::Fixed(_, size) => self.read_latin1(*size)?,
            Type::Enum { symbols, .. } => {
                let symbol = self.read_choice(symbols)?;
                self.budget.spend(symbol.len())?;
                symbol.as_str().into()
            }
            Type::Array(inner) => {
                let mut items = Vec::new();
                self.read_blocks(|this| {
                    this.value(*inner, depth + 1)
                        .at(items.len())
                        .map(|item| items.push(item))
                })?;
                items.into()
            }
            Type::Map(inner) => {
                self.read_blocks(|this| {
                    this.string()
                        .and_then(|key| this.decode_member(&mut object, key, *inner, depth))
                })?;
                object.into()
            }
            Type::Record(_, fields) => {
                for field in fields {
                    self.decode_member(&mut object, &field.name, field.type_id, depth)?;
                }
                object.into()
            }
            Type::Union(branches) => match *self.read_choice(branches)? {
                branch if matches!(types[branch], Type::Null) => Value::Null,
                branch => {
                    self.decode_member(&mut object, types[branch].name(), branch, depth)?;
                    object.into()
                }
            },
        })
    }

    fn decode_member(
        &mut self,
        object: &mut Map<String, Value>,
        key: &str,
        id: TypeId,
        depth: usize,
    ) -> Outcome {
        self.budget
            .spend(key.len() + if object.is_empty() { OBJECT_COST } else { STEP_COST })?;
        object.insert(key.to_owned(), self.value(id, depth + 1).at(key)?);
        Ok(())
    }

    fn read_blocks(&mut self, mut item: impl FnMut(&mut Self) -> Outcome) -> Outcome {
        loop {
            let count = take_zigzag(&mut self.data)?;
            if count == 0 {
                return Ok(());
            }
            // A negative count is followed by the block's size.
            if count < 0 {
                take_size(&mut self.data)?;
            }
            (0..count.unsigned_abs()).try_for_each(|_| item(self))?;
        }
    }

    fn read_choice<'b, T>(&mut self, choices: &'b [T]) -> Outcome<&'b T> {
        choices
            .get(take_size(&mut self.data)?)
            .ok_or_else(|| mismatch("enum or union index is out of range"))
    }

    fn read_array<const N: usize>(&mut self) -> Outcome<[u8; N]> {
        take(&mut self.data, N)?.try_into().map_err(mismatch)
    }

    fn string(&mut self) -> Outcome<&'a str> {
        let size = take_size(&mut self.data)?;
        str::from_utf8(take(&mut self.data, size)?).map_err(mismatch)
    }

    fn read_latin1(&mut self, size: usize) -> Outcome<Value> {
        Ok(Value::String(
            take(&mut self.data, size)?
                .iter()
                .copied()
                .map(char::from)
                .collect(),
        ))
    }
}

fn float_to_json(number: f64) -> Value {
    match number {
        f64::INFINITY => "Infinity".into(),
        f64::NEG_INFINITY => "-Infinity".into(),
        _ if number.is_nan() => "NaN".into(),
        _ => number.into(),
    }
}
