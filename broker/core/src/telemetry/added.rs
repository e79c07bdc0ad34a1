//! The `traceparent` and `tracestate` lines that the broker adds to a message.
//!
//! Two spaces after the colon mark a header as added by the broker; no client can produce that form. Any node can therefore
//! remove these headers from a message that would otherwise exceed a size limit.

use super::{TRACEPARENT, TRACESTATE, TraceContext};

const FIRST_LINE: &[u8] = b"NATS/1.0\r\n";
const LINE_END: &[u8] = b"\r\n";
const SEPARATOR: &str = ":  ";

fn lines(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    block.split_inclusive(|byte| *byte == b'\n')
}

/// Whether the broker added this line of a header block.
pub fn is_added_line(line: &[u8]) -> bool {
    [TRACEPARENT, TRACESTATE].iter().any(|name| {
        line.strip_prefix(name.as_bytes())
            .and_then(|rest| rest.strip_prefix(SEPARATOR.as_bytes()))
            .is_some_and(|value| !value.starts_with(b" "))
    })
}

/// Removes the trace headers that the broker added to a header block. Returns `None` if there are none.
pub fn without_added(block: &[u8]) -> Option<Vec<u8>> {
    if !lines(block).any(is_added_line) {
        return None;
    }
    let kept: Vec<_> = lines(block).filter(|line| !is_added_line(line)).collect();
    let is_empty = kept == [FIRST_LINE, LINE_END];
    Some(if is_empty { Vec::new() } else { kept.concat() })
}

/// Whether trace headers can be added to a header block: it must be empty, or well-formed and without a status.
pub(super) fn is_extensible(block: &[u8]) -> bool {
    block.is_empty() || (block.starts_with(FIRST_LINE) && block.ends_with(b"\r\n\r\n"))
}

/// Adds `traceparent` to an [extensible](is_extensible) header block, and `tracestate` unless `state` is
/// empty or the block has one.
pub(super) fn with_context(block: &[u8], context: TraceContext, state: &str) -> Vec<u8> {
    let mut added = format!("{TRACEPARENT}{SEPARATOR}{context}\r\n");
    let is_state = |line: &[u8]| {
        let name = line.split(|byte| *byte == b':').next();
        name.is_some_and(|name| name.eq_ignore_ascii_case(TRACESTATE.as_bytes()))
    };
    if !state.is_empty() && !lines(block).any(is_state) {
        added.extend([TRACESTATE, SEPARATOR, &state.replace('%', "%25"), "\r\n"]);
    }
    let existing = block.strip_suffix(LINE_END).unwrap_or(FIRST_LINE);
    [existing, added.as_bytes(), LINE_END].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_added_can_be_removed() {
        let context = TraceContext::generate();
        for block in [
            "",
            "NATS/1.0\r\na: b\r\n\r\n",
            "NATS/1.0\r\ntracestate: own\r\n\r\n",
        ] {
            let extended = with_context(block.as_bytes(), context, "a=50%");
            assert_eq!(TraceContext::find(&extended), Some(context));
            let has_state = extended.ends_with(b"tracestate:  a=50%25\r\n\r\n");
            assert_eq!(has_state, !block.contains("own"));
            assert_eq!(without_added(&extended).unwrap(), block.as_bytes());
        }
    }

    #[test]
    fn a_clients_own_context_stays() {
        for padding in [0, 1, 3, 6] {
            let block = format!("NATS/1.0\r\ntraceparent:{}x\r\n\r\n", " ".repeat(padding));
            assert_eq!(without_added(block.as_bytes()), None);
        }
    }

    #[test]
    fn a_status_or_a_malformed_block_gets_nothing() {
        for block in ["NATS/1.0 503\r\n\r\n", "NATS/1.0\r\na: b\r\n", "a: b\r\n\r\n"] {
            assert!(!is_extensible(block.as_bytes()), "{block:?}");
        }
    }
}
