//! Converts a binary descriptor to the form that the text parser produces, in which all options are uninterpreted.

use prost_reflect::{DescriptorPool, DynamicMessage, Kind, ReflectMessage, Value};
use prost_types::uninterpreted_option::NamePart;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption};

use super::convert::decode_message;
use super::print::quote;
use crate::budget::Budget;
use crate::{Error, invalid};

/// Decodes a binary file descriptor. Custom options that `pool` does not define are dropped.
pub fn decode(bytes: &[u8], pool: &DescriptorPool) -> Result<FileDescriptorProto, Error> {
    let standard = FileDescriptorProto::default().descriptor();
    let extended = pool.get_message_by_name(standard.full_name());
    let extended = extended.filter(|message| message.parent_file().name() == standard.parent_file().name());
    let decoded = decode_message(
        extended.unwrap_or(standard),
        bytes,
        &Budget::for_input(bytes.len()),
        0,
    );
    let mut message =
        decoded.map_err(|error| invalid(format!("neither .proto text nor a valid descriptor: {error}")))?;
    make_options_uninterpreted(&mut message)?;
    message.transcode_to().map_err(invalid)
}

fn make_options_uninterpreted(message: &mut DynamicMessage) -> Result<(), Error> {
    for (field, value) in message.fields_mut() {
        match value {
            Value::Message(options) if field.name() == "options" => {
                let mut list = Vec::new();
                for (name_part, is_extension, text) in set_fields(options) {
                    if !["map_entry", "uninterpreted_option"].contains(&&*name_part) {
                        let name = vec![NamePart {
                            name_part,
                            is_extension,
                        }];
                        // The printer writes an identifier verbatim, and the text is parsed again.
                        list.push(UninterpretedOption {
                            name,
                            identifier_value: Some(text),
                            ..Default::default()
                        });
                    }
                }
                // `uninterpreted_option` has the same field number in all option messages, so any of them can carry it.
                let carrier = prost_types::OneofOptions {
                    uninterpreted_option: list,
                };
                options.transcode_from(&carrier).map_err(invalid)?;
            }
            Value::List(items) => items
                .iter_mut()
                .filter_map(Value::as_message_mut)
                .try_for_each(make_options_uninterpreted)?,
            _ => {}
        }
    }
    Ok(())
}

/// Lists each value that is set: the field's name, whether it is an extension, and the value in text format.
fn set_fields(message: &DynamicMessage) -> Vec<(String, bool, String)> {
    let fields = message
        .fields()
        .map(|(field, value)| (field.name().to_owned(), false, literals(value, &field.kind())));
    let extensions = message
        .extensions()
        .map(|(field, value)| (field.full_name().to_owned(), true, literals(value, &field.kind())));
    let all = fields.chain(extensions);
    all.flat_map(|(name, is_extension, texts)| {
        texts
            .into_iter()
            .map(move |text| (name.clone(), is_extension, text))
    })
    .collect()
}

/// Formats a value as text-format literals. Unlike prost-reflect's formatter, this sorts map entries.
fn literals(value: &Value, kind: &Kind) -> Vec<String> {
    let text = match (value, kind) {
        (Value::List(items), _) => return items.iter().flat_map(|item| literals(item, kind)).collect(),
        (Value::Map(map), Kind::Message(entry)) => {
            let kind = entry.map_entry_value_field().kind();
            let text = |value: &Value| literals(value, &kind).concat();
            let mut entries: Vec<_> = map
                .iter()
                .map(|(key, value)| format!("{{key: {} value: {}}}", text(&key.clone().into()), text(value)))
                .collect();
            entries.sort();
            return entries;
        }
        (Value::Message(message), _) => {
            let member = |(name, is_extension, text)| {
                if is_extension {
                    format!("[{name}]: {text} ")
                } else {
                    format!("{name}: {text} ")
                }
            };
            format!(
                "{{{}}}",
                set_fields(message).into_iter().map(member).collect::<String>()
            )
        }
        (Value::EnumNumber(number), Kind::Enum(values)) => values
            .get_value(*number)
            .map_or_else(|| number.to_string(), |value| value.name().to_owned()),
        (Value::String(text), _) => quote(text.as_bytes()),
        (Value::Bytes(bytes), _) => quote(bytes),
        _ => value.to_string(),
    };
    vec![text]
}

type Visitor<'a> = dyn FnMut(&mut Vec<UninterpretedOption>) + 'a;

macro_rules! visit {
    ($elements:expr, $visit:expr) => {
        for options in $elements
            .iter_mut()
            .filter_map(|element| element.options.as_mut())
        {
            $visit(&mut options.uninterpreted_option);
        }
    };
}

/// Visits the options of every element.
pub fn visit_options(file: &mut FileDescriptorProto, visit: &mut Visitor<'_>) {
    fn scope(messages: &mut [DescriptorProto], enums: &mut [EnumDescriptorProto], visit: &mut Visitor<'_>) {
        visit!(messages, visit);
        visit!(enums, visit);
        for item in enums {
            visit!(item.value, visit);
        }
        for message in messages {
            visit!(message.field, visit);
            visit!(message.extension, visit);
            visit!(message.oneof_decl, visit);
            visit!(message.extension_range, visit);
            scope(&mut message.nested_type, &mut message.enum_type, visit);
        }
    }
    visit!(std::slice::from_mut(file), visit);
    visit!(file.extension, visit);
    visit!(file.service, visit);
    for service in &mut file.service {
        visit!(service.method, visit);
    }
    scope(&mut file.message_type, &mut file.enum_type, visit);
}

/// Sorts imports and options by name, and fields, enum values and reservations by number.
pub fn sort(file: &mut FileDescriptorProto) {
    fn scope(messages: &mut [DescriptorProto], enums: &mut [EnumDescriptorProto]) {
        for item in enums {
            // The first enum value stays first, because it is the default.
            if let Some((_, rest)) = item.value.split_first_mut() {
                rest.sort_by_key(|value| value.number);
            }
            item.reserved_range.sort_by_key(|range| range.start);
            item.reserved_name.sort();
        }
        for message in messages {
            message.field.sort_by_key(|field| field.number);
            message.reserved_range.sort_by_key(|range| range.start);
            message.reserved_name.sort();
            scope(&mut message.nested_type, &mut message.enum_type);
        }
    }
    let unsorted = file.dependency.clone();
    file.dependency.sort();
    for index in file.public_dependency.iter_mut().chain(&mut file.weak_dependency) {
        *index = file
            .dependency
            .partition_point(|name| Some(name) < unsorted.get(*index as usize)) as i32;
    }
    visit_options(file, &mut |options| {
        options.sort_by_cached_key(|option| option.name.first().map(|name| name.name_part.clone()))
    });
    scope(&mut file.message_type, &mut file.enum_type);
}
