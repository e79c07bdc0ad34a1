//! `--lines`: publishes each line of standard input as a message.
//!
//! Lines travel in batches, one batch at a time, which keeps them in order and bounds memory.

use std::io::{BufRead as _, BufReader, Read};

use anyhow::{Error, Result, anyhow, ensure};
use serde_json::json;
use tokio::sync::mpsc;

use crate::{Server, describe, print};

const MAX_BATCH_LINES: usize = 1_000;
/// The size at which a batch of input lines is sent. A batch can reach twice this size, or more if it is a single line.
const BATCH_BYTES: usize = 64 << 10;

pub type Line = Vec<u8>;

/// The outcome of a batch in which a line failed.
pub struct FailedLine {
    /// The first line that failed, as an index into the batch. All earlier lines succeeded.
    pub index: usize,
    pub error: Error,
    /// The number of lines sent after the failed line. `later_confirmed` counts how many of them succeeded.
    pub later_sent: usize,
    pub later_confirmed: usize,
}

impl FailedLine {
    /// Builds the outcome of a batch in which the line at `index` failed and no later line was sent.
    pub fn at(index: usize, error: Error) -> Self {
        Self {
            index,
            error,
            later_sent: 0,
            later_confirmed: 0,
        }
    }

    fn report(&self, earlier_batches: usize, done: &str) -> Error {
        let before = earlier_batches + self.index;
        let line = before + 1;
        let count = print::count(before as u64, "message", "messages");
        let confirmed = self.later_confirmed;
        let later = match self.later_sent {
            0 => String::new(),
            sent => format!(
                "; the input up to line {} was sent too, with {confirmed} more confirmed",
                line + sent
            ),
        };
        let error = describe(&self.error);
        anyhow!("line {line} failed: {error}\n{count} {done} before it{later}")
    }
}

impl Server {
    /// Passes standard input to `send` in batches, until it ends or a line fails. An error from `send` means that no line of the
    /// batch is confirmed. `done` is the word for success, such as `stored`. Returns the number of lines.
    pub(crate) async fn send_lines(
        &self,
        max_line_bytes: usize,
        done: &str,
        mut send: impl AsyncFnMut(Vec<Line>) -> Result<Option<FailedLine>>,
    ) -> Result<usize> {
        // Base64 in JSON makes short lines up to 3.5 times as large, and a batch may have to fit in one message.
        let batch_bytes = (self.client.server_info().max_payload / 8).clamp(1, BATCH_BYTES);
        let (sender, mut batches) = mpsc::channel(1);
        // A blocking read on the runtime's thread would stop the connection from answering pings.
        std::thread::Builder::new().spawn(move || {
            let input = BufReader::with_capacity(batch_bytes, std::io::stdin());
            read_batches(input, max_line_bytes, |batch| sender.blocking_send(batch).is_ok());
        })?;
        let mut count = 0;
        while let Some(batch) = batches.recv().await {
            let batch = batch.map_err(|error| FailedLine::at(0, error).report(count, done))?;
            let size = batch.len();
            let failed = self.unless_refused(send(batch)).await.unwrap_or_else(|error| {
                Some(FailedLine {
                    later_sent: size - 1,
                    ..FailedLine::at(0, error)
                })
            });
            if let Some(failed) = failed {
                return Err(failed.report(count, done));
            }
            count += size;
        }
        Ok(count)
    }

    pub(crate) fn report_lines(&self, count: usize, done: &str) -> Result<()> {
        let messages = print::count(count as u64, "message", "messages");
        self.report_success(&json!({ "messages": count }), &format!("{done} {messages}"))
    }
}

/// Passes the input's lines to `emit` in non-empty batches, followed by any read error. Stops when `emit` returns false.
fn read_batches(
    mut input: BufReader<impl Read>,
    max_line_bytes: usize,
    mut emit: impl FnMut(Result<Vec<Line>>) -> bool,
) {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let end = loop {
        match read_line(&mut input, max_line_bytes) {
            Ok(Some(line)) => {
                bytes += line.len() + 1;
                batch.push(line);
            }
            end => break end,
        }
        // Send the batch before a read that may block, so that slow input does not delay the lines already read.
        let may_block = !input.buffer().contains(&b'\n');
        if may_block || batch.len() == MAX_BATCH_LINES || bytes >= input.capacity() {
            bytes = 0;
            if !emit(Ok(std::mem::take(&mut batch))) {
                return;
            }
        }
    };
    if (batch.is_empty() || emit(Ok(batch)))
        && let Err(error) = end
    {
        emit(Err(error));
    }
}

/// Reads a line without its LF or CRLF. `None` at the end of the input.
fn read_line(input: &mut BufReader<impl Read>, max_bytes: usize) -> Result<Option<Line>> {
    let mut line = Vec::new();
    if input.take(max_bytes as u64 + 2).read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    if line.pop_if(|byte| *byte == b'\n').is_some() {
        line.pop_if(|byte| *byte == b'\r');
    }
    ensure!(line.len() <= max_bytes, "the message exceeds {max_bytes} bytes");
    Ok(Some(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batches(input: &[u8]) -> Vec<Result<Vec<Line>, String>> {
        let mut all = Vec::new();
        read_batches(BufReader::new(input), 3, |batch| {
            all.push(batch.map_err(|error| error.to_string()));
            true
        });
        all
    }

    #[test]
    fn only_line_endings_are_removed() {
        let lines = vec![b"abc".to_vec(), vec![], b"\xff\0\r".to_vec()];
        assert_eq!(
            batches(b"abc\r\n\n\xff\0\r\r\nz\r"),
            [Ok(lines), Ok(vec![b"z\r".to_vec()])]
        );
        assert_eq!(batches(b""), []);
    }

    #[test]
    fn a_long_line_ends_the_input_after_the_lines_before_it() {
        let error = Err("the message exceeds 3 bytes".to_owned());
        assert_eq!(batches(b"a\nlong\nb\n"), [Ok(vec![b"a".to_vec()]), error]);
    }

    #[test]
    fn batches_are_bounded() {
        assert_eq!(batches(&[b'\n'; MAX_BATCH_LINES + 1]).len(), 2);
    }
}
