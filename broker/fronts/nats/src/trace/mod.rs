//! Protocol tracing: logs incoming and outgoing commands in nats-server's format.
//!
//! Outgoing lines are parsed from the bytes written to the socket. While tracing is off, it costs one log level check per read
//! and per write.

mod connect;
mod written;

use std::fmt::Display;
use std::io::IoSlice;

use mainstem_core::Conn;
use wire_nats::Command;

use crate::config::TraceConfig;
use crate::connection::Connection;
use crate::quote::quote;

pub(crate) use written::FrameAssembler;

/// Whether the log level enables protocol tracing.
#[inline]
pub(crate) fn is_enabled() -> bool {
    tracing::enabled!(tracing::Level::TRACE)
}

/// Logs an incoming command. `bytes` is its complete wire form.
#[cold]
pub(crate) fn log_incoming(connection: &Connection, conn: &Conn, command: Command<'_>, bytes: &[u8]) {
    let log = |line: &dyn Display| tracing::trace!("{} - <<- {line}", connection.label(conn));
    match command {
        Command::Publish(message) => {
            let verb = if message.has_header { "HPUB" } else { "PUB" };
            log(&format_args!("[{verb} {}]", argument(bytes)));
            let config = connection.local.front.config.load().trace;
            if let Some(payload) = payload_line(&config, message.body, message.header_len) {
                log(&payload);
            }
        }
        Command::Connect(json) => log(&format_args!("[CONNECT {}]", connect::without_secrets(json))),
        Command::Subscribe { .. } => log(&format_args!("[SUB {}]", argument(bytes))),
        Command::Unsubscribe { .. } => log(&format_args!("[UNSUB {}]", argument(bytes))),
        Command::Ping => log(&"[PING]"),
        Command::Pong => log(&"[PONG]"),
        Command::Info(_) | Command::Error(_) | Command::Ignored => {}
    }
}

/// Logs the frames completed by a write of the first `count` bytes of `slices`.
#[cold]
pub(crate) fn log_outgoing(connection: &Connection, slices: &[IoSlice<'_>], count: usize) {
    let Some(conn) = connection.conn() else { return };
    let label = connection.label(&conn);
    let config = connection.local.front.config.load().trace;
    let mut traced = connection.local.state.0.borrow_mut();
    let written = traced.entry(conn.id()).or_default();
    written.add(slices, count, &config, |line| {
        tracing::trace!("{label} - ->> {line}")
    });
}

/// Logs that a subscription has ended.
#[cold]
pub(crate) fn log_unsubscribed(connection: &Connection, sid: &[u8]) {
    if let Some(conn) = connection.conn() {
        let sid = escape_for_terminal(sid);
        tracing::trace!("{} - <-> [DELSUB {sid}]", connection.label(&conn));
    }
}

/// The command's first line without its verb.
fn argument(bytes: &[u8]) -> String {
    let end = bytes
        .iter()
        .position(|&byte| byte == b'\n')
        .unwrap_or(bytes.len());
    let line = bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]);
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t');
    let verb = line.iter().position(is_blank).unwrap_or(line.len());
    let blanks = line[verb..].iter().take_while(|byte| is_blank(byte)).count();
    escape_for_terminal(&line[verb + blanks..])
}

/// Converts client bytes to text, escaping control characters so that they cannot affect a terminal.
fn escape_for_terminal(bytes: &[u8]) -> String {
    let mut escaped = String::with_capacity(bytes.len());
    for character in String::from_utf8_lossy(bytes).chars() {
        if character.is_control() {
            escaped.extend(character.escape_default())
        } else {
            escaped.push(character)
        }
    }
    escaped
}

/// Formats a payload line, truncated as configured. Returns `None` if there is nothing to log.
fn payload_line(config: &TraceConfig, body: &[u8], header_len: usize) -> Option<String> {
    let logged = if config.headers_only {
        body[..header_len].strip_suffix(b"\r\n\r\n")?
    } else {
        body
    };
    if logged.is_empty() {
        return None;
    }
    let limit = config.max_payload_bytes;
    Some(if limit > 0 && logged.len() > limit {
        let quoted = quote(&logged[..limit]);
        format!("MSG_PAYLOAD: [{}...\"]", &quoted[..quoted.len() - 1])
    } else {
        format!("MSG_PAYLOAD: [{}]", quote(logged))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_are_logged_verbatim_except_control_characters() {
        for (command, expected) in [
            ("PUB  a   rep  2\r\nhi\r\n", "a   rep  2"),
            ("sub a 1\r\n", "a 1"),
            ("SUB a\x1b[31m 1\n", "a\\u{1b}[31m 1"),
            ("UNSUB \"a\\ 1\r\n", "\"a\\ 1"),
        ] {
            assert_eq!(argument(command.as_bytes()), expected);
        }
    }

    #[test]
    fn payloads_are_quoted_and_truncated() {
        let render = |headers_only, max_payload_bytes, body: &[u8], header_len| {
            let config = TraceConfig {
                headers_only,
                max_payload_bytes,
            };
            payload_line(&config, body, header_len)
        };
        let plain = render(false, 0, b"\x00\"\xff", 0);
        assert_eq!(plain.as_deref(), Some(r#"MSG_PAYLOAD: ["\x00\"\xff"]"#));
        let truncated = render(false, 3, b"hello", 0);
        assert_eq!(truncated.as_deref(), Some(r#"MSG_PAYLOAD: ["hel..."]"#));
        assert_eq!(render(false, 0, b"", 0), None);
        assert_eq!(render(true, 0, b"hello", 0), None);
        let headers = b"NATS/1.0\r\nA: b\r\n\r\nhello";
        let headers = render(true, 0, headers, headers.len() - 5);
        assert_eq!(headers.as_deref(), Some(r#"MSG_PAYLOAD: ["NATS/1.0\r\nA: b"]"#));
    }
}
