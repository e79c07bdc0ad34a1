//! A dedicated thread that writes log lines, so that no other thread waits for a disk or a terminal.
//!
//! The queue is bounded. When it is full, lines are dropped and counted, and the count is logged once the queue has drained.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::thread;
use std::time::Duration;

use tracing_subscriber::fmt::MakeWriter;

use super::node_names::replace_ids;

const MAX_QUEUED_LINES: usize = 16_384;
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// Queued lines are coalesced, and written once they reach this size or the queue is empty.
const BATCH_BYTES: usize = 32 << 10;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The destination of log lines.
pub enum Sink {
    StandardError,
    File(File),
}

/// Queues lines for the log thread. Clones share the thread.
#[derive(Clone)]
pub struct Writer {
    commands: SyncSender<LogCommand>,
    counters: Arc<QueueCounters>,
}

#[derive(Default)]
struct QueueCounters {
    bytes: AtomicUsize,
    lost_lines: AtomicU64,
}

enum LogCommand {
    Line(Vec<u8>),
    Switch(Sink),
    /// Reply once all earlier lines are written.
    Flush(SyncSender<()>),
}

impl Writer {
    /// Starts the thread, which exits when the last clone is dropped.
    pub fn start(sink: Sink) -> io::Result<Self> {
        let (commands, inbox) = sync_channel(MAX_QUEUED_LINES);
        let counters = Arc::new(QueueCounters::default());
        let shared = counters.clone();
        thread::Builder::new()
            .name("log".into())
            .spawn(move || write_loop(&inbox, sink, &shared))?;
        Ok(Self { commands, counters })
    }

    /// Redirects subsequent lines to `sink`.
    pub fn switch(&self, sink: Sink) {
        // Sending fails only if the thread has exited, and then nothing can be written anyway.
        let _ = self.commands.send(LogCommand::Switch(sink));
    }

    /// Waits until all queued lines are written, for at most [`FLUSH_TIMEOUT`].
    pub fn flush(&self) {
        let (done, wait) = sync_channel(1);
        if self.commands.send(LogCommand::Flush(done)).is_ok() {
            let _ = wait.recv_timeout(FLUSH_TIMEOUT);
        }
    }

    fn enqueue_line(&self, enqueue_line: &[u8]) {
        let counters = &self.counters;
        let before = counters.bytes.fetch_add(enqueue_line.len(), Ordering::Relaxed);
        let sent = if before + enqueue_line.len() > MAX_QUEUED_BYTES {
            false
        } else {
            match self.commands.try_send(LogCommand::Line(enqueue_line.to_vec())) {
                Ok(()) => true,
                Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => false,
            }
        };
        if !sent {
            counters.bytes.fetch_sub(enqueue_line.len(), Ordering::Relaxed);
            counters.lost_lines.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Escapes control characters inside an event, so that a client's text cannot start a line. The formatter has already escaped
/// ESC in messages, and uses it for colors.
fn single_line(event: &str) -> Cow<'_, str> {
    let is_unsafe =
        |c: char| (c.is_control() && !matches!(c, '\t' | '\x1b')) || matches!(c, '\u{2028}' | '\u{2029}');
    let text = event.strip_suffix('\n').unwrap_or(event);
    if !text.contains(is_unsafe) {
        return event.into();
    }
    let mut line = String::with_capacity(event.len());
    for c in text.chars() {
        match c {
            '\n' | '\r' => line.extend(c.escape_default()),
            // This form is also valid in a JSON string.
            c if is_unsafe(c) => line.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => line.push(c),
        }
    }
    (line + "\n").into()
}

impl Write for &Writer {
    /// Queues one complete line. The formatter writes each event in a single call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        let named = replace_ids(&text, mainstem_transport::node_names::find);
        self.enqueue_line(single_line(&named).as_bytes());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Writer {
    type Writer = &'a Writer;

    fn make_writer(&'a self) -> Self::Writer {
        self
    }
}

fn write_loop(inbox: &Receiver<LogCommand>, mut sink: Sink, counters: &QueueCounters) {
    let mut batch = Batch::default();
    while let Ok(first) = inbox.recv() {
        let mut next = Some(first);
        while let Some(command) = next {
            match command {
                LogCommand::Line(line) => batch.add(&line),
                LogCommand::Switch(new) => {
                    batch.write(&mut sink, counters);
                    sink = new;
                }
                LogCommand::Flush(done) => {
                    batch.write(&mut sink, counters);
                    let _ = done.send(());
                }
            }
            if batch.bytes.len() >= BATCH_BYTES {
                batch.write(&mut sink, counters);
            }
            next = inbox.try_recv().ok();
        }
        batch.write(&mut sink, counters);
        if batch.failed {
            // The sink is failing, so a warning about lost lines would be lost too.
            continue;
        }
        let lost = counters.lost_lines.swap(0, Ordering::Relaxed);
        if lost > 0 {
            tracing::warn!("{lost} log lines were lost: the log could not be written fast enough");
        }
    }
}

#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    lines: u64,
    /// The last write failed.
    failed: bool,
}

impl Batch {
    fn add(&mut self, line: &[u8]) {
        self.bytes.extend_from_slice(line);
        self.lines += 1;
    }

    fn write(&mut self, sink: &mut Sink, counters: &QueueCounters) {
        if self.bytes.is_empty() {
            return;
        }
        let written = match sink {
            Sink::StandardError => io::stderr().lock().write_all(&self.bytes),
            Sink::File(file) => file.write_all(&self.bytes),
        };
        // A full disk must not stop the broker, and there is nowhere else to report the error.
        self.failed = written.is_err();
        if self.failed {
            counters.lost_lines.fetch_add(self.lines, Ordering::Relaxed);
        }
        counters.bytes.fetch_sub(self.bytes.len(), Ordering::Relaxed);
        self.bytes.clear();
        self.bytes.shrink_to(2 * BATCH_BYTES);
        self.lines = 0;
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::fd::OwnedFd;

    #[test]
    fn an_event_is_one_line() {
        assert_eq!(single_line("plain\n"), "plain\n");
        assert_eq!(single_line("a\r\nb\u{85}c\0\n"), "a\\r\\nb\\u0085c\\u0000\n");
    }

    /// Returns a pipe as a sink, whose writes block until the test reads from it.
    fn blocked_sink() -> (std::io::PipeReader, Sink) {
        let (reader, writer) = std::io::pipe().unwrap();
        (reader, Sink::File(File::from(OwnedFd::from(writer))))
    }

    #[test]
    fn blocked_sink_drops_lines_without_blocking_or_buffering() {
        let (mut reader, sink) = blocked_sink();
        let log = Writer::start(sink).unwrap();
        let line = vec![b'x'; 1 << 20];
        for _ in 0..100 {
            log.enqueue_line(&line);
        }
        assert!(log.counters.bytes.load(Ordering::Relaxed) <= MAX_QUEUED_BYTES);
        let lost = log.counters.lost_lines.load(Ordering::Relaxed);
        assert!(lost >= 90, "{lost} of 100 lines of 1 MiB were lost");

        let drained = thread::spawn(move || {
            let mut text = Vec::new();
            reader.read_to_end(&mut text).unwrap();
            text.len()
        });
        log.flush();
        drop(log);
        assert_eq!(drained.join().unwrap(), (100 - lost as usize) << 20);
    }
}
