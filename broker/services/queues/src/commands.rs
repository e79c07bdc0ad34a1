//! Commands that any node sends to a queue's leader, and their encoding.

use bytes::Bytes;
use mainstem_record::{Reader, Truncated, Writer};

/// First byte of each request, which distinguishes it from those of other services.
const SERVICE_TAG: u8 = mainstem_streams::Service::Queues as u8;
const VERSION: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueCommand {
    /// Creates the queue's consumer. A `name` argument marks the declaration of an auto-delete queue.
    CreateConsumer,
    /// Deletes the queue. Optional arguments: the expected stream ID, and a time (Unix microseconds) such that any declaration
    /// since then cancels the deletion. The response is empty if the queue was deleted.
    Delete,
    Count,
    Purge,
    /// Applies the matching policy to the queue.
    ApplyPolicy,
    /// Stores or removes a policy. Followed by its name, and by its JSON unless it is being removed.
    StorePolicy,
    /// Adds the named user to the owners; without a name, removes them all (format 4).
    AddOwner,
    /// Like `StorePolicy`. The second argument is the expected version, then a space and the JSON if there is any (format 7).
    /// The response is empty unless the version differs.
    StorePolicyIf,
}

/// A decoded command for one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueRequest<'a> {
    pub(crate) account: &'a str,
    pub(crate) stream: &'a str,
    pub(crate) command: QueueCommand,
    pub(crate) name: Option<&'a str>,
    pub(crate) text: Option<&'a str>,
}

pub(crate) fn encode_request(account: &str, stream: &str, command: QueueCommand, rest: &[&[u8]]) -> Bytes {
    let mut out = vec![SERVICE_TAG, VERSION, command as u8];
    out.put_bytes(account.as_bytes());
    out.put_bytes(stream.as_bytes());
    rest.iter().for_each(|part| out.put_bytes(part));
    out.into()
}

pub(crate) fn decode_request(request: &[u8]) -> Result<QueueRequest<'_>, Truncated> {
    let mut reader = Reader::new(request);
    let (SERVICE_TAG, VERSION) = (reader.u8()?, reader.u8()?) else {
        return Err(Truncated);
    };
    let command = match reader.u8()? {
        0 => QueueCommand::CreateConsumer,
        1 => QueueCommand::Delete,
        2 => QueueCommand::Count,
        3 => QueueCommand::Purge,
        4 => QueueCommand::ApplyPolicy,
        5 => QueueCommand::StorePolicy,
        6 => QueueCommand::AddOwner,
        7 => QueueCommand::StorePolicyIf,
        _ => return Err(Truncated),
    };
    let mut text = || std::str::from_utf8(reader.bytes()?).map_err(|_| Truncated);
    Ok(QueueRequest {
        account: text()?,
        stream: text()?,
        command,
        name: text().ok(),
        text: text().ok(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_round_trip() {
        let commands = [
            QueueCommand::CreateConsumer,
            QueueCommand::Delete,
            QueueCommand::Count,
            QueueCommand::Purge,
            QueueCommand::ApplyPolicy,
            QueueCommand::StorePolicy,
            QueueCommand::AddOwner,
        ];
        for command in commands {
            let request = encode_request("A", "$QUEUE_a", command, &[b"n"]);
            assert_eq!(request[0], b'S');
            let expected = QueueRequest {
                account: "A",
                stream: "$QUEUE_a",
                command,
                name: Some("n"),
                text: None,
            };
            assert_eq!(decode_request(&request), Ok(expected));
            assert!(decode_request(&request[..5]).is_err());
        }
    }
}
