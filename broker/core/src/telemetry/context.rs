//! W3C trace contexts, and the span IDs that any node can derive.

use std::fmt;

/// The name of the header that holds a W3C trace context.
pub const TRACEPARENT: &str = "traceparent";
/// The name of the header that holds vendors' data about a trace context.
pub const TRACESTATE: &str = "tracestate";

/// The length of a version 00 `traceparent`.
const TEXT_BYTES: usize = 55;
const SAMPLED: u8 = 1;

/// Identifies a trace. Never zero. Displayed as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TraceId(pub u128);

/// Identifies a span within its trace. Never zero. Displayed as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SpanId(pub u64);

impl SpanId {
    pub fn random() -> Self {
        Self(rand::random::<u64>().max(1))
    }
}

/// A position in a trace. Displayed as the value of a `traceparent` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    pub trace: TraceId,
    pub span: SpanId,
    pub flags: u8,
}

impl TraceContext {
    /// Starts a sampled trace.
    pub fn generate() -> Self {
        Self {
            trace: TraceId(rand::random::<u128>().max(1)),
            span: SpanId::random(),
            flags: SAMPLED,
        }
    }

    /// Parses a `traceparent` value. Of a later version, only the fields of version 00 are read.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let (text, rest) = value.trim_ascii().split_at_checked(TEXT_BYTES)?;
        let ends_well = match hexadecimal(&text[..2])? {
            0 => rest.is_empty(),
            0xff => false,
            _ => matches!(rest, [] | [b'-', ..]),
        };
        if !ends_well || [text[2], text[35], text[52]] != *b"---" {
            return None;
        }
        Some(Self {
            trace: TraceId(hexadecimal(&text[3..35]).filter(|id| *id != 0)?),
            span: SpanId(hexadecimal(&text[36..52]).filter(|id| *id != 0)? as u64),
            flags: hexadecimal(&text[53..])? as u8,
        })
    }

    /// Returns the trace context in a NATS header block, sampled or not. Only the first `traceparent` counts.
    pub fn find(headers: &[u8]) -> Option<Self> {
        Self::parse(find_traceparent(headers)?)
    }

    /// Returns the trace context in a NATS header block, if span export is enabled and the trace is sampled.
    #[inline]
    pub fn sampled(headers: &[u8]) -> Option<Self> {
        if !super::is_enabled() || headers.len() < TEXT_BYTES {
            return None;
        }
        Self::parse_sampled(find_traceparent(headers)?)
    }

    /// Parses a `traceparent` value if it is sampled. Most are not, so the flag is read first.
    #[inline]
    pub fn parse_sampled(value: &[u8]) -> Option<Self> {
        let flags = DIGITS[usize::from(*value.trim_ascii().get(TEXT_BYTES - 1)?)];
        if flags & SAMPLED == 0 {
            return None;
        }
        Self::parse(value)
    }

    pub fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }

    /// The context of another span of this trace.
    pub fn with_span(self, span: SpanId) -> Self {
        Self { span, ..self }
    }

    /// Derives the trace context of the `commit` span, which records that a message was stored at `sequence` in `stream`.
    pub fn commit(self, account: &str, stream: &str, sequence: u64) -> Self {
        let trace = self.trace.0.to_be_bytes();
        let sequence = sequence.to_be_bytes();
        self.with_span(derive(&[
            &trace,
            account.as_bytes(),
            stream.as_bytes(),
            &sequence,
        ]))
    }

    /// Derives the trace context of a message's `count`th delivery to `consumer`. `self` must be its
    /// [commit](Self::commit) context.
    pub fn delivery(self, consumer: &str, count: u64) -> Self {
        let commit = self.span.0.to_be_bytes();
        self.with_span(derive(&[&commit, consumer.as_bytes(), &count.to_be_bytes()]))
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:032x}", self.0)
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

impl fmt::Display for TraceContext {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "00-{}-{}-{:02x}", self.trace, self.span, self.flags)
    }
}

/// Returns the value of the first `traceparent` in a NATS header block, valid or not, whatever the case of its name.
pub fn find_traceparent(headers: &[u8]) -> Option<&[u8]> {
    let ends = memchr::memchr_iter(b'\n', headers).filter(|end| headers[..*end].ends_with(b"\r"));
    let lines = ends.scan(0, |start, end| {
        Some(&headers[std::mem::replace(start, end + 1)..end - 1])
    });
    lines
        .skip(1)
        .take_while(|line| !line.is_empty())
        .find_map(|line| {
            let (name, rest) = line.split_at_checked(TRACEPARENT.len())?;
            let value = rest.strip_prefix(b":")?;
            name.eq_ignore_ascii_case(TRACEPARENT.as_bytes())
                .then(|| value.trim_ascii())
        })
}

/// The value of each lowercase hexadecimal digit, and `u8::MAX` for other bytes. Branches on random digits would be mispredicted.
static DIGITS: [u8; 256] = {
    let mut digits = [u8::MAX; 256];
    let mut value = 0;
    while value < 16 {
        digits[b"0123456789abcdef"[value] as usize] = value as u8;
        value += 1;
    }
    digits
};

/// Parses up to 32 lowercase hexadecimal digits.
fn hexadecimal(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |number: u128, digit| {
        let digit = DIGITS[usize::from(*digit)];
        (digit != u8::MAX).then(|| number << 4 | u128::from(digit))
    })
}

/// Hashes `parts` with FNV-1a and SplitMix64's finalizer. Nodes of different releases must agree on the result.
pub(super) fn derive(parts: &[&[u8]]) -> SpanId {
    let step = |hash: u64, value: u64| (hash ^ value).wrapping_mul(0x0100_0000_01b3);
    let mut hash = 0xcbf2_9ce4_8422_2325;
    for part in parts {
        hash = step(hash, part.len() as u64);
        hash = part.iter().fold(hash, |hash, byte| step(hash, (*byte).into()));
    }
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    SpanId((hash ^ (hash >> 31)).max(1))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VALUE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn parse(value: &str) -> Option<TraceContext> {
        TraceContext::parse(value.as_bytes())
    }

    #[test]
    fn malformed_values_are_rejected() {
        for value in [
            &VALUE[..54],
            &format!("{VALUE}-more"),
            &VALUE.to_uppercase(),
            &VALUE.replacen("00", "ff", 1),
            &VALUE.replacen('-', "_", 1),
            &VALUE.replace("-4b", "-+b"),
            &VALUE.replace("00f067aa0ba902b7", &"0".repeat(16)),
            &VALUE.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
            &format!("01{}x", &VALUE[2..]),
        ] {
            assert_eq!(parse(value), None, "{value}");
        }
    }

    #[test]
    fn a_later_version_may_have_more_fields() {
        assert_eq!(
            parse(&format!("01{}-more", &VALUE[2..])).unwrap().to_string(),
            VALUE
        );
    }

    #[test]
    fn only_the_first_header_with_the_whole_name_counts() {
        let find = |lines: &str| TraceContext::find(format!("NATS/1.0\r\n{lines}\r\n\r\n").as_bytes());
        assert!(
            find(&format!("a: b\r\nTraceParent:    {VALUE}"))
                .unwrap()
                .is_sampled()
        );
        for before in ["traceparent: x\r\n", "x-", "a: b\n", "a: ", "\r\n"] {
            assert_eq!(find(&format!("{before}traceparent: {VALUE}")), None, "{before:?}");
        }
    }

    #[test]
    fn derived_ids_depend_on_every_part_and_never_change() {
        let context = parse(VALUE).unwrap();
        let commit = context.commit("A", "ORDERS", 7);
        assert_eq!(commit.span.to_string(), "c4149ba38dc11110");
        let ids = [
            commit,
            context.commit("AO", "RDERS", 7),
            context.commit("A", "ORDERS", 8),
            TraceContext::generate().commit("A", "ORDERS", 7),
            commit.delivery("c", 1),
            commit.delivery("c", 2),
            commit.delivery("d", 1),
        ];
        let distinct: std::collections::HashSet<_> = ids.iter().map(|context| context.span).collect();
        assert_eq!(distinct.len(), ids.len());
    }

    proptest! {
        #[test]
        fn contexts_round_trip(trace in 1u128.., span in 1u64.., flags: u8) {
            let context = TraceContext { trace: TraceId(trace), span: SpanId(span), flags };
            prop_assert_eq!(parse(&context.to_string()), Some(context));
        }

        #[test]
        fn a_context_is_found_only_where_its_text_is(block in "(\r|\n|\r\n|traceparent:| |00-|[0-9a-f]{16}|-|-01){0,24}") {
            if let Some(context) = TraceContext::find(block.as_bytes()) {
                prop_assert!(block.contains(&context.to_string()[2..]));
            }
        }
    }
}
