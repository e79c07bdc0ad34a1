//! Printing a descriptor with uninterpreted options as `.proto` text. The descriptor need not be valid.

use std::collections::{HashMap, HashSet, VecDeque};

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto, ServiceDescriptorProto,
    UninterpretedOption,
};

pub const MAX_FIELD_NUMBER: i32 = (1 << 29) - 1;

/// An element's options, each as `name = value`.
macro_rules! options {
    ($element:expr) => {
        $element
            .options
            .iter()
            .flat_map(|options| &options.uninterpreted_option)
            .map(format_option)
            .collect::<Vec<_>>()
    };
}

#[derive(Default)]
struct Printer {
    out: String,
    indent: usize,
    is_proto3: bool,
    /// Print an empty line before the next line, unless that is the first or last of a block.
    needs_blank_line: bool,
}

/// The messages of one scope. Records refer to a message by its index, which also counts the inline messages of map and group
/// fields, so both kinds must be printed in their original order.
struct Nested<'a> {
    /// Messages in declaration order; `None` marks an inline message.
    order: VecDeque<Option<&'a DescriptorProto>>,
    inline: HashMap<&'a str, &'a DescriptorProto>,
}

impl<'a> Nested<'a> {
    fn new(messages: &'a [DescriptorProto], fields: impl Iterator<Item = &'a FieldDescriptorProto>) -> Self {
        let groups: HashSet<_> = fields
            .filter(|field| field.r#type() == Type::Group)
            .map(simple_type)
            .collect();
        let is_inline = |message: &&DescriptorProto| is_map_entry(message) || groups.contains(message.name());
        Self {
            order: messages
                .iter()
                .map(|message| Some(message).filter(|message| !is_inline(message)))
                .collect(),
            inline: messages
                .iter()
                .filter(is_inline)
                .map(|message| (message.name(), message))
                .collect(),
        }
    }

    fn declared_by(&self, field: &FieldDescriptorProto) -> Option<&'a DescriptorProto> {
        self.inline.get(simple_type(field)).copied().filter(|message| {
            if is_map_entry(message) {
                field.label() == Label::Repeated
                    && message
                        .name()
                        .eq_ignore_ascii_case(&(camel_case(field.name()) + "Entry"))
            } else {
                field.r#type() == Type::Group
            }
        })
    }
}

pub fn print(file: &FileDescriptorProto) -> String {
    let mut printer = Printer {
        is_proto3: file.syntax() == "proto3",
        ..Printer::default()
    };
    printer.file(file);
    printer.out
}

impl Printer {
    fn line(&mut self, line: &str) {
        if std::mem::take(&mut self.needs_blank_line) && line != "}" && !self.out.ends_with("{\n") {
            self.out.push('\n');
        }
        self.out.extend([&"  ".repeat(self.indent), line, "\n"]);
    }

    fn block(&mut self, head: &str, options: &[String], body: impl FnOnce(&mut Self)) {
        self.line(&format!("{head} {{"));
        self.indent += 1;
        self.option_lines(options);
        body(self);
        self.indent -= 1;
        self.line("}");
    }

    fn option_lines(&mut self, options: &[String]) {
        self.needs_blank_line = true;
        for option in options {
            self.line(&format!("option {option};"));
        }
        self.needs_blank_line = true;
    }

    fn file(&mut self, file: &FileDescriptorProto) {
        let syntax = if file.syntax().is_empty() {
            "proto2"
        } else {
            file.syntax()
        };
        self.line(&format!("syntax = {};", quote(syntax.as_bytes())));
        if !file.package().is_empty() {
            self.line(&format!("package {};", file.package()));
        }
        self.needs_blank_line = true;
        let public = file.public_dependency.iter().map(|index| (*index, "public "));
        let modifiers: HashMap<_, _> = public
            .chain(file.weak_dependency.iter().map(|index| (*index, "weak ")))
            .collect();
        for (index, path) in (0..).zip(&file.dependency) {
            self.line(&format!(
                "import {}{};",
                modifiers.get(&index).unwrap_or(&""),
                quote(path.as_bytes())
            ));
        }
        self.option_lines(&options!(file));
        self.definitions(
            Nested::new(&file.message_type, file.extension.iter()),
            &file.enum_type,
            &file.extension,
        );
        for service in &file.service {
            self.needs_blank_line = true;
            self.service(service);
        }
    }

    fn definitions(
        &mut self,
        mut nested: Nested<'_>,
        enums: &[EnumDescriptorProto],
        extensions: &[FieldDescriptorProto],
    ) {
        for fields in extensions.chunk_by(|one, other| one.extendee == other.extendee) {
            self.print_preceding_messages(fields.iter(), &mut nested);
            self.block(&format!("extend {}", fields[0].extendee()), &[], |this| {
                fields.iter().for_each(|field| this.field(field, &mut nested));
            });
        }
        self.needs_blank_line = true;
        for message in nested.order.into_iter().flatten() {
            self.message(&format!("message {}", message.name()), message);
        }
        for item in enums {
            self.block(&format!("enum {}", item.name()), &options!(item), |this| {
                let ranges = item
                    .reserved_range
                    .iter()
                    .map(|reserved| format_range(reserved.start(), reserved.end(), i32::MAX));
                this.reserved(ranges, &item.reserved_name);
                for value in &item.value {
                    this.line(&format!(
                        "{} = {}{};",
                        value.name(),
                        value.number(),
                        bracketed(&options!(value))
                    ));
                }
            });
        }
    }

    /// Prints the messages that precede the inline messages of `fields`.
    fn print_preceding_messages<'a>(
        &mut self,
        fields: impl Iterator<Item = &'a FieldDescriptorProto>,
        nested: &mut Nested<'_>,
    ) {
        for _ in 0..fields.filter(|field| nested.declared_by(field).is_some()).count() {
            while let Some(Some(message)) = nested.order.pop_front() {
                self.message(&format!("message {}", message.name()), message);
            }
        }
    }

    fn reserved(&mut self, ranges: impl Iterator<Item = String>, names: &[String]) {
        for item in ranges.chain(names.iter().map(|name| quote(name.as_bytes()))) {
            self.line(&format!("reserved {item};"));
        }
        self.needs_blank_line = true;
    }

    fn message(&mut self, head: &str, message: &DescriptorProto) {
        let numbers = |start, end: i32| format_range(start, end.saturating_sub(1), MAX_FIELD_NUMBER);
        let mut nested = Nested::new(
            &message.nested_type,
            message.field.iter().chain(&message.extension),
        );
        self.block(head, &options!(message), |this| {
            this.reserved(
                message
                    .reserved_range
                    .iter()
                    .map(|range| numbers(range.start(), range.end())),
                &message.reserved_name,
            );
            this.fields(message, &mut nested);
            for range in &message.extension_range {
                this.line(&format!(
                    "extensions {}{};",
                    numbers(range.start(), range.end()),
                    bracketed(&options!(range))
                ));
            }
            this.definitions(nested, &message.enum_type, &message.extension);
        });
    }

    /// Prints a message's fields. A oneof is printed at the position of its first member.
    fn fields(&mut self, message: &DescriptorProto, nested: &mut Nested<'_>) {
        let mut oneofs: HashMap<_, Vec<_>> = HashMap::new();
        for field in &message.field {
            oneofs.entry(oneof_index(field)).or_default().push(field);
        }
        for field in &message.field {
            let Some(oneof) = oneof_index(field).and_then(|index| message.oneof_decl.get(index as usize))
            else {
                self.print_preceding_messages([field].into_iter(), nested);
                self.field(field, nested);
                continue;
            };
            if let Some(members) = oneofs.remove(&oneof_index(field)) {
                self.print_preceding_messages(members.iter().copied(), nested);
                self.needs_blank_line = true;
                self.block(&format!("oneof {}", oneof.name()), &options!(oneof), |this| {
                    members.iter().for_each(|member| this.field(member, nested));
                });
            }
        }
    }

    fn field(&mut self, field: &FieldDescriptorProto, nested: &mut Nested<'_>) {
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional
                if field.proto3_optional() || (!self.is_proto3 && field.oneof_index.is_none()) =>
            {
                "optional "
            }
            Label::Optional => "",
        };
        let mut options = options!(field);
        options.extend(field.default_value.as_ref().map(|value| match field.r#type() {
            Type::String => format!("default = {}", quote(value.as_bytes())),
            // A descriptor stores a bytes default already escaped.
            Type::Bytes => format!("default = \"{value}\""),
            _ => format!("default = {value}"),
        }));
        if let Some(name) = field
            .json_name
            .as_ref()
            .filter(|name| **name != camel_case(field.name()))
        {
            options.push(format!("json_name = {}", quote(name.as_bytes())));
        }
        let name = field.name();
        let tail = format!("= {}{}", field.number(), bracketed(&options));
        // Each inline message is printed once, however many fields claim it.
        match nested
            .declared_by(field)
            .and_then(|message| nested.inline.remove(message.name()))
        {
            Some(entry) if is_map_entry(entry) => {
                let types: Vec<_> = entry.field.iter().map(type_name).collect();
                self.line(&format!("map<{}> {name} {tail};", types.join(", ")));
            }
            Some(group) => self.message(&format!("{label}group {} {tail}", group.name()), group),
            None => self.line(&format!("{label}{} {name} {tail};", type_name(field))),
        }
    }

    fn service(&mut self, service: &ServiceDescriptorProto) {
        let argument = |is_stream, name: &str| format!("({}{name})", if is_stream { "stream " } else { "" });
        self.block(
            &format!("service {}", service.name()),
            &options!(service),
            |this| {
                for method in &service.method {
                    let input = argument(method.client_streaming(), method.input_type());
                    let output = argument(method.server_streaming(), method.output_type());
                    let head = format!("rpc {} {input} returns {output}", method.name());
                    match &options!(method)[..] {
                        [] => this.line(&format!("{head};")),
                        options => this.block(&head, options, |_| {}),
                    }
                }
            },
        );
    }
}

/// The index of a field's oneof, ignoring the synthetic oneof of a proto3 `optional` field.
pub fn oneof_index(field: &FieldDescriptorProto) -> Option<i32> {
    field.oneof_index.filter(|_| !field.proto3_optional())
}

fn is_map_entry(message: &DescriptorProto) -> bool {
    message
        .options
        .as_ref()
        .is_some_and(|options| options.map_entry())
}

fn simple_type(field: &FieldDescriptorProto) -> &str {
    field.type_name().rsplit('.').next().unwrap_or_default()
}

fn type_name(field: &FieldDescriptorProto) -> String {
    match field.type_name() {
        "" => field
            .r#type()
            .as_str_name()
            .trim_start_matches("TYPE_")
            .to_lowercase(),
        name => name.to_owned(),
    }
}

fn camel_case(name: &str) -> String {
    let pairs = " "
        .chars()
        .chain(name.chars())
        .zip(name.chars())
        .filter(|(_, c)| *c != '_');
    pairs
        .map(|(previous, c)| {
            if previous == '_' {
                c.to_ascii_uppercase()
            } else {
                c
            }
        })
        .collect()
}

fn format_range(first: i32, last: i32, max: i32) -> String {
    match last {
        _ if last == first => first.to_string(),
        _ if last >= max => format!("{first} to max"),
        _ => format!("{first} to {last}"),
    }
}

fn bracketed(options: &[String]) -> String {
    if options.is_empty() {
        String::new()
    } else {
        format!(" [{}]", options.join(", "))
    }
}

fn format_option(option: &UninterpretedOption) -> String {
    let parts = option.name.iter().map(|part| {
        if part.is_extension {
            format!("({})", part.name_part)
        } else {
            part.name_part.clone()
        }
    });
    let value = (option.identifier_value.clone())
        .or(option.positive_int_value.map(|number| number.to_string()))
        .or(option.negative_int_value.map(|number| number.to_string()))
        .or(option.double_value.map(|number| format!("{number:?}")))
        .or(option.string_value.as_deref().map(quote))
        .unwrap_or_else(|| format!("{{ {} }}", option.aggregate_value()));
    format!("{} = {value}", parts.collect::<Vec<_>>().join("."))
}

pub fn quote(bytes: &[u8]) -> String {
    let mut out = String::from('"');
    let octal = |byte: &u8| format!("\\{byte:03o}");
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '"' | '\\' => out.extend(['\\', c]),
                _ if c.is_ascii_control() => out += &octal(&(c as u8)),
                _ => out.push(c),
            }
        }
        out.extend(chunk.invalid().iter().map(octal));
    }
    out + "\""
}
