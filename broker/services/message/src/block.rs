//! Reads and writes header blocks with tagged lines. The README describes the format.

use std::borrow::Cow;

use crate::escape::{self, Part};
use crate::table::{self, MQTT_CORRELATION};

pub(crate) const FIRST_LINE: &[u8] = b"NATS/1.0\r\n";
pub(crate) const LINE_END: &[u8] = b"\r\n";
pub(crate) const LITERAL_PADDING: &[u8] = b"    ";

/// The escaped prefix that earlier releases wrote for a user property whose name starts with `MQTT-`.
const ESCAPED_MQTT: &[u8] = b"%4DQTT-";

/// A line's origin and encoding, indicated by the padding after its colon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tag {
    Plain,
    Property,
    User,
    Literal,
}

impl Tag {
    /// Whether a reserved header name on a line with this tag has its special meaning. Encoders never tag a user header with a
    /// reserved name as `Plain`.
    pub(crate) fn is_trusted(self) -> bool {
        matches!(self, Self::Plain | Self::Property)
    }
}

/// An encoded line.
#[derive(Clone, Copy)]
pub(crate) struct Line<'a> {
    pub(crate) name: &'a [u8],
    /// Everything between the colon and the line end.
    pub(crate) rest: &'a [u8],
}

impl<'a> Line<'a> {
    /// Parses one of the pieces from [`split`].
    pub(crate) fn parse(piece: &'a [u8]) -> Option<Self> {
        let line = piece.strip_suffix(LINE_END)?;
        let colon = line.iter().position(|&byte| byte == b':')?;
        Some(Self {
            name: &line[..colon],
            rest: &line[colon + 1..],
        })
    }

    fn padding(self) -> usize {
        self.rest.iter().take_while(|&&byte| byte == b' ').count()
    }

    /// Derives the tag from the number of spaces after the colon. Padding that no encoder would write counts as `Plain`: an
    /// earlier release stored the line as a NATS client sent it.
    pub(crate) fn tag(self) -> Tag {
        let Self { name, rest } = self;
        match self.padding() {
            2 if table::is_property(name) || crate::deaths::is_history(name) || table::is_context(name) => {
                Tag::Property
            }
            3 if table::is_property(name) || name.contains(&b'%') || rest.contains(&b'%') => Tag::User,
            4.. if (Self {
                name,
                rest: &rest[LITERAL_PADDING.len()..],
            })
            .is_ambiguous() =>
            {
                Tag::Literal
            }
            _ => Tag::Plain,
        }
    }

    pub(crate) fn raw_value(self) -> &'a [u8] {
        &self.rest[self.padding()..]
    }

    pub(crate) fn is(self, name: &str) -> bool {
        self.name == name.as_bytes()
    }

    pub(crate) fn is_trusted(self, name: &str) -> bool {
        self.is(name) && self.tag().is_trusted()
    }

    /// Whether a client's line would be misread without the `Literal` tag.
    pub(crate) fn is_ambiguous(self) -> bool {
        self.padding() > 1
            || table::is_reserved(self.name)
            || self.name.contains(&b'%')
            || escape::has_plain_escape(self.rest)
    }

    pub(crate) fn decode(self) -> Header<'a> {
        let name = self.name;
        let value = self.raw_value();
        let (tag, name, value) = match self.tag() {
            Tag::Plain if name.starts_with(ESCAPED_MQTT) => {
                let name = [b"M", &*escape::decode_plain(&name[3..])].concat();
                (Tag::User, name.into(), escape::decode_plain(value))
            }
            Tag::Plain => (
                Tag::Plain,
                escape::decode_plain(name),
                escape::decode_plain(value),
            ),
            Tag::Literal if self.is(MQTT_CORRELATION) => (Tag::Literal, name.into(), escape::decode(value)),
            Tag::Literal => (Tag::Literal, name.into(), value.into()),
            tag => (tag, escape::decode(name), escape::decode(value)),
        };
        Header { tag, name, value }
    }
}

/// A decoded line.
#[derive(Clone, Debug)]
pub(crate) struct Header<'a> {
    pub(crate) tag: Tag,
    pub(crate) name: Cow<'a, [u8]>,
    pub(crate) value: Cow<'a, [u8]>,
}

impl Header<'_> {
    pub(crate) fn is(&self, name: &str) -> bool {
        *self.name == *name.as_bytes()
    }

    pub(crate) fn is_trusted(&self, name: &str) -> bool {
        self.tag.is_trusted() && self.is(name)
    }

    pub(crate) fn number<N: std::str::FromStr>(&self) -> Option<N> {
        std::str::from_utf8(&self.value).ok()?.trim().parse().ok()
    }
}

/// Splits a block after each line end. The pieces cover all of it, even if it is malformed.
pub(crate) fn split(mut block: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let end = memchr::memchr_iter(b'\n', block).find(|&at| at > 0 && block[at - 1] == b'\r');
        let (piece, rest) = block.split_at(end.map_or(block.len(), |at| at + 1));
        block = rest;
        (!piece.is_empty()).then_some(piece)
    })
}

pub(crate) fn lines(block: &[u8]) -> impl Iterator<Item = Line<'_>> {
    split(block)
        .skip(1)
        .take_while(|piece| *piece != LINE_END)
        .filter_map(Line::parse)
}

pub(crate) fn headers(block: &[u8]) -> impl Iterator<Item = Header<'_>> {
    lines(block).map(Line::decode)
}

/// Returns the first header called `name` whose tag is trusted, that is, which is not a user header.
pub(crate) fn find_trusted<'a>(block: &'a [u8], name: &str) -> Option<Header<'a>> {
    lines(block).find(|line| line.is_trusted(name)).map(Line::decode)
}

/// Builds a block. Without lines, the block is empty.
#[derive(Default)]
pub(crate) struct Writer(Vec<u8>);

impl Writer {
    /// Starts with the lines of `block`, except those that `remove` selects.
    pub(crate) fn without(block: &[u8], remove: impl Fn(Line<'_>) -> bool) -> Self {
        let mut writer = Self(Vec::with_capacity(block.len() + 96));
        lines(block)
            .filter(|line| !remove(*line))
            .for_each(|line| writer.copy(line));
        writer
    }

    fn write_line(&mut self, name: &[u8], padding: &[u8], value: &[u8]) {
        if self.0.is_empty() {
            self.0.reserve(64);
            self.0.extend_from_slice(FIRST_LINE);
        }
        for part in [name, b":", padding, value, LINE_END] {
            self.0.extend_from_slice(part);
        }
    }

    pub(crate) fn copy(&mut self, line: Line<'_>) {
        self.write_line(line.name, b"", line.rest);
    }

    /// Adds a broker-generated value that needs neither encoding nor conversion.
    pub(crate) fn write_plain(&mut self, name: &str, value: impl AsRef<[u8]>) {
        self.write_line(name.as_bytes(), b" ", value.as_ref());
    }

    pub(crate) fn write_property(&mut self, name: &str, value: impl AsRef<[u8]>) {
        let part = if name == MQTT_CORRELATION {
            Part::Binary
        } else {
            Part::Value
        };
        self.write_line(name.as_bytes(), b"  ", &escape::encode(value.as_ref(), part));
    }

    /// Like [`write_property`](Self::write_property), for a value that has no byte to escape.
    pub(crate) fn write_base64(&mut self, name: &str, value: &str) {
        self.write_line(name.as_bytes(), b"  ", value.as_bytes());
    }

    pub(crate) fn write_user(&mut self, name: &[u8], value: &[u8]) {
        let mut encoded = (
            escape::encode(name, Part::Name),
            escape::encode(value, Part::Value),
        );
        if table::has_reserved_prefix(name) {
            // Earlier releases ignore the tag.
            encoded.0.to_mut().splice(..1, escape::percent_escape(name[0]));
        }
        let is_plain = matches!(encoded, (Cow::Borrowed(_), Cow::Borrowed(_))) && !table::is_property(name);
        self.write_line(&encoded.0, if is_plain { b" " } else { b"   " }, &encoded.1);
    }

    /// Adds a printable header as if a NATS client had sent it.
    pub(crate) fn write_literal(&mut self, name: &[u8], value: &[u8]) {
        let is_ambiguous = Line { name, rest: value }.is_ambiguous();
        self.write_line(name, if is_ambiguous { b"     " } else { b" " }, value);
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        if !self.0.is_empty() {
            self.0.extend_from_slice(LINE_END);
        }
        self.0
    }
}
