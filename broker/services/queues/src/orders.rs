//! Commands that any node sends to a queue's leader, and their encoding.

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};

/// First byte of each request, which distinguishes it from those of other services.
const MARK: u8 = mainstem_streams::Service::Queues as u8;
const VERSION: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Creates the queue's consumer. A `name` argument marks the declaration of an auto-delete queue.
    MakeConsumer,
    /// Optionally followed by the stream's ID, and the time (Unix microseconds) from which a declaration keeps the queue. The
    /// response is empty if the queue was deleted.
    Delete,
    Count,
    Purge,
    /// Applies the matching policy to the queue.
    Govern,
    /// Stores or removes a policy. Followed by its name, and by its JSON unless it is being removed.
    Policy,
    /// Adds the named user to the owners; without a name, removes them all (format 4).
    AddOwner,
}

/// A decoded command for one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Asked<'a> {
    pub(crate) account: &'a str,
    pub(crate) stream: &'a str,
    pub(crate) order: Order,
    pub(crate) name: Option<&'a str>,
    pub(crate) text: Option<&'a str>,
}

pub(crate) fn question(account: &str, stream: &str, order: Order, rest: &[&[u8]]) -> Bytes {
    let mut out = vec![MARK, VERSION, order as u8];
    out.put_bytes(account.as_bytes());
    out.put_bytes(stream.as_bytes());
    rest.iter().for_each(|part| out.put_bytes(part));
    out.into()
}

pub(crate) fn asked(question: &[u8]) -> Result<Asked<'_>, Truncated> {
    let mut reader = Reader::new(question);
    let (MARK, VERSION) = (reader.u8()?, reader.u8()?) else {
        return Err(Truncated);
    };
    let order = match reader.u8()? {
        0 => Order::MakeConsumer,
        1 => Order::Delete,
        2 => Order::Count,
        3 => Order::Purge,
        4 => Order::Govern,
        5 => Order::Policy,
        6 => Order::AddOwner,
        _ => return Err(Truncated),
    };
    let mut text = || std::str::from_utf8(reader.bytes()?).map_err(|_| Truncated);
    Ok(Asked {
        account: text()?,
        stream: text()?,
        order,
        name: text().ok(),
        text: text().ok(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_come_back() {
        let orders = [
            Order::MakeConsumer,
            Order::Delete,
            Order::Count,
            Order::Purge,
            Order::Govern,
            Order::Policy,
            Order::AddOwner,
        ];
        for order in orders {
            let question = question("A", "$QUEUE_a", order, &[b"n"]);
            assert_eq!(question[0], b'S');
            let expected = Asked {
                account: "A",
                stream: "$QUEUE_a",
                order,
                name: Some("n"),
                text: None,
            };
            assert_eq!(asked(&question), Ok(expected));
            assert!(asked(&question[..5]).is_err());
        }
    }
}
