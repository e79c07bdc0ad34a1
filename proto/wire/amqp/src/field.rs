//! The data types of AMQP, one after the other.

use std::fmt;

use crate::{ProtocolError, Table};

type Result<T> = std::result::Result<T, ProtocolError>;

/// The longest short string.
pub const MAX_SHORT_BYTES: usize = u8::MAX as usize;

const SHORT: ProtocolError = ProtocolError::frame("truncated frame");

/// A short string that need not be UTF-8: `correlation-id` and the like are often ids as bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShortBytes<'a>(pub &'a [u8]);

impl fmt::Debug for ShortBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&String::from_utf8_lossy(self.0), f)
    }
}

/// A type that fields have. `&str` is a short string and `&[u8]` a long one.
pub(crate) trait Field<'a>: Sized {
    fn read(reader: &mut Reader<'a>) -> Result<Self>;
    fn write(&self, writer: &mut Writer<'_>);
}

/// What is left of a payload.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    /// The bits that follow in the last byte, below a 1.
    bits: u8,
}

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn new(payload: &'a [u8]) -> Self {
        Self {
            rest: payload,
            bits: 1,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    pub(crate) fn bytes(&mut self, len: usize) -> Result<&'a [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(SHORT)?;
        self.rest = rest;
        self.bits = 1;
        Ok(bytes)
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(SHORT)?;
        self.rest = rest;
        self.bits = 1;
        Ok(*bytes)
    }

    #[inline]
    pub(crate) fn field<F: Field<'a>>(&mut self) -> Result<F> {
        F::read(self)
    }

    /// Nothing may follow.
    pub(crate) fn end(self) -> Result<()> {
        match self.is_empty() {
            true => Ok(()),
            false => Err(ProtocolError::frame("trailing bytes in frame")),
        }
    }
}

/// Appends fields.
pub(crate) struct Writer<'o> {
    pub(crate) out: &'o mut Vec<u8>,
    /// The bits that are used in the last byte; 0: it is no byte of bits.
    bits: u8,
}

impl<'o> Writer<'o> {
    pub(crate) fn new(out: &'o mut Vec<u8>) -> Self {
        Self { out, bits: 0 }
    }

    #[inline]
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
        self.bits = 0;
    }

    /// What `write` appends, with its length before it.
    pub(crate) fn with_length(&mut self, write: impl FnOnce(&mut Self)) {
        let start = self.out.len();
        self.bytes(&[0; 4]);
        write(self);
        let len = (self.out.len() - start - 4) as u32;
        self.out[start..start + 4].copy_from_slice(&len.to_be_bytes());
        self.bits = 0;
    }
}

macro_rules! numbers {
    ($($type:ty)*) => {
        $(impl<'a> Field<'a> for $type {
            #[inline]
            fn read(reader: &mut Reader<'a>) -> Result<Self> {
                reader.array().map(Self::from_be_bytes)
            }

            #[inline]
            fn write(&self, writer: &mut Writer<'_>) {
                writer.bytes(&self.to_be_bytes());
            }
        })*
    };
}

numbers!(u8 u16 u32 u64 i8 i16 i32 i64 f32 f64);

/// Up to eight in a row share a byte, the first in its lowest bit.
impl<'a> Field<'a> for bool {
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self> {
        if reader.bits == 1 {
            let [byte] = reader.array()?;
            // The 1 that marks the end takes the place of the eighth, which no method has.
            reader.bits = byte | 0x80;
        }
        let bit = reader.bits & 1 == 1;
        reader.bits >>= 1;
        Ok(bit)
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        if writer.bits == 0 {
            writer.out.push(0);
        }
        if let Some(last) = writer.out.last_mut() {
            *last |= u8::from(*self) << writer.bits;
        }
        writer.bits += 1;
    }
}

impl<'a> Field<'a> for ShortBytes<'a> {
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self> {
        let len: u8 = reader.field()?;
        reader.bytes(usize::from(len)).map(Self)
    }

    /// What is too long is cut.
    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        let bytes = &self.0[..self.0.len().min(MAX_SHORT_BYTES)];
        writer.bytes(&[bytes.len() as u8]);
        writer.bytes(bytes);
    }
}

impl<'a> Field<'a> for &'a str {
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self> {
        let ShortBytes(bytes) = reader.field()?;
        std::str::from_utf8(bytes).map_err(|_| ProtocolError::frame("a short string is not UTF-8"))
    }

    /// What is too long is cut.
    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        let mut end = self.len().min(MAX_SHORT_BYTES);
        while !self.is_char_boundary(end) {
            end -= 1;
        }
        ShortBytes(&self.as_bytes()[..end]).write(writer);
    }
}

impl<'a> Field<'a> for &'a [u8] {
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self> {
        let len: u32 = reader.field()?;
        reader.bytes(len as usize)
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        writer.with_length(|writer| writer.bytes(self));
    }
}

impl<'a> Field<'a> for Table<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self> {
        Table::new(reader.field()?)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.with_length(|writer| {
            for (name, value) in self.iter() {
                name.write(writer);
                value.write(writer);
            }
        });
    }
}
