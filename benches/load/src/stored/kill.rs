//! The node that leads a stream is killed while one publisher, connected to another node, sends one message at a time.
//! How long is nothing acknowledged?

use std::io::{ErrorKind, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{NAME, subscribed};
use crate::Target;
use crate::connection::Connection;
use crate::frames::Frame;
use crate::meter::Meter;
use crate::poll::nap;
use crate::progress::Progress;
use crate::report::{Gap, Report};
use crate::stored::api::{Api, refuse_error};
use crate::stored::asker::number;
use crate::units::whole_nanoseconds;

/// How long all is well before.
const BEFORE: Duration = Duration::from_secs(1);
/// How often the publisher goes to another node when the lead comes to its own.
const TRIES: usize = 5;
/// A message is sent again when it is not acknowledged after so long,
const RETRY: Duration = Duration::from_millis(250);
/// or so long after it was refused.
const PAUSE: Duration = Duration::from_millis(10);
/// A message that is not acknowledged for so long ends the run.
const PATIENCE: Duration = Duration::from_secs(30);

/// Publishes, kills the stream's leader, publishes on for `time`, and fills in the longest time between two
/// acknowledgements since.
///
/// # Errors
/// The leader's process is not known, or the stream does not come back.
pub fn run(
    api: &mut Api,
    target: &Target,
    time: Duration,
    progress: &Progress,
    report: &mut Report,
) -> Result<()> {
    // Better known before anything is made.
    target.pid(0)?;
    let names: Result<Vec<String>> = target.addresses.iter().map(Connection::server_name).collect();
    let names = names?;
    progress.begin(&report.work, None);
    // Of the broker one process goes, and with it what it used.
    let meter = Meter::start(&[])?;
    let (mut publisher, leader) = apart(api, target, &names, report.payload_bytes, progress)?;
    // The time that the question took is no gap.
    publisher.publish_until(Instant::now(), progress)?;
    publisher.longest = Duration::ZERO;
    kill(target.pid(leader)?)?;
    publisher.publish_until(Instant::now() + time, progress)?;
    report.published = publisher.acknowledged;
    report.gap = Some(Gap {
        longest_ns: whole_nanoseconds(publisher.longest),
        sent_again: publisher.sent_again,
    });
    meter.stop(publisher.last_at, publisher.acknowledged, report)
}

/// A publisher that all is well for, and which node leads the stream: not the publisher's. While a stream is new, the lead may
/// still move.
fn apart(
    api: &mut Api,
    target: &Target,
    names: &[String],
    payload_bytes: usize,
    progress: &Progress,
) -> Result<(Publisher, usize)> {
    for _ in 0..TRIES {
        let first_leader = leader(api, names)?;
        let place = (0..names.len())
            .find(|&node| node != first_leader)
            .context("no follower node is available")?;
        let mut publisher = Publisher::connect(target, place, payload_bytes)?;
        publisher.publish_until(Instant::now() + BEFORE, progress)?;
        let leader = leader(api, names)?;
        if leader != place {
            return Ok((publisher, leader));
        }
    }
    bail!("leadership moved to the publisher's node {TRIES} times")
}

/// Which node leads the stream.
fn leader(api: &mut Api, names: &[String]) -> Result<usize> {
    let info = api.request(&format!("$JS.API.STREAM.INFO.{NAME}"), &json!({}))?;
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
    sent_again: u64,
    last_at: Instant,
    longest: Duration,
}

impl Publisher {
    fn connect(target: &Target, place: usize, payload_bytes: usize) -> Result<Self> {
        let inbox = format!("_INBOX.kill.{}", std::process::id());
        let connection = subscribed(target, place, &format!("{inbox}.*"))?;
        Ok(Self {
            connection,
            inbox,
            payload_bytes,
            acknowledged: 0,
            sent_again: 0,
            last_at: Instant::now(),
            longest: Duration::ZERO,
        })
    }

    /// Publishes until a message is acknowledged after `until`.
    fn publish_until(&mut self, until: Instant, progress: &Progress) -> Result<()> {
        loop {
            self.publish()?;
            let now = Instant::now();
            self.longest = self.longest.max(now - self.last_at);
            self.last_at = now;
            self.acknowledged += 1;
            progress.at(self.acknowledged);
            if now > until {
                return Ok(());
            }
        }
    }

    /// Sends the next message until it is acknowledged.
    fn publish(&mut self) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        self.send()?;
        while !self.await_acknowledgement()? {
            if Instant::now() > until {
                bail!("a message was not acknowledged for {PATIENCE:?}");
            }
            self.sent_again += 1;
            self.send()?;
        }
        Ok(())
    }

    fn send(&mut self) -> Result<()> {
        let size = self.payload_bytes;
        let mut out = format!("PUB {NAME} {}.{:010} {size}\r\n", self.inbox, self.acknowledged).into_bytes();
        out.resize(out.len() + size, b'x');
        out.extend_from_slice(b"\r\n");
        let mut stream = &self.connection.stream;
        stream.write_all(&out).context("publisher connection lost")
    }

    /// Whether the message is acknowledged, and not refused or silently gone.
    fn await_acknowledgement(&mut self) -> Result<bool> {
        let until = Instant::now() + RETRY;
        let expected = self.acknowledged;
        let Connection { stream, input } = &mut self.connection;
        let (mut is_there, mut is_refused) = (false, false);
        while let Some(rest) = until
            .checked_duration_since(Instant::now())
            .filter(|rest| !rest.is_zero())
        {
            stream.set_read_timeout(Some(rest))?;
            match input.fill(&*stream) {
                Ok(()) => {}
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                    continue;
                }
                Err(error) => return Err(error).context("publisher connection lost"),
            }
            input.drain(|frame| {
                match frame {
                    // Answers to earlier messages, which were sent more than once, say nothing new.
                    Frame::Message(message) if number(message.subject) == Some(expected) => {
                        match refuse_error(message.header, message.payload) {
                            Ok(()) => is_there = true,
                            Err(_) => is_refused = true,
                        }
                    }
                    Frame::Ping => (&*stream).write_all(b"PONG\r\n")?,
                    _ => {}
                }
                Ok(())
            })?;
            if is_there {
                return Ok(true);
            }
            if is_refused {
                nap(PAUSE);
                return Ok(false);
            }
        }
        Ok(false)
    }
}
