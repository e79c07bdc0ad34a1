//! Parses `.proto` text, enforcing the limits that the parser and the linker lack.

use std::str::Chars;

use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};

use super::descriptor::visit_options;
use crate::{Error, MAX_NAME_BYTES, MAX_SCHEMA_BYTES, invalid};

const MAX_NESTING: usize = 32;
/// Maximum number of `{` blocks in a file. It bounds the parser's recursion even if its error recovery skips closing braces.
const MAX_BLOCKS: usize = 8192;
/// Maximum options or ranges of one element. The linker takes quadratic time for them.
const MAX_LIST_ITEMS: usize = 1024;

/// Parses a file, leaving type names as written and options uninterpreted.
pub fn parse(text: &str) -> Result<FileDescriptorProto, Error> {
    if text.len() > MAX_SCHEMA_BYTES {
        return Err(Error::TooLarge);
    }
    // The error's debug format includes the line and column.
    let mut file = protox_parse::parse("schema", &strip_comments_and_check_nesting(text)?)
        .map_err(|error| invalid(format!("{error:?}")))?;
    file.source_code_info = None;
    let prefix = check_name(0, file.package())?;
    check_scope(prefix, &file.message_type, &file.enum_type, &file.extension)?;
    for service in &file.service {
        check_name(prefix, service.name())?;
    }
    let mut is_within = file.dependency.len() <= MAX_LIST_ITEMS;
    visit_options(&mut file, &mut |options| {
        is_within &= options.len() <= MAX_LIST_ITEMS
            && options.iter().all(|option| option.name.len() <= MAX_NESTING / 2);
    });
    if is_within {
        Ok(file)
    } else {
        Err(Error::TooComplex)
    }
}

/// Checks the nesting, and removes comments so that the parser sees exactly the brackets that were checked.
fn strip_comments_and_check_nesting(text: &str) -> Result<String, Error> {
    let mut out = String::new();
    let mut chars = text.chars();
    let mut open = Vec::new();
    let mut blocks = 0;
    // The parser copies the options of `extensions 1, 2 [..]` for each range, so count the bytes that it would copy.
    let mut commas = 0;
    let mut copied = 0;
    while let Some(c) = chars.next() {
        let rest = chars.as_str();
        if c == '#' || (c == '/' && rest.starts_with('/')) {
            chars = rest[rest.find('\n').unwrap_or(rest.len())..].chars();
            continue;
        }
        if c == '/' && rest.starts_with('*') {
            let (comment, rest) = rest[1..]
                .split_once("*/")
                .ok_or_else(|| invalid("unterminated comment"))?;
            out.extend(comment.matches('\n').chain([" "]));
            chars = rest.chars();
            continue;
        }
        out.push(c);
        match c {
            '"' | '\'' => {
                skip_string(&mut chars, c).ok_or_else(|| invalid("unterminated string or invalid escape"))?;
                out += &rest[..rest.len() - chars.as_str().len()];
            }
            '{' => open.push('}'),
            '[' => open.push(']'),
            '<' => open.push('>'),
            '}' | ']' | '>' if open.pop() != Some(c) => {
                return Err(invalid(format!("unexpected {c} in line {}", out.lines().count())));
            }
            _ => {}
        }
        blocks += usize::from(c == '{');
        match c {
            _ if open.contains(&']') => copied += commas * (1 + rest.len() - chars.as_str().len()),
            ',' => commas += 1,
            ';' | '{' => commas = 0,
            _ => {}
        }
        if open.len() > MAX_NESTING || blocks > MAX_BLOCKS || copied > MAX_SCHEMA_BYTES {
            return Err(Error::TooComplex);
        }
    }
    Ok(out)
}

fn skip_string(chars: &mut Chars<'_>, quote: char) -> Option<()> {
    loop {
        let digits = match chars.next()? {
            '\n' | '\0' => return None,
            '\\' => match chars.next()? {
                'x' | 'X' => 1,
                'u' => 4,
                'U' => 8,
                escaped => "abfnrtv?\\'\"01234567".contains(escaped).then_some(0)?,
            },
            c if c == quote => return Some(()),
            _ => 0,
        };
        for _ in 0..digits {
            chars.next().filter(char::is_ascii_hexdigit)?;
        }
    }
}

/// Returns the length of `name` qualified by a prefix of `prefix` bytes, or an error if that exceeds the limit.
fn check_name(prefix: usize, name: &str) -> Result<usize, Error> {
    let length = Some(prefix + 1 + name.len()).filter(|length| *length <= MAX_NAME_BYTES);
    length.ok_or_else(|| invalid(format!("a qualified name exceeds {MAX_NAME_BYTES} bytes")))
}

fn check_scope(
    prefix: usize,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    extensions: &[FieldDescriptorProto],
) -> Result<(), Error> {
    let fields = messages
        .iter()
        .flat_map(|message| &message.field)
        .chain(extensions);
    let values = enums
        .iter()
        .flat_map(|item| &item.value)
        .map(|value| value.name());
    for name in fields
        .flat_map(|field| [field.name(), field.json_name()])
        .chain(values)
    {
        check_name(prefix, name)?;
    }
    for item in enums {
        check_name(prefix, item.name())?;
        check_ranges(
            item.reserved_range
                .iter()
                .map(|range| (range.start(), range.end()))
                .collect(),
        )?;
    }
    for message in messages {
        let reserved = message
            .reserved_range
            .iter()
            .map(|range| (range.start(), range.end() - 1));
        check_ranges(
            reserved
                .chain(
                    message
                        .extension_range
                        .iter()
                        .map(|range| (range.start(), range.end() - 1)),
                )
                .collect(),
        )?;
        check_scope(
            check_name(prefix, message.name())?,
            &message.nested_type,
            &message.enum_type,
            &message.extension,
        )?;
    }
    Ok(())
}

fn check_ranges(mut inclusive: Vec<(i32, i32)>) -> Result<(), Error> {
    inclusive.sort_unstable();
    if inclusive.windows(2).any(|pair| pair[0].1 >= pair[1].0) {
        return Err(invalid("reserved or extension ranges overlap"));
    }
    if inclusive.len() > MAX_LIST_ITEMS {
        Err(Error::TooComplex)
    } else {
        Ok(())
    }
}
