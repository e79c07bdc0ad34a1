//! Runs one scenario against one server, for both recording and replay.

use std::collections::HashMap;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};

use super::connection::{Connection, Incoming, WriteSplit};
use super::escape::escape;
use super::script::{Action, Scenario, Step};
use super::{masking, server_message};
use crate::deadline::Deadline;

/// Transcript marker for a read that timed out.
pub const TIMED_OUT: &str = "(nothing more came)";

/// Transcript marker for a connection closed by the server.
pub const CLOSED: &str = "(closed)";

/// Runs the steps in order, passing the messages that each one read to `on_step`. Stops when it returns `false`.
///
/// # Errors
/// Connecting fails, or a step uses a connection that is not open.
pub fn run(
    scenario: &Scenario,
    address: SocketAddr,
    split: WriteSplit,
    mut on_step: impl FnMut(&Step, Vec<String>) -> bool,
) -> Result<()> {
    let mut run = Run {
        address,
        split,
        skips_pings: !scenario.shows_pings,
        masks_responses: scenario.masks_responses,
        connections: HashMap::new(),
    };
    for step in &scenario.steps {
        let read = run
            .step(step)
            .with_context(|| format!("line {}, connection {}", step.line + 1, step.connection))?;
        if !on_step(step, read) {
            break;
        }
    }
    Ok(())
}

struct Run {
    address: SocketAddr,
    split: WriteSplit,
    skips_pings: bool,
    masks_responses: bool,
    connections: HashMap<String, Connection>,
}

impl Run {
    fn step(&mut self, step: &Step) -> Result<Vec<String>> {
        match &step.action {
            Action::Open => {
                let connection = Connection::open(self.address, self.split)?;
                let other = self.connections.insert(step.connection.clone(), connection);
                ensure!(other.is_none(), "is open already");
            }
            Action::Close => drop(self.connections.remove(&step.connection).context("is not open")?),
            Action::Send(template) => self.connection(step)?.send(template)?,
            Action::Info => return Ok(vec![self.connection(step)?.initial_info.clone()]),
            Action::Ping { pongs } => {
                self.connection(step)?.send_bytes(b"PING\r\n");
                let is_pong = |message: &&String| *message == "PONG\\r\\n";
                return self.read(step, |messages| messages.iter().filter(is_pong).count() == *pongs);
            }
            Action::Read { messages } => return self.read(step, |read| read.len() == *messages),
            Action::Closed => return self.read(step, |_| false),
        }
        Ok(Vec::new())
    }

    fn connection(&mut self, step: &Step) -> Result<&mut Connection> {
        self.connections.get_mut(&step.connection).context("is not open")
    }

    /// Reads messages until `enough` returns true. A close or a timeout ends the read and appends its marker.
    fn read(&mut self, step: &Step, enough: impl Fn(&[String]) -> bool) -> Result<Vec<String>> {
        let port = self.address.port();
        let skips_pings = self.skips_pings;
        let masks_responses = self.masks_responses;
        let connection = self.connection(step)?;
        let mut messages = Vec::new();
        let deadline = Deadline::start();
        while !enough(&messages) {
            deadline.check()?;
            let (rest, end) = match connection.receive()? {
                Incoming::Message(bytes) if skips_pings && bytes == b"PING\r\n" => continue,
                Incoming::Message(bytes) => {
                    let masked = masks_responses.then(|| masking::describe(&bytes)).flatten();
                    messages.push(masked.unwrap_or_else(|| server_message::describe(&bytes, port)));
                    continue;
                }
                Incoming::End(rest) => (rest, CLOSED),
                Incoming::TimedOut(rest) => (rest, TIMED_OUT),
            };
            if !rest.is_empty() {
                messages.push(escape(&rest));
            }
            messages.push(end.to_owned());
            break;
        }
        Ok(messages)
    }
}
