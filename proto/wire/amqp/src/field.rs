//! Reading and writing of AMQP's field types.

use std::fmt;

use crate::{ProtocolError, Table};

type Result<T> = std::result::Result<T, ProtocolError>;

pub const MAX_SHORT_STRING_BYTES: usize = u8::MAX as usize;

const TRUNCATED: ProtocolError = ProtocolError::frame("truncated frame");

/// A short string that need not be UTF-8: `correlation-id` and similar fields often hold binary IDs.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShortBytes<'a>(pub &'a [u8]);

impl fmt::Debug for ShortBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&String::from_utf8_lossy(self.0), f)
    }
}

/// An AMQP field type. `&str` is a short string and `&[u8]` a long string.
pub(crate) trait Field<'a>: Sized {
    fn read(reader: &mut Reader<'a>) -> Result<Self>;
    fn write(&self, writer: &mut Writer<'_>);
}

/// Cursor over the unread part of a frame payload.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    /// Unread booleans of the last packed byte, next in the lowest bit. A sentinel 1 bit sits above them, so the value 1 means
    /// that none are left.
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
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(TRUNCATED)?;
        self.rest = rest;
        self.bits = 1;
        Ok(bytes)
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(TRUNCATED)?;
        self.rest = rest;
        self.bits = 1;
        Ok(*bytes)
    }

    #[inline]
    pub(crate) fn field<F: Field<'a>>(&mut self) -> Result<F> {
        F::read(self)
    }

    /// Fails if unread bytes remain.
    pub(crate) fn end(self) -> Result<()> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(ProtocolError::frame("trailing bytes in frame"))
        }
    }
}

pub(crate) struct Writer<'o> {
    pub(crate) out: &'o mut Vec<u8>,
    /// Number of bits used in the last byte; 0 if that byte is not a bit field.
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

    /// Prefixes the output of `write` with its 32-bit length.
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

/// Consecutive booleans are packed into one byte, lowest bit first.
impl<'a> Field<'a> for bool {
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self> {
        if reader.bits == 1 {
            let [byte] = reader.array()?;
            // The sentinel overwrites the eighth bit; no method has eight consecutive booleans.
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

    /// Truncates to 255 bytes.
    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        let bytes = &self.0[..self.0.len().min(MAX_SHORT_STRING_BYTES)];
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

    /// Truncates to 255 bytes, at a character boundary.
    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        let mut end = self.len().min(MAX_SHORT_STRING_BYTES);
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
