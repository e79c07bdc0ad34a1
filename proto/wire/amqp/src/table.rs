//! Field tables and arrays: headers of messages and arguments of methods.

use std::fmt;

use crate::field::{Field, Reader, Writer};
use crate::{ProtocolError, ShortBytes};

type Result<T> = std::result::Result<T, ProtocolError>;

/// Maximum nesting depth of tables and arrays below the outermost table. The Java client has the same limit.
pub const MAX_DEPTH: usize = 32;

/// An encoded field table, validated when it was parsed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Table<'a> {
    raw: &'a [u8],
}

/// An encoded field array, validated when it was parsed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Array<'a> {
    raw: &'a [u8],
}

/// A field value. It is re-encoded with the type it was read with, except that `L`, which only some clients support, becomes
/// `l`. RabbitMQ treats both as signed 64-bit integers.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    Bool(bool),
    I8(i8),
    U8(u8),
    I16(i16),
    U16(u16),
    I32(i32),
    U32(u32),
    I64(i64),
    F32(f32),
    F64(f64),
    /// `value` / 10^`scale`
    Decimal {
        scale: u8,
        value: u32,
    },
    /// Seconds since 1970.
    Timestamp(u64),
    /// A long string: usually UTF-8, but not validated.
    Text(&'a [u8]),
    Bytes(&'a [u8]),
    Array(Array<'a>),
    Table(Table<'a>),
    Void,
}

impl<'a> Table<'a> {
    /// Validates and wraps encoded fields, as returned by [`as_bytes`](Table::as_bytes).
    ///
    /// # Errors
    /// The fields are malformed or nested too deeply.
    pub fn new(raw: &'a [u8]) -> Result<Self> {
        validate(raw, true, 0)?;
        Ok(Self { raw })
    }

    /// The encoded fields, without the length prefix.
    pub fn as_bytes(&self) -> &'a [u8] {
        self.raw
    }

    /// Encodes `fields` into `buffer` and returns them as a table.
    pub fn build<'f>(
        buffer: &'a mut Vec<u8>,
        fields: impl IntoIterator<Item = (&'f str, Value<'f>)>,
    ) -> Self {
        buffer.clear();
        let mut writer = Writer::new(buffer);
        for (name, value) in fields {
            name.write(&mut writer);
            value.write(&mut writer);
        }
        Self { raw: buffer }
    }

    pub fn is_empty(&self) -> bool {
        self.raw.is_empty()
    }

    /// Iterates over the fields in wire order.
    pub fn iter(&self) -> impl Iterator<Item = (ShortBytes<'a>, Value<'a>)> + use<'a> {
        let mut reader = Reader::new(self.raw);
        std::iter::from_fn(move || Some((reader.field().ok()?, reader.field().ok()?)))
    }

    /// Returns the first value with this name.
    pub fn get(&self, name: &str) -> Option<Value<'a>> {
        let (_, value) = self.iter().find(|(found, _)| found.0 == name.as_bytes())?;
        Some(value)
    }
}

impl<'a> Array<'a> {
    /// Encodes `values` into `buffer` and returns them as an array.
    pub fn build<'f>(buffer: &'a mut Vec<u8>, values: impl IntoIterator<Item = Value<'f>>) -> Self {
        buffer.clear();
        let mut writer = Writer::new(buffer);
        for value in values {
            value.write(&mut writer);
        }
        Self { raw: buffer }
    }

    pub fn iter(&self) -> impl Iterator<Item = Value<'a>> + use<'a> {
        let mut reader = Reader::new(self.raw);
        std::iter::from_fn(move || reader.field().ok())
    }
}

impl Value<'_> {
    /// The type tag on the wire.
    fn kind(&self) -> u8 {
        match self {
            Self::Bool(_) => b't',
            Self::I8(_) => b'b',
            Self::U8(_) => b'B',
            Self::I16(_) => b's',
            Self::U16(_) => b'u',
            Self::I32(_) => b'I',
            Self::U32(_) => b'i',
            Self::I64(_) => b'l',
            Self::F32(_) => b'f',
            Self::F64(_) => b'd',
            Self::Decimal { .. } => b'D',
            Self::Timestamp(_) => b'T',
            Self::Text(_) => b'S',
            Self::Bytes(_) => b'x',
            Self::Array(_) => b'A',
            Self::Table(_) => b'F',
            Self::Void => b'V',
        }
    }

    /// Returns an integer of any width, or a timestamp, as `i64`. `None` for other types and for values above `i64::MAX`.
    pub fn integer(&self) -> Option<i64> {
        match *self {
            Self::I8(number) => Some(number.into()),
            Self::U8(number) => Some(number.into()),
            Self::I16(number) => Some(number.into()),
            Self::U16(number) => Some(number.into()),
            Self::I32(number) => Some(number.into()),
            Self::U32(number) => Some(number.into()),
            Self::I64(number) => Some(number),
            Self::Timestamp(seconds) => seconds.try_into().ok(),
            _ => None,
        }
    }

    /// Returns the value if it is a long string and valid UTF-8.
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) => std::str::from_utf8(text).ok(),
            _ => None,
        }
    }
}

/// Validates all values recursively, so that later reads cannot fail.
fn validate(raw: &[u8], has_names: bool, depth: usize) -> Result<()> {
    if depth > MAX_DEPTH {
        return Err(ProtocolError::frame("tables and arrays are nested too deeply"));
    }
    let mut reader = Reader::new(raw);
    while !reader.is_empty() {
        if has_names {
            reader.field::<ShortBytes<'_>>()?;
        }
        match reader.field()? {
            Value::Table(Table { raw }) => validate(raw, true, depth + 1)?,
            Value::Array(Array { raw }) => validate(raw, false, depth + 1)?,
            _ => {}
        }
    }
    Ok(())
}

/// `read` neither validates nor decodes the contents of nested tables and arrays.
impl<'a> Field<'a> for Value<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self> {
        let [kind] = reader.array()?;
        Ok(match kind {
            b'S' => Self::Text(reader.field()?),
            b'I' => Self::I32(reader.field()?),
            b'l' | b'L' => Self::I64(reader.field()?),
            b't' => Self::Bool(reader.field::<u8>()? != 0),
            b'F' => Self::Table(Table { raw: reader.field()? }),
            b'A' => Self::Array(Array { raw: reader.field()? }),
            b'T' => Self::Timestamp(reader.field()?),
            b'b' => Self::I8(reader.field()?),
            b'B' => Self::U8(reader.field()?),
            b's' => Self::I16(reader.field()?),
            b'u' => Self::U16(reader.field()?),
            b'i' => Self::U32(reader.field()?),
            b'f' => Self::F32(reader.field()?),
            b'd' => Self::F64(reader.field()?),
            b'D' => Self::Decimal {
                scale: reader.field()?,
                value: reader.field()?,
            },
            b'x' => Self::Bytes(reader.field()?),
            b'V' => Self::Void,
            _ => return Err(ProtocolError::frame("a value in a table has an unknown type")),
        })
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.bytes(&[self.kind()]);
        match self {
            Self::Bool(value) => u8::from(*value).write(writer),
            Self::I8(value) => value.write(writer),
            Self::U8(value) => value.write(writer),
            Self::I16(value) => value.write(writer),
            Self::U16(value) => value.write(writer),
            Self::I32(value) => value.write(writer),
            Self::U32(value) => value.write(writer),
            Self::I64(value) => value.write(writer),
            Self::F32(value) => value.write(writer),
            Self::F64(value) => value.write(writer),
            Self::Decimal { scale, value } => {
                scale.write(writer);
                value.write(writer);
            }
            Self::Timestamp(value) => value.write(writer),
            Self::Text(value) | Self::Bytes(value) => value.write(writer),
            Self::Table(value) => value.write(writer),
            Self::Array(value) => {
                writer.with_length(|writer| value.iter().for_each(|value| value.write(writer)));
            }
            Self::Void => {}
        }
    }
}

impl fmt::Debug for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl fmt::Debug for Array<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
