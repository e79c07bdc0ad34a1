//! The client that published or received a message.

use std::net::IpAddr;

use super::{Number, SpanBuilder, Text, TraceContext};
use crate::conn::Conn;

/// The size limit above which a `tracestate` is omitted. W3C Trace Context asks to propagate at least this many bytes.
const MAX_STATE_BYTES: usize = 512;

/// What a frontend knows about a connection's client.
#[derive(Clone, Debug, Default)]
pub struct Client {
    /// The client's protocol, as a value of [`Text::Protocol`].
    pub protocol: &'static str,
    /// The name that the client gave itself, or empty.
    pub id: String,
    /// The client's IP address, or `None` for a client inside the broker.
    pub address: Option<IpAddr>,
}

/// The trace headers of an HTTP request that publishes a message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpContext {
    /// The request's trace context, if it has exactly one `traceparent` header and that is valid.
    pub context: Option<TraceContext>,
    /// The request's `tracestate`, in printable ASCII. It is empty if the request has no trace context.
    pub state: String,
}

impl HttpContext {
    /// Takes the values of the request's `traceparent` and `tracestate` headers.
    pub fn new(parents: &[&[u8]], states: &[&[u8]]) -> Self {
        let context = match parents {
            [value] => TraceContext::parse(value),
            _ => None,
        };
        let state = states.join(&b',');
        let state = state.trim_ascii();
        let is_usable = context.is_some() && is_usable_state(state);
        Self {
            context,
            state: String::from_utf8_lossy(if is_usable { state } else { b"" }).into_owned(),
        }
    }
}

/// Whether a `tracestate` is printable and short enough to pass on.
pub(super) fn is_usable_state(state: &[u8]) -> bool {
    state.len() <= MAX_STATE_BYTES && state.iter().all(|byte| (b' '..=b'~').contains(byte))
}

impl SpanBuilder {
    /// Adds the span attributes that identify a connection's client. The client ID is omitted while its
    /// session state is borrowed.
    pub fn client(self, conn: &Conn) -> Self {
        self.client_as(conn, conn.io().client())
    }

    pub(super) fn client_as(self, conn: &Conn, client: Client) -> Self {
        let address = client.address.map(|address| address.to_string());
        self.text(Text::Protocol, client.protocol)
            .text(Text::ClientId, client.id)
            .text(Text::ClientAddress, address.unwrap_or_default())
            .text(Text::User, conn.user().unwrap_or_default().as_bytes())
            .number(Number::Connection, conn.id())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &[u8] = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_state_needs_one_valid_parent_and_printable_text() {
        assert_eq!(HttpContext::new(&[PARENT], &[b"a=1", b"b=2"]).state, "a=1,b=2");
        for parents in [&[][..], &[PARENT, PARENT], &[&PARENT[1..]]] {
            assert_eq!(HttpContext::new(parents, &[b"a=1"]), HttpContext::default());
        }
        for state in [&b"a=1\r\nb: 2"[..], &[b'a'; MAX_STATE_BYTES + 1]] {
            let read = HttpContext::new(&[PARENT], &[state]);
            assert!(read.context.is_some() && read.state.is_empty());
        }
    }
}
