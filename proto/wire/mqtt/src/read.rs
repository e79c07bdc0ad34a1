//! Reads MQTT's data types.

use crate::ProtocolError;

type Result<T> = std::result::Result<T, ProtocolError>;

const TRUNCATED: ProtocolError = ProtocolError::malformed("truncated packet");

/// Cursor over the unread part of a packet body.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    #[inline]
    pub(crate) fn new(body: &'a [u8]) -> Self {
        Self { rest: body }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    pub(crate) fn rest(self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    pub(crate) fn bytes(&mut self, len: usize) -> Result<&'a [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(TRUNCATED)?;
        self.rest = rest;
        Ok(bytes)
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(TRUNCATED)?;
        self.rest = rest;
        Ok(*bytes)
    }

    #[inline]
    pub(crate) fn u8(&mut self) -> Result<u8> {
        Ok(self.array::<1>()?[0])
    }

    #[inline]
    pub(crate) fn u16(&mut self) -> Result<u16> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    pub(crate) fn u32(&mut self) -> Result<u32> {
        Ok(u32::from_be_bytes(self.array()?))
    }

    /// Reads a variable byte integer.
    pub(crate) fn var_int(&mut self) -> Result<u32> {
        let (value, len) = var_int(self.rest)?.ok_or(TRUNCATED)?;
        self.rest = &self.rest[len..];
        Ok(value)
    }

    #[inline]
    pub(crate) fn binary(&mut self) -> Result<&'a [u8]> {
        let len = self.u16()?;
        self.bytes(usize::from(len))
    }

    pub(crate) fn text(&mut self) -> Result<&'a str> {
        text(self.binary()?)
    }

    #[inline]
    pub(crate) fn packet_id(&mut self) -> Result<u16> {
        match self.u16()? {
            0 => Err(ProtocolError::protocol("the packet id is 0")),
            id => Ok(id),
        }
    }

    /// Fails if unread bytes remain.
    pub(crate) fn end(self) -> Result<()> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(ProtocolError::malformed("trailing bytes in packet"))
        }
    }
}

fn text(bytes: &[u8]) -> Result<&str> {
    if memchr::memchr(0, bytes).is_some() {
        return Err(ProtocolError::malformed("string contains U+0000"));
    }
    utf8(bytes)
}

#[inline]
pub(crate) fn utf8(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| ProtocolError::malformed("string is not valid UTF-8"))
}

/// Decodes the variable byte integer at the start of `bytes`, returning its value and size. `None` if it is incomplete.
#[inline]
pub(crate) fn var_int(bytes: &[u8]) -> Result<Option<(u32, usize)>> {
    match bytes {
        [] => Ok(None),
        [byte, ..] if byte & 0x80 == 0 => Ok(Some((u32::from(*byte), 1))),
        _ => long_var_int(bytes),
    }
}

fn long_var_int(bytes: &[u8]) -> Result<Option<(u32, usize)>> {
    let mut value = 0;
    for (at, &byte) in bytes.iter().take(4).enumerate() {
        value |= u32::from(byte & 0x7f) << (7 * at);
        if byte == 0 && at > 0 {
            return Err(ProtocolError::malformed(
                "variable byte integer is not minimally encoded",
            ));
        }
        if byte & 0x80 == 0 {
            return Ok(Some((value, at + 1)));
        }
    }
    if bytes.len() < 4 {
        Ok(None)
    } else {
        Err(ProtocolError::malformed(
            "variable byte integer is longer than 4 bytes",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_byte_integers() {
        for (bytes, expected) in [
            (&[0x00][..], Some((0, 1))),
            (&[0x7f, 9], Some((127, 1))),
            (&[0x80, 0x01], Some((128, 2))),
            (&[0xff, 0xff, 0xff, 0x7f], Some((268_435_455, 4))),
            (&[], None),
            (&[0xff, 0xff, 0xff], None),
        ] {
            assert_eq!(var_int(bytes), Ok(expected), "{bytes:x?}");
        }
        for bytes in [
            &[0x80, 0x00][..],
            &[0x80, 0x80, 0x80, 0x80],
            &[0xff, 0xff, 0xff, 0xff, 0x7f],
        ] {
            assert!(var_int(bytes).is_err(), "{bytes:x?}");
        }
    }

    #[test]
    fn strings_refuse_nul_and_invalid_utf8() {
        assert_eq!(text("a\u{feff}ö\u{1}".as_bytes()), Ok("a\u{feff}ö\u{1}"));
        assert!(text(b"a\0").is_err());
        assert!(text(b"\xed\xa0\x80").is_err(), "half a surrogate pair");
    }
}
