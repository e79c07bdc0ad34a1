//! Status messages: header-only messages sent to a pull request or push subscriber in place of a delivery.

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_core::{Injection, Node, Run};
use mainstem_streams::Status;
use mainstem_text::duration;

use super::headers::Builder;

const PENDING_MESSAGES: &str = "Nats-Pending-Messages";
const PENDING_BYTES: &str = "Nats-Pending-Bytes";

/// Encodes a status as a header block. `flow_control` builds the reply subject of a flow control request from its ID.
pub(crate) fn encode(status: &Status, flow_control: impl Fn(u64) -> String) -> Vec<u8> {
    let with_pending = |code, text, messages: u64, bytes: u64| {
        Builder::status(code, text)
            .number(PENDING_MESSAGES, messages)
            .number(PENDING_BYTES, bytes)
    };
    let plain = Builder::status;
    let builder = match status {
        Status::Heartbeat {
            last_consumer_seq,
            last_stream_seq,
            stalled,
        } => {
            let heartbeat = plain(100, "Idle Heartbeat")
                .number("Nats-Last-Consumer", *last_consumer_seq)
                .number("Nats-Last-Stream", *last_stream_seq);
            match stalled {
                Some(id) => heartbeat.line("Nats-Consumer-Stalled", flow_control(*id)),
                None => heartbeat,
            }
        }
        Status::FlowControl { .. } => plain(100, "FlowControl Request"),
        Status::BadRequest(reason) => plain(400, &format!("Bad Request - {reason}")),
        Status::Denied => return denied(),
        Status::PinMismatch => plain(423, "Nats-Pin-Id mismatch"),
        Status::PinLost { messages, bytes } => with_pending(423, "Nats-Wrong-Pin-Id", *messages, *bytes),
        Status::NoMessages | Status::Drained => plain(404, "No Messages"),
        Status::RequestsPending => plain(408, "Requests Pending"),
        Status::RequestTimeout { messages, bytes } => with_pending(408, "Request Timeout", *messages, *bytes),
        Status::InterestExpired { messages, bytes } => {
            with_pending(408, "Interest Expired", *messages, *bytes)
        }
        Status::MaxWaiting => plain(409, "Exceeded MaxWaiting"),
        Status::ConsumerDeleted => plain(409, "Consumer Deleted"),
        Status::PushBased => plain(409, "Consumer is push based"),
        Status::MaxBatch { limit } => plain(409, &format!("Exceeded MaxRequestBatch of {limit}")),
        Status::MaxExpires { limit_ns } => {
            let limit = duration::format(Duration::from_nanos(*limit_ns));
            plain(409, &format!("Exceeded MaxRequestExpires of {limit}"))
        }
        Status::MaxBytes { limit } => plain(409, &format!("Exceeded MaxRequestMaxBytes of {limit}")),
        Status::MessageTooLarge { messages, bytes } => {
            with_pending(409, "Message Size Exceeds MaxBytes", *messages, *bytes)
        }
        Status::BatchCompleted { messages, bytes } => with_pending(409, "Batch Completed", *messages, *bytes),
        Status::ServerShutdown { messages, bytes } => with_pending(409, "Server Shutdown", *messages, *bytes),
        Status::LeadershipChange { messages, bytes } => {
            with_pending(409, "Leadership Change", *messages, *bytes)
        }
        // Reached only if the requester is unknown. Otherwise the caller notifies its connection directly.
        Status::NoConsumer { .. } => return no_responders(b""),
    };
    builder.finish()
}

/// The status that refuses an unauthorized pull or direct get.
pub(super) fn denied() -> Vec<u8> {
    Builder::status(403, "Permissions Violation").finish()
}

/// Sends "no responders" to each reply subject in the run.
pub(crate) fn reply_no_responders(node: &Node, account: &Arc<Account>, run: &Run<'_>) {
    let block = no_responders(run.subject);
    let mut injection = Injection::new(account);
    for entry in run.entries {
        let reply = run.reply(entry);
        if !reply.is_empty() {
            injection.push(reply, reply, b"", &block, b"");
        }
    }
    if !injection.is_empty() {
        node.inject(injection);
    }
}

/// The same "no responders" header block as in core NATS.
pub(crate) fn no_responders(subject: &[u8]) -> Vec<u8> {
    let mut block = b"NATS/1.0 503\r\n".to_vec();
    for part in [&b"Nats-Subject: "[..], subject, b"\r\n\r\n"] {
        block.extend_from_slice(part);
    }
    block
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(status: &Status) -> String {
        String::from_utf8(encode(status, |id| format!("$JS.FC.S.c.{id}"))).unwrap()
    }

    #[test]
    fn status_blocks_match_nats_server() {
        let timeout = Status::RequestTimeout {
            messages: 10,
            bytes: 0,
        };
        assert_eq!(
            text(&timeout),
            "NATS/1.0 408 Request Timeout\r\nNats-Pending-Messages: 10\r\nNats-Pending-Bytes: 0\r\n\r\n"
        );
        let stalled = Status::Heartbeat {
            last_consumer_seq: 2,
            last_stream_seq: 3,
            stalled: Some(7),
        };
        assert_eq!(
            text(&stalled),
            "NATS/1.0 100 Idle Heartbeat\r\nNats-Last-Consumer: 2\r\nNats-Last-Stream: 3\r\n\
             Nats-Consumer-Stalled: $JS.FC.S.c.7\r\n\r\n"
        );
        assert_eq!(text(&Status::NoMessages), "NATS/1.0 404 No Messages\r\n\r\n");
        let limit = Status::MaxExpires {
            limit_ns: 1_500_000_000,
        };
        assert_eq!(
            text(&limit),
            "NATS/1.0 409 Exceeded MaxRequestExpires of 1.5s\r\n\r\n"
        );
    }
}
