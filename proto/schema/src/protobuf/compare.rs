//! Protobuf compatibility. Fields are matched by number and messages by name; enums never conflict.

use std::collections::{HashMap, HashSet};

use prost_reflect::{Cardinality, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};

use super::messages;
use super::print::oneof_index;
use crate::budget::{Budget, Outcome, STEP_COST, WithPath, ensure, mismatch};

/// Pairs of a reader's and a writer's message that are yet to be compared.
type Pending = Vec<(MessageDescriptor, MessageDescriptor)>;

pub fn compare(reader: &FileDescriptor, writer: &FileDescriptor, budget: &Budget) -> Outcome {
    ensure(
        reader.package_name() == writer.package_name(),
        "PACKAGE_CHANGED: the packages differ",
    )?;
    let mut pending = Pending::new();
    let mut seen = HashSet::new();
    for written in messages(writer) {
        let read = reader.parent_pool().get_message_by_name(written.full_name());
        let read = read.filter(|message| message.parent_file() == *reader);
        pending.push((
            read.ok_or_else(|| mismatch("MESSAGE_REMOVED: the reader lacks a message"))
                .at(written.full_name())?,
            written,
        ));
    }
    while let Some((read, written)) = pending.pop() {
        budget.spend(STEP_COST + read.full_name().len() + written.full_name().len())?;
        if seen.insert((read.full_name().to_owned(), written.full_name().to_owned())) {
            budget.spend(4 * STEP_COST * (read.fields().len() + written.fields().len()))?;
            compare_messages(&read, &written, &mut pending).at(read.full_name())?;
        }
    }
    Ok(())
}

fn compare_messages(
    reader: &MessageDescriptor,
    writer: &MessageDescriptor,
    pending: &mut Pending,
) -> Outcome {
    let oneof = |field: &FieldDescriptor| oneof_index(field.field_descriptor_proto());
    let is_optional = |field: &FieldDescriptor| field.cardinality() != Cardinality::Required;
    // For each oneof of the reader, the writer's oneof or plain field that its members come from. They must already have been
    // mutually exclusive in the writer.
    let mut origins = HashMap::new();
    let mut kept_oneofs = HashSet::new();
    for read in reader.fields() {
        let Some(written) = writer.get_field(read.number()) else {
            ensure(
                is_optional(&read),
                "REQUIRED_FIELD_ADDED: the writer lacks a required field",
            )
            .at(read.name())?;
            continue;
        };
        compare_fields(&read, &written, pending).at(read.name())?;
        kept_oneofs.extend(oneof(&written));
        let origin = oneof(&written).ok_or(written.number());
        let is_exclusive = oneof(&read).is_none_or(|index| *origins.entry(index).or_insert(origin) == origin);
        ensure(
            is_exclusive,
            "FIELD_MOVED_TO_EXISTING_ONEOF: the writer can set several members of a oneof",
        )
        .at(read.name())?;
    }
    let names: HashSet<_> = reader
        .descriptor_proto()
        .oneof_decl
        .iter()
        .map(|oneof| oneof.name())
        .collect();
    kept_oneofs.extend(
        (0..)
            .zip(writer.oneofs())
            .filter(|(_, oneof)| names.contains(oneof.name()))
            .map(|(index, _)| index),
    );
    for removed in writer
        .fields()
        .filter(|field| reader.get_field(field.number()).is_none())
    {
        ensure(
            is_optional(&removed),
            "REQUIRED_FIELD_REMOVED: the reader lacks a required field",
        )
        .at(removed.name())?;
        let is_member = oneof(&removed).is_some_and(|index| kept_oneofs.contains(&index));
        ensure(
            !is_member,
            "ONEOF_FIELD_REMOVED: the reader lacks a member of a oneof",
        )
        .at(removed.name())?;
    }
    Ok(())
}

fn compare_fields(reader: &FieldDescriptor, writer: &FieldDescriptor, pending: &mut Pending) -> Outcome {
    let shape = |field: &FieldDescriptor| {
        (
            field.is_map(),
            field.is_group(),
            field.kind().as_message().is_some(),
        )
    };
    ensure(
        shape(reader) == shape(writer),
        "FIELD_KIND_CHANGED: the field changed between scalar, map and message",
    )?;
    match (
        wire_equivalent_kind(reader.kind()),
        wire_equivalent_kind(writer.kind()),
    ) {
        (Kind::Message(read), Kind::Message(written)) => {
            ensure(
                reader.is_map() || local_name(&read) == local_name(&written),
                "FIELD_NAMED_TYPE_CHANGED: the message types differ",
            )?;
            pending.push((read, written));
            Ok(())
        }
        (read, written) => {
            ensure(
                read == written,
                "FIELD_SCALAR_KIND_CHANGED: the types have different encodings",
            )?;
            ensure(
                read == Kind::Bytes || reader.cardinality() == writer.cardinality(),
                "FIELD_NUMERIC_LABEL_CHANGED: the labels differ",
            )
        }
    }
}

fn local_name(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

/// Maps a type to one representative of its wire-compatible group.
fn wire_equivalent_kind(kind: Kind) -> Kind {
    match kind {
        Kind::Int32 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => Kind::Int64,
        Kind::Sint32 => Kind::Sint64,
        Kind::Sfixed32 => Kind::Fixed32,
        Kind::Sfixed64 => Kind::Fixed64,
        Kind::String => Kind::Bytes,
        other => other,
    }
}
