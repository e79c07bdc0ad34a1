//! Converts between Protobuf's JSON mapping and its binary encoding, prefixed with Confluent's message indexes.

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{
    Cardinality, DynamicMessage, FileDescriptor, Kind, MessageDescriptor, ReflectMessage, SerializeOptions,
    Value as Field,
};
use serde_json::Value;

use crate::MAX_NAME_BYTES;
use crate::budget::{Budget, MAX_DATA_DEPTH, OBJECT_COST, Outcome, STEP_COST, WithPath, ensure, mismatch};
use crate::readable::Shape;
use crate::wire::{put_zigzag, take, take_size};

pub fn encode(
    file: &FileDescriptor,
    name: Option<&str>,
    value: &Value,
    budget: &Budget,
    out: &mut Vec<u8>,
) -> Outcome {
    let descriptor = match name {
        None => file.messages().next(),
        Some(name) => super::messages(file)
            .into_iter()
            .find(|message| message.full_name() == name || message.name() == name),
    };
    let descriptor = descriptor.ok_or_else(|| mismatch("the schema has no such message"))?;
    // A descriptor's path alternates between field numbers and message indexes; only the indexes are written. The file's first
    // message is written as an empty list.
    let path = if descriptor.path()[1..] == [0] {
        &[]
    } else {
        descriptor.path()
    };
    put_zigzag(out, path.len() as i64 / 2);
    path.iter()
        .skip(1)
        .step_by(2)
        .for_each(|index| put_zigzag(out, (*index).into()));
    charge_for_json(value, budget)?;
    let message = DynamicMessage::deserialize(descriptor, value).map_err(mismatch)?;
    check_and_charge(&message, budget, 0)?;
    message.encode(out).map_err(mismatch)
}

/// Returns the message that the indexes select, and its data as JSON.
pub fn decode(
    file: &FileDescriptor,
    mut data: &[u8],
    budget: &Budget,
) -> Outcome<(MessageDescriptor, Value)> {
    let unknown = || mismatch("message index is out of range");
    let count = take_size(&mut data)?;
    let first = if count == 0 { 0 } else { take_size(&mut data)? };
    let mut descriptor = file.messages().nth(first).ok_or_else(unknown)?;
    for _ in 1..count {
        let child = descriptor.child_messages().nth(take_size(&mut data)?);
        descriptor = child.ok_or_else(unknown)?;
    }
    let message = decode_message(descriptor, data, budget, 0)?;
    check_and_charge(&message, budget, 0)?;
    let options = SerializeOptions::new().skip_default_fields(false);
    // Convert through text, so that a float's 0.1 does not become 0.10000000149.
    let mut serializer = serde_json::Serializer::new(Vec::new());
    message
        .serialize_with_options(&mut serializer, &options)
        .map_err(mismatch)?;
    let value = crate::parse_value(serializer.into_inner()).map_err(mismatch)?;
    Ok((message.descriptor(), value))
}

/// A message describes an object, or a list of them. A map's entry describes the map.
impl Shape for MessageDescriptor {
    fn item(&self) -> Option<Self> {
        if self.is_map_entry() {
            return self.map_entry_value_field().kind().as_message().cloned();
        }
        Some(self.clone())
    }

    fn members(&self) -> Vec<(String, Option<Self>)> {
        // Well-known types have JSON forms of their own.
        if self.is_map_entry() || self.package_name() == "google.protobuf" {
            return Vec::new();
        }
        let declared = self.descriptor_proto().field.iter();
        declared
            .filter_map(|field| self.get_field(field.number() as u32))
            .map(|field| (field.json_name().to_owned(), field.kind().as_message().cloned()))
            .collect()
    }
}

pub fn decode_message(
    descriptor: MessageDescriptor,
    data: &[u8],
    budget: &Budget,
    depth: usize,
) -> Outcome<DynamicMessage> {
    budget.spend(2 * data.len())?;
    charge_for_binary(Some(&descriptor), &mut &*data, budget, depth)?;
    DynamicMessage::decode(descriptor, data).map_err(mismatch)
}

/// Charges for the memory of a decoded message before it is allocated: two bytes of input can become a B-tree node.
fn charge_for_binary(
    descriptor: Option<&MessageDescriptor>,
    data: &mut &[u8],
    budget: &Budget,
    depth: usize,
) -> Outcome {
    budget.exhaust_unless(depth < MAX_DATA_DEPTH)?;
    budget.spend(OBJECT_COST)?;
    while !data.is_empty() {
        budget.spend(4 * STEP_COST)?;
        let (number, wire_type) = decode_key(data).map_err(mismatch)?;
        let kind = descriptor.and_then(|message| {
            let extension = || message.get_extension(number).map(|field| field.kind());
            message
                .get_field(number)
                .map(|field| field.kind())
                .or_else(extension)
        });
        match wire_type {
            WireType::StartGroup => {
                charge_for_binary(kind.as_ref().and_then(Kind::as_message), data, budget, depth + 1)?
            }
            WireType::EndGroup => break,
            WireType::LengthDelimited => {
                let length = decode_varint(data).map_err(mismatch)? as usize;
                let mut content = take(data, length)?;
                match &kind {
                    Some(Kind::Message(inner)) => {
                        charge_for_binary(Some(inner), &mut content, budget, depth + 1)?
                    }
                    None | Some(Kind::String | Kind::Bytes) => {}
                    Some(Kind::Enum(_)) => budget.spend(length * MAX_NAME_BYTES)?,
                    Some(_) => budget.spend(length * 2 * STEP_COST)?,
                }
            }
            _ => skip_field(wire_type, number, data, DecodeContext::default()).map_err(mismatch)?,
        }
    }
    Ok(())
}

/// Charges the budget for the memory that a JSON value will take as a Protobuf message, like [`charge_for_binary`].
fn charge_for_json(value: &Value, budget: &Budget) -> Outcome {
    budget.spend(if value.is_object() {
        OBJECT_COST
    } else {
        8 * STEP_COST
    })?;
    let mut children = value
        .as_array()
        .into_iter()
        .flatten()
        .chain(value.as_object().into_iter().flat_map(|object| object.values()));
    children.try_for_each(|child| charge_for_json(child, budget))
}

/// Checks required fields, and charges for the JSON form. That includes unset fields and the content of each `Any`, which
/// prost-reflect unpacks without a depth limit.
fn check_and_charge(message: &DynamicMessage, budget: &Budget, depth: usize) -> Outcome {
    let descriptor = message.descriptor();
    for field in descriptor.fields() {
        budget.spend(3 * STEP_COST + field.json_name().len())?;
        ensure(
            field.cardinality() != Cardinality::Required || message.has_field(&field),
            "missing required field",
        )
        .at(field.name())?;
    }
    if descriptor.full_name() == "google.protobuf.Any" {
        let any: prost_types::Any = message.transcode_to().map_err(mismatch)?;
        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        let content = descriptor.parent_pool().get_message_by_name(name);
        let content = content.ok_or_else(|| mismatch(format_args!("unknown type {name:.100} in an Any")))?;
        check_and_charge(
            &decode_message(content, &any.value, budget, depth + 1)?,
            budget,
            depth + 1,
        )?;
    }
    for value in message
        .fields()
        .map(|(_, value)| value)
        .chain(message.extensions().map(|(_, value)| value))
    {
        let items = value
            .as_list()
            .into_iter()
            .flatten()
            .chain(value.as_map().into_iter().flat_map(|map| map.values()));
        for inner in items.chain([value]).filter_map(Field::as_message) {
            check_and_charge(inner, budget, depth + 1)?;
        }
    }
    Ok(())
}
