//! Reads the big-endian fields of AMQP and Kafka frames.

use anyhow::{Context, Result, bail};

pub(crate) struct Cursor<'a>(pub(crate) &'a [u8]);

impl<'a> Cursor<'a> {
    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [u8]> {
        self.0.split_off(..count).context("truncated frame")
    }

    /// Reads an unsigned integer of `width` bytes.
    pub(crate) fn number(&mut self, width: usize) -> Result<u64> {
        let bytes = self.take(width)?.iter();
        Ok(bytes.fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    /// Reads bytes with a length prefix of `width` bytes. Kafka's null reads as empty.
    pub(crate) fn bytes(&mut self, width: usize) -> Result<&'a [u8]> {
        match (width, self.number(width)?) {
            (2, 0xFFFF) | (4, 0xFFFF_FFFF) => Ok(&[]),
            (_, length) => self.take(length as usize),
        }
    }

    /// Reads a zigzag varint.
    pub(crate) fn varint(&mut self) -> Result<i64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.number(1)?;
            value |= (byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok((value >> 1) as i64 ^ -((value & 1) as i64));
            }
        }
        bail!("varint is too long")
    }

    /// Reads bytes with a varint length prefix. Null reads as empty.
    pub(crate) fn var_bytes(&mut self) -> Result<&'a [u8]> {
        let length = self.varint()?.max(0);
        self.take(length as usize)
    }
}
