//! Repairs a Protobuf file that `protoc` rejects. Confluent's registry does not resolve types, so it can hold such files.

use std::collections::{BTreeSet, HashSet};

use prost_reflect::DescriptorPool;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

use super::descriptor::visit_options;
use super::print::MAX_FIELD_NUMBER;

/// The external dependencies of a Protobuf file's fields.
#[derive(Default)]
pub struct Needs {
    /// The files that declare the fields' types.
    pub imports: BTreeSet<String>,
    /// The simple names of the types that no file declares.
    pub unknown: BTreeSet<String>,
}

/// Qualifies the type of each field, by searching the file and then `pools` regardless of imports. An unknown type is put in the
/// package `fallback`.
pub fn qualify_types(file: &mut FileDescriptorProto, pools: [&DescriptorPool; 2], fallback: &str) -> Needs {
    let package = file.package().to_owned();
    let mut own: HashSet<_> = file
        .enum_type
        .iter()
        .map(|item| join(&package, item.name()))
        .collect();
    visit_messages(&mut file.message_type, &package, &mut |name, message| {
        own.insert(name.to_owned());
        own.extend(message.enum_type.iter().map(|item| join(name, item.name())));
    });
    let declaring_file = |name: &str| {
        pools.iter().find_map(|pool| {
            let of_message = pool.get_message_by_name(name).map(|found| found.parent_file());
            of_message.or_else(|| Some(pool.get_enum_by_name(name)?.parent_file()))
        })
    };
    let mut needs = Needs::default();
    visit_messages(&mut file.message_type, &package, &mut |scope, message| {
        for written in message
            .field
            .iter_mut()
            .filter_map(|field| field.type_name.as_mut())
        {
            let mut scope = Some(if written.starts_with('.') { "" } else { scope });
            let name = loop {
                let Some(current) = scope else {
                    let simple = written.rsplit('.').next().unwrap_or_default();
                    needs.unknown.insert(simple.to_owned());
                    break join(fallback, simple);
                };
                let name = join(current, written.trim_start_matches('.'));
                if own.contains(&name) {
                    break name;
                }
                if let Some(file) = declaring_file(&name) {
                    needs.imports.insert(file.name().to_owned());
                    break name;
                }
                scope =
                    (!current.is_empty()).then(|| current.rsplit_once('.').map_or("", |(outer, _)| outer));
            };
            *written = format!(".{name}");
        }
    });
    needs
}

/// Reduces a file to what a comparison looks at: its messages, and the numbers, types and labels of their fields.
pub fn reduce_to_outline(file: &mut FileDescriptorProto) {
    // Treat the file as proto2, whose rules are less strict than proto3's.
    file.syntax = None;
    file.service.clear();
    file.extension.clear();
    visit_options(file, &mut |options| {
        options.retain(|option| option.name.iter().all(|name| name.name_part == "map_entry"));
    });
    file.enum_type.iter_mut().for_each(reduce_enum);
    visit_messages(&mut file.message_type, "", &mut |_, message| {
        message.extension.clear();
        message.extension_range.clear();
        message.reserved_range.clear();
        message.reserved_name.clear();
        message.enum_type.iter_mut().for_each(reduce_enum);
        let mut numbers = HashSet::new();
        message
            .field
            .retain(|field| is_usable(field) && numbers.insert(field.number()));
        let mut names = HashSet::new();
        for field in &mut message.field {
            if !names.insert(field.name().to_owned()) {
                field.name = Some(format!("{}_{}", field.name(), field.number()));
            }
            field.json_name = field.name.clone();
            field.default_value = None;
        }
    });
}

fn is_usable(field: &FieldDescriptorProto) -> bool {
    (1..=MAX_FIELD_NUMBER).contains(&field.number()) && !(19_000..20_000).contains(&field.number())
}

fn reduce_enum(item: &mut EnumDescriptorProto) {
    let value = EnumValueDescriptorProto {
        name: Some(format!("{}__value", item.name())),
        number: Some(0),
        options: None,
    };
    *item = EnumDescriptorProto {
        name: item.name.take(),
        value: vec![value],
        ..Default::default()
    };
}

/// Visits each message with its full name.
fn visit_messages(
    messages: &mut [DescriptorProto],
    scope: &str,
    visit: &mut dyn FnMut(&str, &mut DescriptorProto),
) {
    for message in messages {
        let name = join(scope, message.name());
        visit(&name, message);
        visit_messages(&mut message.nested_type, &name, visit);
    }
}

fn join(scope: &str, name: &str) -> String {
    [scope, name].join(if scope.is_empty() { "" } else { "." })
}
