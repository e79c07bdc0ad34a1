//! Background subscriptions, which enlarge the broker's subscription table but match no published message.

use std::io::Write as _;

use anyhow::Result;

use crate::connection::Connection;
use crate::holder::ConnectionHolder;
use crate::target::Target;

/// Number of background subscriptions and of the connections that hold them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Background {
    pub subscriptions: usize,
    pub connections: usize,
}

impl Background {
    pub const NONE: Self = Self {
        subscriptions: 0,
        connections: 1,
    };

    /// Creates the subscriptions. They last until the returned holder is dropped.
    ///
    /// # Errors
    /// The server refuses.
    pub fn subscribe(self, target: &Target) -> Result<Option<ConnectionHolder>> {
        if self.subscriptions == 0 {
            return Ok(None);
        }
        let count = self.connections.clamp(1, self.subscriptions);
        let connections: Result<Vec<Connection>> = (0..count)
            .map(|first| self.open_subscribed_connection(target, first, count))
            .collect();
        ConnectionHolder::hold(connections?).map(Some)
    }

    fn open_subscribed_connection(self, target: &Target, first: usize, step: usize) -> Result<Connection> {
        const CHUNK: usize = 1000;
        let mut connection = Connection::open(target.address(first), b"")?;
        let all: Vec<usize> = (first..self.subscriptions).step_by(step).collect();
        for chunk in all.chunks(CHUNK) {
            let lines: String = chunk.iter().map(|&index| subscribe_line(index)).collect();
            connection.stream.write_all(lines.as_bytes())?;
            connection.round_trip()?;
        }
        Ok(connection)
    }
}

/// Returns the `SUB` for subscription `index`. Each parent subject has 98 literal children, one `*` and one `>`.
fn subscribe_line(index: usize) -> String {
    let parent = index / 100;
    let last = match index % 100 {
        0 => "*".to_owned(),
        1 => ">".to_owned(),
        child => child.to_string(),
    };
    format!("SUB other.{parent}.{last} {}\r\n", index + 1)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn subscriptions_are_distinct() {
        let lines: HashSet<String> = (0..10_000).map(subscribe_line).collect();
        assert_eq!(lines.len(), 10_000);
        assert_eq!(subscribe_line(0), "SUB other.0.* 1\r\n");
        assert_eq!(subscribe_line(1234), "SUB other.12.34 1235\r\n");
    }
}
