//! Decodes the values of the AMQP type system (part 1 of the specification).

use crate::{DecodeError, Result};

/// Maximum nesting depth of lists, maps, arrays and described values.
pub const MAX_DEPTH: usize = 32;
/// Maximum length of an array whose elements have no data, such as nulls. The size of such an array does not limit its length.
const MAX_ZERO_WIDTH_ELEMENTS: u32 = 64;

/// The format code that introduces a descriptor.
pub(crate) const DESCRIBED: u8 = 0x00;
const TRUNCATED: DecodeError = DecodeError::Malformed("a value is truncated");

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Value<'a> {
    #[default]
    Null,
    Bool(bool),
    UByte(u8),
    UShort(u16),
    UInt(u32),
    ULong(u64),
    Byte(i8),
    Short(i16),
    Int(i32),
    Long(i64),
    Float(f32),
    Double(f64),
    /// The 4, 8 or 16 bytes of an IEEE 754 decimal.
    Decimal(&'a [u8]),
    Char(char),
    /// Milliseconds since the Unix epoch.
    Timestamp(i64),
    Uuid([u8; 16]),
    Binary(&'a [u8]),
    String(&'a str),
    Symbol(&'a str),
    List(List<'a>),
    Map(Map<'a>),
    Array(Array<'a>),
    Described(Described<'a>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct List<'a> {
    pub(crate) count: u32,
    pub(crate) bytes: &'a [u8],
}

/// A map, which is encoded like a list of alternating keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Map<'a>(pub(crate) List<'a>);

/// An array. Its bytes start with the constructor that all elements share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Array<'a>(pub(crate) List<'a>);

/// A value with a descriptor, which gives it a meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Described<'a> {
    pub(crate) descriptor: &'a [u8],
    /// The value's format code. In an array it is not adjacent to the data.
    pub(crate) code: u8,
    pub(crate) data: &'a [u8],
}

/// The numeric and the symbolic form of a descriptor. A peer may send either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Descriptor {
    pub code: u64,
    pub name: &'static str,
}

fn take<'a>(input: &mut &'a [u8], len: usize) -> Result<&'a [u8]> {
    input.split_off(..len).ok_or(TRUNCATED)
}

fn take_code(input: &mut &[u8]) -> Result<u8> {
    input.split_off_first().copied().ok_or(TRUNCATED)
}

/// Takes a size or a count. The upper half of the format code tells whether it has one byte or four.
fn take_length(code: u8, input: &mut &[u8]) -> Result<u32> {
    if code & 0x10 == 0 {
        return take_code(input).map(u32::from);
    }
    fixed(take(input, 4)?).map(u32::from_be_bytes)
}

fn fixed<const N: usize>(data: &[u8]) -> Result<[u8; N]> {
    data.try_into().map_err(|_| TRUNCATED)
}

/// Takes the data that follows a format code, by its size alone.
#[inline]
fn take_data<'a>(mut code: u8, input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let mut rest = *input;
    // A described value consists of two values. Counting them needs no recursion, however deeply they nest.
    let mut values_left = 1_usize;
    loop {
        let len = match code >> 4 {
            _ if code == DESCRIBED => {
                values_left += 2;
                0
            }
            0x4 => 0,
            width @ 0x5..=0x9 => 1 << (width - 5),
            0xa.. => take_length(code, &mut rest)? as usize,
            _ => return Err(DecodeError::Malformed("a value has an unknown type")),
        };
        take(&mut rest, len)?;
        values_left -= 1;
        if values_left == 0 {
            return take(input, input.len() - rest.len());
        }
        code = take_code(&mut rest)?;
    }
}

/// Takes one encoded value without decoding it.
fn take_value<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let mut rest = *input;
    take_data(take_code(&mut rest)?, &mut rest)?;
    take(input, input.len() - rest.len())
}

impl<'a> Value<'a> {
    /// Takes the next value from `input`, and validates everything in it.
    ///
    /// # Errors
    /// The value is malformed, or nested too deeply.
    pub fn parse(input: &mut &'a [u8]) -> Result<Self> {
        let value = Self::parse_shallow(input)?;
        value.validate(0)?;
        Ok(value)
    }

    /// Like [`parse`](Self::parse), but skips nested values by their size.
    #[inline]
    pub(crate) fn parse_shallow(input: &mut &'a [u8]) -> Result<Self> {
        let code = take_code(input)?;
        Self::decode(code, take_data(code, input)?)
    }

    fn decode(code: u8, mut data: &'a [u8]) -> Result<Self> {
        if code >= 0xa0 {
            take_length(code, &mut data)?;
        }
        let text = |data| {
            std::str::from_utf8(data).map_err(|_| DecodeError::Malformed("a string is not valid UTF-8"))
        };
        let list = |mut bytes| {
            let count = take_length(code, &mut bytes)?;
            Ok(List { count, bytes })
        };
        Ok(match code {
            DESCRIBED => Self::Described(Described {
                descriptor: take_value(&mut data)?,
                code: take_code(&mut data)?,
                data,
            }),
            0x40 => Self::Null,
            0x41 => Self::Bool(true),
            0x42 => Self::Bool(false),
            0x43 => Self::UInt(0),
            0x44 => Self::ULong(0),
            0x45 => Self::List(List::default()),
            0x50 => Self::UByte(take_code(&mut data)?),
            0x51 => Self::Byte(i8::from_be_bytes(fixed(data)?)),
            0x52 => Self::UInt(take_code(&mut data)?.into()),
            0x53 => Self::ULong(take_code(&mut data)?.into()),
            0x54 => Self::Int(i8::from_be_bytes(fixed(data)?).into()),
            0x55 => Self::Long(i8::from_be_bytes(fixed(data)?).into()),
            0x56 => Self::Bool(data != [0]),
            0x60 => Self::UShort(u16::from_be_bytes(fixed(data)?)),
            0x61 => Self::Short(i16::from_be_bytes(fixed(data)?)),
            0x70 => Self::UInt(u32::from_be_bytes(fixed(data)?)),
            0x71 => Self::Int(i32::from_be_bytes(fixed(data)?)),
            0x72 => Self::Float(f32::from_be_bytes(fixed(data)?)),
            0x73 => Self::Char(
                char::from_u32(u32::from_be_bytes(fixed(data)?))
                    .ok_or(DecodeError::Malformed("a char is not a Unicode character"))?,
            ),
            0x74 | 0x84 | 0x94 => Self::Decimal(data),
            0x80 => Self::ULong(u64::from_be_bytes(fixed(data)?)),
            0x81 => Self::Long(i64::from_be_bytes(fixed(data)?)),
            0x82 => Self::Double(f64::from_be_bytes(fixed(data)?)),
            0x83 => Self::Timestamp(i64::from_be_bytes(fixed(data)?)),
            0x98 => Self::Uuid(fixed(data)?),
            0xa0 | 0xb0 => Self::Binary(data),
            0xa1 | 0xb1 => Self::String(text(data)?),
            0xa3 | 0xb3 => Self::Symbol(text(data)?),
            0xc0 | 0xd0 => Self::List(list(data)?),
            0xc1 | 0xd1 => Self::Map(Map(list(data)?)),
            0xe0 | 0xf0 => Self::Array(Array(list(data)?)),
            _ => return Err(DecodeError::Malformed("a value has an unknown type")),
        })
    }

    /// Decodes all nested values once, so that iterating over them later cannot fail.
    pub(crate) fn validate(self, depth: usize) -> Result<()> {
        let mut elements = match self {
            Self::List(_) | Self::Map(_) | Self::Array(_) | Self::Described(_) if depth >= MAX_DEPTH => {
                return Err(DecodeError::Malformed("values are nested too deeply"));
            }
            Self::Map(Map(list)) if list.count % 2 == 1 => {
                return Err(DecodeError::Malformed("a map has a key without a value"));
            }
            Self::List(list) | Self::Map(Map(list)) => list.iter(),
            Self::Array(array) => array.elements()?,
            Self::Described(described) => {
                Self::parse_shallow(&mut &*described.descriptor)?.validate(depth + 1)?;
                return described.try_value()?.validate(depth + 1);
            }
            _ => return Ok(()),
        };
        while let Some(element) = elements.try_next()? {
            element.validate(depth + 1)?;
        }
        if !elements.bytes.is_empty() {
            return Err(DecodeError::Malformed(
                "a list, map or array is longer than its elements",
            ));
        }
        Ok(())
    }

    /// An integer of any width and sign.
    pub fn integer(self) -> Option<i128> {
        Some(match self {
            Self::UByte(number) => number.into(),
            Self::UShort(number) => number.into(),
            Self::UInt(number) => number.into(),
            Self::ULong(number) => number.into(),
            Self::Byte(number) => number.into(),
            Self::Short(number) => number.into(),
            Self::Int(number) => number.into(),
            Self::Long(number) => number.into(),
            _ => return None,
        })
    }

    /// A string or a symbol. Clients differ in which of the two they send.
    pub fn text(self) -> Option<&'a str> {
        match self {
            Self::String(text) | Self::Symbol(text) => Some(text),
            _ => None,
        }
    }

    /// The values of a field that may have several: none for null, the elements of an array or a list, or else the value itself.
    pub fn multiple(self) -> impl Iterator<Item = Self> {
        let (single, elements) = match self {
            Self::Null => (None, Elements::default()),
            Self::List(list) => (None, list.iter()),
            Self::Array(array) => (None, array.elements().unwrap_or_default()),
            single => (Some(single), Elements::default()),
        };
        single.into_iter().chain(elements)
    }

    /// Whether a field with [multiple](Self::multiple) symbols, such as capabilities, has this one.
    pub fn contains(self, symbol: &str) -> bool {
        self.multiple().any(|value| value.text() == Some(symbol))
    }
}

/// Iterates over a list or an array.
#[derive(Clone, Default)]
pub struct Elements<'a> {
    left: u32,
    bytes: &'a [u8],
    /// The constructor of an array's elements.
    shared: Option<Constructor<'a>>,
}

#[derive(Clone, Copy)]
struct Constructor<'a> {
    descriptor: Option<&'a [u8]>,
    code: u8,
}

impl<'a> Elements<'a> {
    #[inline]
    fn try_next(&mut self) -> Result<Option<Value<'a>>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        let Some(Constructor { descriptor, code }) = self.shared else {
            return Value::parse_shallow(&mut self.bytes).map(Some);
        };
        let data = take_data(code, &mut self.bytes)?;
        Ok(Some(match descriptor {
            Some(descriptor) => Value::Described(Described {
                descriptor,
                code,
                data,
            }),
            None => Value::decode(code, data)?,
        }))
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Value<'a>;

    #[inline]
    fn next(&mut self) -> Option<Value<'a>> {
        self.try_next().ok()?
    }
}

impl<'a> List<'a> {
    pub fn iter(self) -> Elements<'a> {
        Elements {
            left: self.count,
            bytes: self.bytes,
            shared: None,
        }
    }
}

impl<'a> Array<'a> {
    fn elements(self) -> Result<Elements<'a>> {
        let mut elements = self.0.iter();
        // Some clients omit the constructor of an empty array.
        if elements.left == 0 && elements.bytes.is_empty() {
            return Ok(elements);
        }
        let mut code = take_code(&mut elements.bytes)?;
        let mut descriptor = None;
        if code == DESCRIBED {
            let encoded = take_value(&mut elements.bytes)?;
            code = take_code(&mut elements.bytes)?;
            // Every element repeats the descriptor, so a compound one would multiply the work of validating the array.
            let is_simple = encoded.first().is_some_and(|first| (0x40..0xb0).contains(first));
            if !is_simple || code == DESCRIBED {
                return Err(DecodeError::Malformed("an array has an unsupported descriptor"));
            }
            descriptor = Some(encoded);
        }
        if code >> 4 == 0x4 && elements.left > MAX_ZERO_WIDTH_ELEMENTS {
            return Err(DecodeError::Malformed(
                "an array has too many elements without data",
            ));
        }
        elements.shared = Some(Constructor { descriptor, code });
        Ok(elements)
    }
}

impl<'a> Map<'a> {
    pub fn is_empty(self) -> bool {
        self.0.count == 0
    }

    /// The keys and values, in wire order.
    pub fn iter(self) -> impl Iterator<Item = (Value<'a>, Value<'a>)> + Clone {
        let mut elements = self.0.iter();
        std::iter::from_fn(move || Some((elements.next()?, elements.next()?)))
    }

    /// The value under a string or symbol; null if there is none.
    pub fn get(self, key: &str) -> Value<'a> {
        let found = self.iter().find(|(found, _)| found.text() == Some(key));
        found.map_or(Value::Null, |(_, value)| value)
    }
}

impl<'a> Described<'a> {
    pub fn descriptor(self) -> Value<'a> {
        Value::parse_shallow(&mut &*self.descriptor).unwrap_or_default()
    }

    pub fn value(self) -> Value<'a> {
        self.try_value().unwrap_or_default()
    }

    pub(crate) fn try_value(self) -> Result<Value<'a>> {
        Value::decode(self.code, self.data)
    }
}

impl Descriptor {
    /// Whether `descriptor` is one of the two forms.
    #[inline]
    pub fn matches(self, descriptor: Value<'_>) -> bool {
        match descriptor {
            Value::ULong(code) => code == self.code,
            Value::Symbol(name) => name == self.name,
            _ => false,
        }
    }
}
