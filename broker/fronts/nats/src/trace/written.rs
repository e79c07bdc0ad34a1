//! Reassembles frames from the bytes written to a socket, for tracing.

use std::io::IoSlice;

use super::{escape_for_terminal, payload_line};
use crate::config::TraceConfig;

/// Bytes written to one connection that do not form a complete frame yet. Holds at most one message plus one write.
#[derive(Debug, Default)]
pub(crate) struct FrameAssembler(Vec<u8>);

impl FrameAssembler {
    /// Appends the first `count` bytes of `slices`, and logs each completed frame and its payload.
    pub(crate) fn add(
        &mut self,
        slices: &[IoSlice<'_>],
        mut count: usize,
        config: &TraceConfig,
        mut log: impl FnMut(&str),
    ) {
        for slice in slices {
            let part = &slice[..slice.len().min(count)];
            count -= part.len();
            self.0.extend_from_slice(part);
        }
        let mut done = 0;
        while let Some(len) = log_frame(&self.0[done..], config, &mut log) {
            done += len;
        }
        self.0.drain(..done);
        if self.0.is_empty() {
            self.0 = Vec::new();
        }
    }
}

/// Logs the first frame and returns its length, or `None` if it is incomplete.
fn log_frame(bytes: &[u8], config: &TraceConfig, log: &mut impl FnMut(&str)) -> Option<usize> {
    let end = bytes.iter().position(|&byte| byte == b'\n')? + 1;
    let line = bytes[..end].trim_ascii_end();
    let verb = line.split(|&byte| byte == b' ').next().unwrap_or_default();
    match verb {
        b"MSG" | b"HMSG" => {
            let mut numbers = line.rsplit(|&byte| byte == b' ');
            let mut number = || std::str::from_utf8(numbers.next()?).ok()?.parse::<usize>().ok();
            let size = number().unwrap_or(0);
            let header_len = match verb {
                b"HMSG" => number().unwrap_or(0).min(size),
                _ => 0,
            };
            let frame_len = end + size + 2;
            let body = bytes.get(..frame_len)?.get(end..end + size)?;
            log(&format!("[{}]", escape_for_terminal(line)));
            if let Some(payload) = payload_line(config, body, header_len) {
                log(&payload);
            }
            return Some(frame_len);
        }
        b"+OK" => log("[OK]"),
        b"-ERR" => {
            let error = line[verb.len()..].trim_ascii();
            let error = error.strip_prefix(b"'").unwrap_or(error);
            let error = error.strip_suffix(b"'").unwrap_or(error);
            log(&format!("[-ERR {}]", escape_for_terminal(error)));
        }
        b"PING" | b"PONG" => log(&format!("[{}]", escape_for_terminal(verb))),
        // Skip INFO, and the rest of a message if tracing was enabled in the middle of it.
        _ => {}
    }
    Some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_found_for_any_split_of_the_writes() {
        let bytes =
            b"INFO {} \r\n+OK\r\nMSG a 1 5\r\nhello\r\nPONG\r\nHMSG a 1 r 12 14\r\nNATS/1.0\r\n\r\nhi\r\n\
                      -ERR 'Invalid Subject'\r\nMSG a 1 0\r\n\r\nPING\r\n";
        let expected = [
            "[OK]",
            "[MSG a 1 5]",
            "MSG_PAYLOAD: [\"hello\"]",
            "[PONG]",
            "[HMSG a 1 r 12 14]",
            "MSG_PAYLOAD: [\"NATS/1.0\\r\\n\\r\\nhi\"]",
            "[-ERR Invalid Subject]",
            "[MSG a 1 0]",
            "[PING]",
        ];
        for size in [1, 2, 7, bytes.len()] {
            let mut assembler = FrameAssembler::default();
            let mut lines = Vec::new();
            for part in bytes.chunks(size) {
                // The second slice stands for bytes that the socket did not accept.
                let slices = [IoSlice::new(part), IoSlice::new(b"later")];
                assembler.add(&slices, part.len(), &TraceConfig::default(), |line| {
                    lines.push(line.to_owned());
                });
            }
            assert_eq!(lines, expected, "{size}");
            assert!(assembler.0.is_empty());
        }
    }
}
