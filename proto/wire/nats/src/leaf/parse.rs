//! Parses the frames of a leaf link.

use super::{Frame, Limits, Message, Parsed};
use crate::ProtocolError;
use crate::parse::{message_body, parse_size, trailing_number};

/// Maximum bytes of a control line that an error quotes.
const MAX_QUOTED_BYTES: usize = 128;

/// Parses the first frame of `buf`. No state is kept between calls, so the caller must pass an incomplete frame again from its
/// first byte.
///
/// # Errors
/// The first line is invalid or too long, or a message does not end where its line says.
#[inline]
pub fn parse<'a>(buf: &'a [u8], limits: &Limits) -> Result<Parsed<'a>, ProtocolError> {
    let Some(end) = memchr::memchr(b'\n', &buf[..buf.len().min(limits.max_line)]) else {
        return if buf.len() < limits.max_line {
            Ok(Parsed::Incomplete { total: buf.len() + 1 })
        } else {
            Err(ProtocolError::ControlLine)
        };
    };
    let (has_headers, args) = match &buf[..end] {
        [b'L', b'M', b'S', b'G', b' ', args @ ..] => (false, args),
        [b'H', b'M', b'S', b'G', b' ', args @ ..] => (true, args),
        line => match first_word(line) {
            (verb, args) if verb.eq_ignore_ascii_case(b"LMSG") => (false, args),
            (verb, args) if verb.eq_ignore_ascii_case(b"HMSG") => (true, args),
            _ => return Ok(Parsed::Frame(control(line)?, end + 1)),
        },
    };
    let Some((message, size)) = message_line(args, has_headers) else {
        return Err(bad_arguments(if has_headers { "HMSG" } else { "LMSG" }, args));
    };
    if size > limits.max_payload {
        let subject = message.subject;
        return Ok(Parsed::Frame(Frame::Oversized { subject, size }, end + 1));
    }
    Ok(match message_body(buf, end + 1, size)? {
        Some((body, len)) => Parsed::Frame(Frame::Message(Message { body, ..message }), len),
        None => Parsed::Incomplete {
            total: end + size + 3,
        },
    })
}

/// Parses `SUBJECT [REPLY | + REPLY QUEUE... | | QUEUE...] [HEADER_SIZE] SIZE` into a message without its body, and the size.
#[inline]
fn message_line(args: &[u8], has_headers: bool) -> Option<(Message<'_>, usize)> {
    let (names, size) = last_number(args)?;
    let (names, header_len) = if has_headers {
        last_number(names)?
    } else {
        (names, 0)
    };
    let (subject, rest) = first_word(names);
    let (reply, queues) = match first_word(rest) {
        (reply, queues @ []) => (reply, queues),
        ([b'+'], rest) => first_word(rest),
        ([b'|'], queues) => (&queues[..0], queues),
        _ => return None,
    };
    let message = Message {
        subject,
        reply,
        queues,
        header_len,
        body: &[],
    };
    (!subject.is_empty() && header_len <= size).then_some((message, size))
}

#[cold]
fn control(line: &[u8]) -> Result<Frame<'_>, ProtocolError> {
    let verb_len = line.iter().position(|byte| is_blank(*byte) || *byte == b'{');
    let (verb, args) = line.split_at(verb_len.unwrap_or(line.len()));
    let args = trim_start(trim_end(args));
    let is = |name: &str| verb.eq_ignore_ascii_case(name.as_bytes());
    let mut words = words(args);
    let words = (words.next(), words.next(), words.next(), words.next());
    if is("LS+") {
        let interest = match words {
            (Some(subject), None, ..) => Some((subject, None, 1)),
            (Some(subject), queue, Some(weight), None) => parse_size(weight).map(|n| (subject, queue, n)),
            _ => None,
        };
        let (subject, queue, weight) = interest.ok_or_else(|| bad_arguments("LS+", args))?;
        // The weight has at most nine digits, so it fits in a `u32`.
        let weight = weight as u32;
        Ok(Frame::Subscribe {
            subject,
            queue,
            weight,
        })
    } else if is("LS-") {
        match words {
            (Some(subject), queue, None, _) => Ok(Frame::Unsubscribe { subject, queue }),
            _ => Err(bad_arguments("LS-", args)),
        }
    } else if is("-ERR") {
        let unquoted = args.strip_prefix(b"'").and_then(|text| text.strip_suffix(b"'"));
        Ok(Frame::Error(unquoted.unwrap_or(args)))
    } else {
        let frames = [
            ("CONNECT", Frame::Connect(args)),
            ("INFO", Frame::Info(args)),
            ("PING", Frame::Ping),
            ("PONG", Frame::Pong),
            ("+OK", Frame::Ok),
        ];
        let found = frames.into_iter().find(|(name, _)| is(name));
        found
            .map(|(_, frame)| frame)
            .ok_or(ProtocolError::UnknownOperation)
    }
}

#[inline]
fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r')
}

pub(super) fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    text.split(|byte| is_blank(*byte)).filter(|word| !word.is_empty())
}

#[inline]
fn trim_start(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|byte| is_blank(**byte)).count()..]
}

#[inline]
fn trim_end(text: &[u8]) -> &[u8] {
    &text[..text.len() - text.iter().rev().take_while(|byte| is_blank(**byte)).count()]
}

/// Returns the first word, and the text from the second on.
#[inline]
fn first_word(text: &[u8]) -> (&[u8], &[u8]) {
    let text = trim_start(text);
    if text.is_empty() {
        return (text, text);
    }
    let (word, rest) = text.split_at(memchr::memchr3(b' ', b'\t', b'\r', text).unwrap_or(text.len()));
    (word, trim_start(rest))
}

/// Returns the text before the last word, and that word's value.
#[inline]
fn last_number(text: &[u8]) -> Option<(&[u8], usize)> {
    let text = trim_end(text);
    let (value, digits) = trailing_number(text)?;
    let (separator, rest) = text[..text.len() - digits].split_last()?;
    is_blank(*separator).then(|| (trim_end(rest), value))
}

#[cold]
fn bad_arguments(verb: &'static str, args: &[u8]) -> ProtocolError {
    ProtocolError::Arguments {
        verb,
        argument: String::from_utf8_lossy(&args[..args.len().min(MAX_QUOTED_BYTES)]).into_owned(),
    }
}
