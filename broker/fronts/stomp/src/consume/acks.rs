//! ACK and NACK.

use std::rc::Rc;

use front_queues::consumers;
use mainstem_core::Conn;
use mainstem_queues::ReaderKind;
use mainstem_streams::AckKind;
use wire_stomp::{AckMode, Command, Frame};

use crate::connection::dispatch::{self, FrameStatus, complete_frame};
use crate::connection::{Connection, WithClient};
use crate::consume::encoder::{LIVE_ID_PREFIX, SubscriptionId};
use crate::error::Refusal;
use crate::session::client::Subscribed;
use crate::session::{queue, transactions};

/// A client's ACK or NACK of one queue message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acknowledgement {
    reader: u32,
    number: u64,
    kind: AckKind,
}

pub(crate) fn acknowledge(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<FrameStatus, Refusal> {
    let id = frame.ack_id()?;
    // Live messages are not tracked, so acknowledging one is a no-op.
    let takes_acks =
        |subscription: &Subscribed| matches!(subscription, Subscribed::Live { takes_acks: true, .. });
    if id
        .strip_prefix(LIVE_ID_PREFIX)
        .is_some_and(|number| number.parse::<u64>().is_ok())
        && connection.with_client(|client| client.subscriptions.values().any(takes_acks)) == Some(true)
    {
        return Ok(complete_frame(connection, conn, frame));
    }
    let unknown = || Refusal::session(format!("message {id:?} is not pending acknowledgement"));
    let numbers = id
        .split_once('.')
        .and_then(|(reader, number)| Some((reader.parse().ok()?, number.parse().ok()?)));
    let (reader, number) = numbers.ok_or_else(unknown)?;

    let is_dropped = queue::flag(frame, "requeue") == Some(false);
    let kind = match frame.command {
        Command::Ack => AckKind::Ack,
        _ if is_dropped => AckKind::Term {
            reason: "NACK with requeue:false".to_owned(),
        },
        // The HTTP gateway gives back the messages that it has prefetched, but has not sent to its client.
        _ if connection.info.is_in_process() && queue::flag(frame, "x-release") == Some(true) => {
            AckKind::Release
        }
        _ => AckKind::Return,
    };
    let ack = Acknowledgement { reader, number, kind };
    if let Some(transaction) = frame.headers.get("transaction") {
        if connection.with_client(|client| client.readers.contains_key(&reader)) != Some(true) {
            return Err(unknown());
        }
        transactions::acknowledge(connection, &transaction, ack)?;
        return Ok(complete_frame(connection, conn, frame));
    }
    let number = frame
        .receipt()
        .and_then(|receipt| connection.with_client(|client| client.receipts.expect(Some(&*receipt), 1, 0)));
    apply(connection, conn, ack, number)?;
    consumers::pump(connection, conn);
    Ok(FrameStatus::Done)
}

/// Forwards the acknowledgement to the queue. `frame` is the number of the pending frame, if any, that completes once it is
/// stored.
pub(crate) fn apply(
    connection: &Connection,
    conn: &Rc<Conn>,
    ack: Acknowledgement,
    frame: Option<u64>,
) -> Result<(), Refusal> {
    if frame.is_some() {
        consumers::expect_confirmations(
            connection,
            conn,
            ReaderKind::Stomp,
            &SubscriptionId::Confirmations.write(),
        )
        .map_err(|error| Refusal::session(error.to_string()))?;
    }
    let Some(store) = connection.local.front.store() else {
        return Err(Refusal::no_queues());
    };
    let is_done = connection.with_client(|client| {
        let is_cumulative = match client.readers.get(&ack.reader)?.mode() {
            // In auto mode, a message is acknowledged when it is sent.
            AckMode::Auto => return None,
            mode => mode == AckMode::Client,
        };
        let message = (ack.reader, ack.number);
        let confirmations =
            client
                .readers
                .settle(&store.streams, message, is_cumulative, &ack.kind, frame)?;
        if let Some(frame) = frame {
            client
                .receipts
                .frames
                .expect_more(frame, confirmations.saturating_sub(1));
        }
        Some(confirmations == 0)
    });
    match (is_done.flatten(), frame) {
        (None, _) => Err(Refusal::session("message is not pending acknowledgement")),
        (Some(true), Some(frame)) => {
            dispatch::on_outcome(connection, conn, frame);
            Ok(())
        }
        _ => Ok(()),
    }
}
