//! Parses the trace headers of a message.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use mainstem_core::subject;
use mainstem_record::headers;
use memchr::memmem::Finder;

const DEST_HEADER: &str = "Nats-Trace-Dest";
const ONLY_HEADER: &str = "Nats-Trace-Only";
/// Set by old nats-server versions. Disables tracing.
const ORIGIN_ACCOUNT_HEADER: &str = "Nats-Trace-Origin-Account";
const FIRST_LINE: &[u8] = b"NATS/1.0\r\n";
/// Destination value that turns tracing off for a message.
const DEST_DISABLED: &str = "trace disabled";

/// A request to trace a message.
#[derive(Debug)]
pub(super) struct TraceRequest {
    /// The subject that reports are published to.
    pub(super) dest: String,
    /// Whether the message is only traced and not delivered.
    pub(super) is_trace_only: bool,
    /// All headers with non-empty values, for inclusion in reports.
    pub(super) header: BTreeMap<String, Vec<String>>,
}

/// Cheap check, run on every message with headers, of whether it may request tracing.
#[inline]
pub(crate) fn may_request_trace(block: &[u8]) -> bool {
    static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(DEST_HEADER));
    block.len() > DEST_HEADER.len() && FINDER.find(block).is_some()
}

impl TraceRequest {
    /// Returns `None` if the headers do not request tracing.
    pub(super) fn parse(block: &[u8]) -> Option<Self> {
        if !block.starts_with(FIRST_LINE) {
            return None;
        }
        let mut header = BTreeMap::<String, Vec<String>>::new();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        for (name, value) in headers::lines(block) {
            let value = value.trim_ascii();
            if !name.is_empty() && !value.is_empty() {
                header.entry(text(name)).or_default().push(text(value));
            }
        }
        let dests = header.get(DEST_HEADER)?;
        if dests.iter().any(|dest| dest == DEST_DISABLED) {
            return None;
        }
        let only = header.get(ONLY_HEADER).and_then(|values| values.first());
        let only = only.map(|value| value.to_ascii_lowercase());
        Some(Self {
            dest: dests.first()?.clone(),
            is_trace_only: matches!(only.as_deref(), Some("1" | "true" | "on")),
            header,
        })
    }

    /// The reason that the message cannot be traced, if any.
    pub(super) fn untraceable_reason(&self) -> Option<String> {
        if let Some(values) = self.header.get(ORIGIN_ACCOUNT_HEADER) {
            let value = values.first().map_or("", String::as_str);
            return Some(format!(
                "Message tracing disabled because of header {ORIGIN_ACCOUNT_HEADER:?} with value={value:?}"
            ));
        }
        let dest = &self.dest;
        (!subject::is_valid_literal(dest.as_bytes()))
            .then(|| format!("Destination {dest:?} is not valid, won't be able to trace events"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &str) -> Option<(String, bool, bool)> {
        let block = format!("NATS/1.0\r\n{lines}\r\n\r\n");
        let wanted = may_request_trace(block.as_bytes());
        let request = TraceRequest::parse(block.as_bytes());
        assert!(wanted || request.is_none());
        request.map(|request| {
            let has_problem = request.untraceable_reason().is_some();
            (request.dest, request.is_trace_only, has_problem)
        })
    }

    #[test]
    fn tracing_requires_a_destination_header() {
        let dest = || "d".to_owned();
        assert_eq!(read("Nats-Trace-Dest:  d "), Some((dest(), false, false)));
        for only in ["1", "true", "ON"] {
            let lines = format!("Nats-Trace-Only: {only}\r\nNats-Trace-Dest: d");
            assert_eq!(read(&lines), Some((dest(), true, false)));
        }
        let not_only = "Nats-Trace-Dest: d\r\nNats-Trace-Only: no";
        assert_eq!(read(not_only), Some((dest(), false, false)));
        for lines in [
            "Nats-Trace-Only: true",
            "nats-trace-dest: d",
            "Nats-Trace-Dest: ",
            "Nats-Trace-Dest: trace disabled",
            "A: Nats-Trace-Dest",
            "traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        ] {
            assert_eq!(read(lines), None, "{lines}");
        }
    }

    #[test]
    fn invalid_destination_or_origin_account_prevents_tracing() {
        let wildcard = read("Nats-Trace-Dest: a.*\r\nNats-Trace-Only: 1");
        assert_eq!(wildcard, Some(("a.*".to_owned(), true, true)));
        let blank = read("Nats-Trace-Dest: a b");
        assert_eq!(blank, Some(("a b".to_owned(), false, true)));
        let old = read("Nats-Trace-Dest: d\r\nNats-Trace-Origin-Account: A");
        assert_eq!(old, Some(("d".to_owned(), false, true)));
    }
}
