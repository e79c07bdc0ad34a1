//! A lenient reader for packets that may be truncated.

/// The unread remainder of a packet.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

/// Identifiers of properties that a trace shows.
pub(super) mod id {
    pub(crate) const REASON: u8 = 0x1f;
    pub(crate) const TOPIC_ALIAS: u8 = 0x23;
}

impl<'a> Reader<'a> {
    pub(super) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    pub(super) fn u8(&mut self) -> Option<u8> {
        self.take(1).map(|byte| byte[0])
    }

    pub(super) fn u16(&mut self) -> Option<u16> {
        self.take(2).map(|bytes| u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    pub(super) fn variable_int(&mut self) -> Option<usize> {
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.u8()?;
            length |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(length);
            }
        }
        None
    }

    /// Reads a length-prefixed field, or as much of it as was captured.
    pub(super) fn field(&mut self) -> Option<&'a [u8]> {
        let length = usize::from(self.u16()?);
        self.take(length.min(self.0.len()))
    }

    pub(super) fn text(&mut self) -> Option<String> {
        self.field()
            .map(|field| String::from_utf8_lossy(field).into_owned())
    }

    /// Consumes the property block and returns a reader for it.
    pub(super) fn properties(&mut self) -> Option<Self> {
        let length = self.variable_int()?;
        self.take(length.min(self.0.len())).map(Self)
    }

    /// Finds a property's value. The reader must come from [`Self::properties`].
    pub(super) fn property(mut self, wanted: u8) -> Option<&'a [u8]> {
        loop {
            let id = self.u8()?;
            let value = match id {
                0x01 | 0x17 | 0x19 | 0x24 | 0x25 | 0x28..=0x2a => self.take(1)?,
                0x13 | 0x21..=0x23 => self.take(2)?,
                0x02 | 0x11 | 0x18 | 0x27 => self.take(4)?,
                0x0b => {
                    self.variable_int()?;
                    b""
                }
                0x26 => {
                    self.field()?;
                    self.field()?
                }
                0x03 | 0x08 | 0x09 | 0x12 | 0x15 | 0x16 | 0x1a | 0x1c | 0x1f => self.field()?,
                _ => return None,
            };
            if id == wanted {
                return Some(value);
            }
        }
    }
}
