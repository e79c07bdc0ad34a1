//! Encodes values, each in its shortest form.

use crate::value::DESCRIBED;
use crate::{Array, Descriptor, Field, List, Map, Value};

const LIST8: u8 = 0xc0;
const MAP8: u8 = 0xc1;
const ARRAY8: u8 = 0xe0;
/// Added to a format code with a one-byte size, gives the code with a four-byte size.
pub(crate) const WIDE: u8 = 0x10;

fn write_fixed(out: &mut Vec<u8>, code: u8, data: &[u8]) {
    out.push(code);
    out.extend_from_slice(data);
}

/// Writes binary data or text. `code` is widened if the size needs it.
pub(crate) fn write_variable(out: &mut Vec<u8>, code: u8, data: &[u8]) {
    match u8::try_from(data.len()) {
        Ok(len) if code & WIDE == 0 => out.extend_from_slice(&[code, len]),
        _ => write_fixed(out, code | WIDE, &(data.len() as u32).to_be_bytes()),
    }
    out.extend_from_slice(data);
}

/// Writes a list, map or array. `write` appends the elements, and returns their number.
#[inline]
fn write_compound(out: &mut Vec<u8>, code: u8, write: impl FnOnce(&mut Vec<u8>) -> u32) {
    let start = out.len();
    out.extend_from_slice(&[code, 0, 0]);
    let count = write(out);
    // The size includes the count.
    let len = out.len() - start - 3;
    if let (Ok(size), Ok(count)) = (u8::try_from(len + 1), u8::try_from(count))
        && code & WIDE == 0
    {
        out[start + 1] = size;
        out[start + 2] = count;
    } else {
        out[start] = code | WIDE;
        let header = [len as u32 + 4, count].map(u32::to_be_bytes);
        out.splice(start + 1..start + 3, header.into_iter().flatten());
    }
}

pub(crate) fn write_list(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> u32) {
    write_compound(out, LIST8, write);
}

pub(crate) fn write_map<'v>(out: &mut Vec<u8>, entries: impl IntoIterator<Item = (Value<'v>, Value<'v>)>) {
    write_compound(out, MAP8, |out| {
        write_each(out, entries.into_iter().flat_map(<[Value<'_>; 2]>::from))
    });
}

fn write_each<'v>(out: &mut Vec<u8>, values: impl IntoIterator<Item = Value<'v>>) -> u32 {
    let mut count = 0;
    for value in values {
        value.write(out);
        count += 1;
    }
    count
}

impl Descriptor {
    /// Starts a described value. The caller appends the value.
    #[inline]
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        out.push(DESCRIBED);
        Value::ULong(self.code).write(out);
    }
}

impl Value<'_> {
    pub(crate) fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Null => out.push(0x40),
            Self::Bool(true) => out.push(0x41),
            Self::Bool(false) => out.push(0x42),
            Self::UInt(0) => out.push(0x43),
            Self::ULong(0) => out.push(0x44),
            Self::UByte(number) => write_fixed(out, 0x50, &[number]),
            Self::Byte(number) => write_fixed(out, 0x51, &[number as u8]),
            Self::UInt(number @ ..=255) => write_fixed(out, 0x52, &[number as u8]),
            Self::ULong(number @ ..=255) => write_fixed(out, 0x53, &[number as u8]),
            Self::Int(number @ -128..=127) => write_fixed(out, 0x54, &[number as u8]),
            Self::Long(number @ -128..=127) => write_fixed(out, 0x55, &[number as u8]),
            Self::UShort(number) => write_fixed(out, 0x60, &number.to_be_bytes()),
            Self::Short(number) => write_fixed(out, 0x61, &number.to_be_bytes()),
            Self::UInt(number) => write_fixed(out, 0x70, &number.to_be_bytes()),
            Self::Int(number) => write_fixed(out, 0x71, &number.to_be_bytes()),
            Self::Float(number) => write_fixed(out, 0x72, &number.to_be_bytes()),
            Self::Char(character) => write_fixed(out, 0x73, &u32::from(character).to_be_bytes()),
            Self::Decimal(data) if data.len() == 4 => write_fixed(out, 0x74, data),
            Self::Decimal(data) if data.len() == 8 => write_fixed(out, 0x84, data),
            Self::Decimal(data) => write_fixed(out, 0x94, data),
            Self::ULong(number) => write_fixed(out, 0x80, &number.to_be_bytes()),
            Self::Long(number) => write_fixed(out, 0x81, &number.to_be_bytes()),
            Self::Double(number) => write_fixed(out, 0x82, &number.to_be_bytes()),
            Self::Timestamp(time_ms) => write_fixed(out, 0x83, &time_ms.to_be_bytes()),
            Self::Uuid(bytes) => write_fixed(out, 0x98, &bytes),
            Self::Described(described) => {
                write_fixed(out, DESCRIBED, described.descriptor);
                write_fixed(out, described.code, described.data);
            }
            sized => sized.write_sized(out, 0),
        }
    }

    /// Writes a value that has a size. With a `width` of [`WIDE`], the size has four bytes however small it is.
    fn write_sized(self, out: &mut Vec<u8>, width: u8) {
        let (code, List { count, bytes }) = match self {
            Self::Binary(bytes) => return write_variable(out, 0xa0 | width, bytes),
            Self::String(text) => return write_variable(out, 0xa1 | width, text.as_bytes()),
            Self::Symbol(text) => return write_variable(out, 0xa3 | width, text.as_bytes()),
            Self::List(list) => (LIST8, list),
            Self::Map(Map(list)) => (MAP8, list),
            Self::Array(Array(list)) => (ARRAY8, list),
            fixed => return fixed.write(out),
        };
        write_compound(out, code | width, |out| {
            out.extend_from_slice(bytes);
            count
        });
    }
}

/// An owned value, for building lists, maps and arrays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encoded(Vec<u8>);

impl Encoded {
    fn build(write: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut bytes = Vec::new();
        write(&mut bytes);
        Self(bytes)
    }

    pub fn new<'a>(field: &impl Field<'a>) -> Self {
        Self::build(|out| field.encode(out))
    }

    pub fn list<'v>(values: impl IntoIterator<Item = Value<'v>>) -> Self {
        Self::build(|out| write_list(out, |out| write_each(out, values)))
    }

    pub fn map<'v>(entries: impl IntoIterator<Item = (Value<'v>, Value<'v>)>) -> Self {
        Self::build(|out| write_map(out, entries))
    }

    /// A map with symbols as keys, such as a performative's properties.
    pub fn fields<'v>(entries: impl IntoIterator<Item = (&'v str, Value<'v>)>) -> Self {
        Self::map(
            entries
                .into_iter()
                .map(|(key, value)| (Value::Symbol(key), value)),
        )
    }

    /// An array of values that all have the same type, which must have a size: strings, symbols or maps, for example. An empty
    /// array is one of strings.
    pub fn array<'v>(values: impl IntoIterator<Item = Value<'v>>) -> Self {
        Self::build(|out| {
            write_compound(out, ARRAY8, |out| {
                let constructor = out.len();
                out.push(0xa1 | WIDE);
                let mut count = 0;
                for value in values {
                    let start = out.len();
                    value.write_sized(out, WIDE);
                    out[constructor] = out.remove(start);
                    count += 1;
                }
                count
            });
        })
    }

    pub fn symbols<'v>(symbols: impl IntoIterator<Item = &'v str>) -> Self {
        Self::array(symbols.into_iter().map(Value::Symbol))
    }

    pub fn described(descriptor: Descriptor, value: Value<'_>) -> Self {
        Self::build(|out| {
            descriptor.write(out);
            value.write(out);
        })
    }

    /// The value; null for the default.
    pub fn value(&self) -> Value<'_> {
        Value::parse_shallow(&mut &*self.0).unwrap_or_default()
    }

    /// The value as a map, which is empty if the value has another type.
    pub fn as_map(&self) -> Map<'_> {
        Map::decode(self.value()).unwrap_or_default()
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}
