//! Failover benchmark: kills a stream's leader while a publisher on another node sends one message at a time, and measures the
//! longest gap between acknowledgements.

use std::io::{ErrorKind, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{STREAM_NAME, connect_with_inbox};
use crate::Target;
use crate::connection::Connection;
use crate::frames::Frame;
use crate::jetstream::api::{Api, check_response};
use crate::jetstream::requester::request_number;
use crate::meter::Meter;
use crate::poll::sleep;
use crate::progress::Progress;
use crate::report::{FailoverGap, Report};
use crate::units::saturating_nanos;

/// Publishing time before the kill.
const WARM_UP: Duration = Duration::from_secs(1);
/// Maximum attempts to connect the publisher to a node that stays a follower.
const MAX_ATTEMPTS: usize = 5;
/// A message is resent if it is not acknowledged within this time.
const ACK_TIMEOUT: Duration = Duration::from_millis(250);
/// Delay before resending a refused message.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The run fails if a message stays unacknowledged for this long.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Publishes, kills the stream's leader, keeps publishing for `time`, and reports the longest gap between acknowledgements after
/// the kill.
///
/// # Errors
/// The leader's process ID is unknown, or the stream does not recover.
pub fn run(
    api: &mut Api,
    target: &Target,
    time: Duration,
    progress: &Progress,
    report: &mut Report,
) -> Result<()> {
    // Fail early if the process IDs are missing.
    target.pid(0)?;
    let names: Result<Vec<String>> = target.addresses.iter().map(Connection::server_name).collect();
    let names = names?;
    progress.begin(&report.work, None);
    // The broker is not metered, because the killed process's usage would be lost.
    let meter = Meter::start(&[])?;
    let (mut publisher, leader) = connect_to_follower(api, target, &names, report.payload_bytes, progress)?;
    // Publish once more, so that the time spent on the leader query does not count as a gap.
    publisher.publish_until(Instant::now(), progress)?;
    publisher.longest_gap = Duration::ZERO;
    kill(target.pid(leader)?)?;
    publisher.publish_until(Instant::now() + time, progress)?;
    report.published = publisher.acknowledged;
    report.gap = Some(FailoverGap {
        longest_ns: saturating_nanos(publisher.longest_gap),
        sent_again: publisher.resend_count,
    });
    meter.stop(publisher.last_ack_at, publisher.acknowledged, report)
}

/// Returns a warmed-up publisher on a follower, and the leader's index. Retries, because a new stream's leadership may still
/// move.
fn connect_to_follower(
    api: &mut Api,
    target: &Target,
    names: &[String],
    payload_bytes: usize,
    progress: &Progress,
) -> Result<(Publisher, usize)> {
    for _ in 0..MAX_ATTEMPTS {
        let first_leader = leader_index(api, names)?;
        let node_index = (0..names.len())
            .find(|&node| node != first_leader)
            .context("no follower node is available")?;
        let mut publisher = Publisher::connect(target, node_index, payload_bytes)?;
        publisher.publish_until(Instant::now() + WARM_UP, progress)?;
        let leader = leader_index(api, names)?;
        if leader != node_index {
            return Ok((publisher, leader));
        }
    }
    bail!("leadership moved to the publisher's node {MAX_ATTEMPTS} times")
}

/// Returns the index of the node that leads the stream.
fn leader_index(api: &mut Api, names: &[String]) -> Result<usize> {
    let info = api.request(&format!("$JS.API.STREAM.INFO.{STREAM_NAME}"), &json!({}))?;
    let leader = info["cluster"]["leader"]
        .as_str()
        .context("the stream has no leader")?;
    names
        .iter()
        .position(|name| name == leader)
        .with_context(|| format!("no --url matches the leader {leader}"))
}

fn kill(pid: u32) -> Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    kill_process(pid.context("no process id")?, Signal::KILL).context("cannot kill the leader")
}

struct Publisher {
    connection: Connection,
    inbox: String,
    payload_bytes: usize,
    acknowledged: u64,
    resend_count: u64,
    last_ack_at: Instant,
    longest_gap: Duration,
}

impl Publisher {
    fn connect(target: &Target, node_index: usize, payload_bytes: usize) -> Result<Self> {
        let inbox = format!("_INBOX.kill.{}", std::process::id());
        let connection = connect_with_inbox(target, node_index, &format!("{inbox}.*"))?;
        Ok(Self {
            connection,
            inbox,
            payload_bytes,
            acknowledged: 0,
            resend_count: 0,
            last_ack_at: Instant::now(),
            longest_gap: Duration::ZERO,
        })
    }

    /// Publishes until a message is acknowledged after `until`.
    fn publish_until(&mut self, until: Instant, progress: &Progress) -> Result<()> {
        loop {
            self.publish()?;
            let now = Instant::now();
            self.longest_gap = self.longest_gap.max(now - self.last_ack_at);
            self.last_ack_at = now;
            self.acknowledged += 1;
            progress.set_position(self.acknowledged);
            if now > until {
                return Ok(());
            }
        }
    }

    /// Sends the next message, and resends it until it is acknowledged.
    fn publish(&mut self) -> Result<()> {
        let until = Instant::now() + RECOVERY_TIMEOUT;
        self.send()?;
        while !self.await_acknowledgement()? {
            if Instant::now() > until {
                bail!("a message was not acknowledged for {RECOVERY_TIMEOUT:?}");
            }
            self.resend_count += 1;
            self.send()?;
        }
        Ok(())
    }

    fn send(&mut self) -> Result<()> {
        let size = self.payload_bytes;
        let mut out = format!(
            "PUB {STREAM_NAME} {}.{:010} {size}\r\n",
            self.inbox, self.acknowledged
        )
        .into_bytes();
        out.resize(out.len() + size, b'x');
        out.extend_from_slice(b"\r\n");
        let mut stream = &self.connection.stream;
        stream.write_all(&out).context("publisher connection lost")
    }

    /// Waits for the acknowledgement. Returns false on a refusal or a timeout.
    fn await_acknowledgement(&mut self) -> Result<bool> {
        let until = Instant::now() + ACK_TIMEOUT;
        let expected = self.acknowledged;
        let Connection { stream, input } = &mut self.connection;
        let mut is_acknowledged = false;
        let mut is_refused = false;
        while let Some(remaining) = until
            .checked_duration_since(Instant::now())
            .filter(|remaining| !remaining.is_zero())
        {
            stream.set_read_timeout(Some(remaining))?;
            match input.fill(&*stream) {
                Ok(()) => {}
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                    continue;
                }
                Err(error) => return Err(error).context("publisher connection lost"),
            }
            input.drain(|frame| {
                match frame {
                    // Ignore duplicate responses to earlier, resent messages.
                    Frame::Message(message) if request_number(message.subject) == Some(expected) => {
                        match check_response(message.header, message.payload) {
                            Ok(()) => is_acknowledged = true,
                            Err(_) => is_refused = true,
                        }
                    }
                    Frame::Ping => (&*stream).write_all(b"PONG\r\n")?,
                    _ => {}
                }
                Ok(())
            })?;
            if is_acknowledged {
                return Ok(true);
            }
            if is_refused {
                sleep(RETRY_DELAY);
                return Ok(false);
            }
        }
        Ok(false)
    }
}
