//! Kafka's primitive types: big-endian integers, and length-prefixed strings, bytes and arrays.
//!
//! Later versions of each message are *flexible*: lengths are varints, and each structure ends with tagged fields.

use bytes::Bytes;

/// Maximum string length. It also applies to flexible versions, because a string from one client may be sent to another in an
/// older version.
const MAX_STRING_BYTES: usize = i16::MAX as usize;

/// Maximum number of list items in one message, over all lists. One byte of input can decode to a 100-byte item.
const MAX_ITEMS: usize = 1 << 17;

/// Reason why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    #[error("unexpected end of data")]
    Short,
    #[error("invalid length")]
    Length,
    #[error("string is not valid UTF-8")]
    Text,
    #[error("unexpected trailing bytes")]
    Rest,
    #[error("more than {MAX_ITEMS} list items")]
    TooMany,
}

/// Decodes the fields of a message in a given version.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    items: usize,
    pub version: i16,
    pub flexible: bool,
}

impl<'a> Reader<'a> {
    pub fn new(message: &'a [u8], version: i16, flexible: bool) -> Self {
        Self {
            rest: message,
            items: 0,
            version,
            flexible,
        }
    }

    /// Returns the total number of list items decoded so far, which is limited to `MAX_ITEMS`.
    pub fn items(&self) -> usize {
        self.items
    }

    /// The unread bytes.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub fn take(&mut self, len: usize) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(Malformed::Short)?;
        self.rest = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.rest.split_first_chunk().ok_or(Malformed::Short)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// Reads an unsigned varint, the length encoding of flexible versions.
    pub fn varint(&mut self) -> Result<u32, Malformed> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return u32::try_from(value).map_err(|_| Malformed::Length);
            }
        }
        Err(Malformed::Length)
    }

    /// Reads a nullable length. Flexible versions encode length + 1 as a varint, with 0 for null; the others use an `N`, with -1
    /// for null.
    fn length<N: Value + Into<i64>>(&mut self) -> Result<Option<usize>, Malformed> {
        let length = if self.flexible {
            i64::from(self.varint()?) - 1
        } else {
            N::read(self)?.into()
        };
        match length {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| Malformed::Length),
        }
    }

    /// Reads a nullable string.
    pub fn string(&mut self) -> Result<Option<&'a str>, Malformed> {
        let Some(len) = self.length::<i16>()? else {
            return Ok(None);
        };
        if len > MAX_STRING_BYTES {
            return Err(Malformed::Length);
        }
        let text = std::str::from_utf8(self.take(len)?);
        text.map(Some).map_err(|_| Malformed::Text)
    }

    /// Reads nullable bytes without copying them.
    pub fn bytes(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        match self.length::<i32>()? {
            Some(len) => self.take(len).map(Some),
            None => Ok(None),
        }
    }

    /// Reads a nullable list.
    pub fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Malformed>,
    ) -> Result<Option<Vec<T>>, Malformed> {
        let Some(count) = self.length::<i32>()? else {
            return Ok(None);
        };
        // Each item takes at least one byte. The declared count is untrusted, so nothing is preallocated.
        if count > self.rest.len() {
            return Err(Malformed::Short);
        }
        self.items += count;
        if self.items > MAX_ITEMS {
            return Err(Malformed::TooMany);
        }
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(Some(items))
    }

    /// Ends a structure: in flexible versions, skips its tagged fields.
    pub fn end(&mut self) -> Result<(), Malformed> {
        if !self.flexible {
            return Ok(());
        }
        for _ in 0..self.varint()? {
            self.varint()?;
            let len = self.varint()?;
            self.take(len as usize)?;
        }
        Ok(())
    }
}

/// Encodes the fields of a message in a given version.
#[derive(Debug)]
pub struct Writer<'a> {
    pub out: &'a mut Vec<u8>,
    pub version: i16,
    pub flexible: bool,
}

impl Writer<'_> {
    pub fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.out.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.out.push(value as u8);
    }

    fn length<N: Value + TryFrom<i64> + Default>(&mut self, length: Option<usize>) {
        let length = length.map_or(-1, |length| length as i64);
        if self.flexible {
            self.varint((length + 1) as u32)
        } else {
            // The conversion does not fail: string lengths fit an `i16`, and response sizes an `i32`.
            N::try_from(length).unwrap_or_default().write(self)
        }
    }

    pub fn string(&mut self, text: Option<&str>) {
        self.length::<i16>(text.map(str::len));
        self.out.extend_from_slice(text.unwrap_or_default().as_bytes());
    }

    pub fn bytes(&mut self, bytes: Option<&[u8]>) {
        self.bytes_length(bytes.map(<[u8]>::len));
        self.out.extend_from_slice(bytes.unwrap_or_default());
    }

    /// Writes only the length of a bytes field; the caller sends the contents separately.
    pub fn bytes_length(&mut self, length: Option<usize>) {
        self.length::<i32>(length);
    }

    pub fn list<T>(&mut self, items: Option<&[T]>, mut item: impl FnMut(&mut Self, &T)) {
        self.length::<i32>(items.map(<[T]>::len));
        items
            .unwrap_or_default()
            .iter()
            .for_each(|element| item(self, element));
    }

    /// Ends a structure: in flexible versions, writes an empty set of tagged fields.
    pub fn end(&mut self) {
        if self.flexible {
            self.out.push(0);
        }
    }
}

/// A type that can be a message field.
pub trait Value: Sized {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed>;
    fn write(&self, writer: &mut Writer<'_>);
}

macro_rules! numbers {
    ($($number:ty)*) => {$(
        impl Value for $number {
            fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
                reader.array().map(Self::from_be_bytes)
            }

            fn write(&self, writer: &mut Writer<'_>) {
                writer.out.extend_from_slice(&self.to_be_bytes());
            }
        }
    )*};
}

numbers!(i8 i16 i32 i64);

impl Value for bool {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        i8::read(reader).map(|byte| byte != 0)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.out.push(u8::from(*self));
    }
}

/// An IEEE 754 double. It is compared by its bits, so that messages stay `Eq`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Float64([u8; 8]);

impl Float64 {
    pub fn new(value: f64) -> Self {
        Self(value.to_be_bytes())
    }

    pub fn get(self) -> f64 {
        f64::from_be_bytes(self.0)
    }
}

impl Value for Float64 {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.array().map(Self)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.out.extend_from_slice(&self.0);
    }
}

/// A UUID, such as a topic ID.
impl Value for [u8; 16] {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.array()
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.out.extend_from_slice(self);
    }
}

impl Value for String {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.string()?.map(Self::from).ok_or(Malformed::Length)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.string(Some(self));
    }
}

impl Value for Option<String> {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(reader.string()?.map(String::from))
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.string(self.as_deref());
    }
}

impl Value for Bytes {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bytes = reader.bytes()?.ok_or(Malformed::Length)?;
        Ok(Self::copy_from_slice(bytes))
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.bytes(Some(self));
    }
}

impl<T: Value> Value for Vec<T> {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.list(T::read)?.ok_or(Malformed::Length)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.list(Some(self), |writer, item| item.write(writer));
    }
}

impl<T: Value> Value for Option<Vec<T>> {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.list(T::read)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.list(self.as_deref(), |writer, item| item.write(writer));
    }
}

/// A nullable structure.
impl<T: Value> Value for Option<Box<T>> {
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        (i8::read(reader)? >= 0)
            .then(|| T::read(reader).map(Box::new))
            .transpose()
    }

    fn write(&self, writer: &mut Writer<'_>) {
        match self {
            Some(value) => {
                1_i8.write(writer);
                value.write(writer);
            }
            None => (-1_i8).write(writer),
        }
    }
}
