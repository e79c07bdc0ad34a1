//! Sessions: the channels of a connection, each with its own links, delivery IDs and windows.
//!
//! The broker never initiates a session or link, so it reuses the client's channel numbers and handles in its responses.

pub(crate) mod link;
pub(crate) mod nodes;
mod windows;

use std::collections::BTreeMap;

use front_queues::count;
use mainstem_core::limits::Limit;
use wire_amqp10::{
    Accepted, Begin, DeliveryState, Disposition, End, Flow, FrameKind, Performative, Role, condition,
    write_frame,
};

pub(crate) use self::link::{Link, LinkId};
pub(crate) use self::windows::Windows;
use crate::connection::Context;
use crate::consume::outbound::Outbound;
use crate::consume::{self, settle};
use crate::error::{CloseReason, Refusal};
use crate::publish::transfers;
use crate::transactions;

/// Highest link handle that a client may use in a session (`handle-max`).
const MAX_HANDLE: u32 = 4095;

pub(crate) struct Session {
    pub(crate) windows: Windows,
    pub(crate) outbound: Outbound,
    pub(crate) links: BTreeMap<u32, Link>,
    /// The IDs of the client's deliveries whose `accepted` outcome has yet to be sent.
    pub(crate) accepted: Vec<u32>,
    /// Whether the broker has sent `end`. Frames are ignored until the client answers with its own `end`.
    is_ending: bool,
}

/// Handles a frame of an open connection.
pub(crate) fn on_frame(
    cx: Context<'_>,
    channel: u16,
    performative: &Performative<'_>,
    payload: &[u8],
) -> Result<(), CloseReason> {
    let is_ending = cx.with_client(|client| Some(client.sessions.get(&channel)?.is_ending));
    let handled = match (performative, is_ending) {
        (Performative::Begin(begin), None) => return on_begin(cx, channel, begin),
        (_, None) => {
            let text = format!("channel {channel} has no session");
            return Err(CloseReason::error(condition::ILLEGAL_STATE, text));
        }
        (Performative::End(end), Some(is_ending)) => {
            if end.error.is_none() {
                consume::release_unsettled(cx, |link| link.channel == channel);
            }
            if !is_ending {
                release(cx, channel);
                cx.send(channel, &End::default());
            }
            cx.with_client(|client| client.sessions.remove(&channel));
            Ok(())
        }
        (Performative::Transfer(transfer), Some(true)) => {
            transactions::on_message_discarded(cx, transfers::transaction_of(transfer));
            Ok(())
        }
        (_, Some(true)) => Ok(()),
        (Performative::Transfer(transfer), _) => transfers::on_transfer(cx, channel, transfer, payload),
        (Performative::Disposition(disposition), _) => settle::on_disposition(cx, channel, disposition),
        (Performative::Flow(flow), _) => on_flow(cx, channel, flow),
        (Performative::Attach(attach), _) if attach.handle > MAX_HANDLE => {
            let text = format!(
                "handle {} exceeds the session's handle-max of {MAX_HANDLE}",
                attach.handle
            );
            return Err(CloseReason::error(condition::FRAMING_ERROR, text));
        }
        (Performative::Attach(attach), _) => link::on_attach(cx, channel, attach),
        (Performative::Detach(detach), _) => link::on_detach(cx, channel, detach),
        _ => {
            let text = format!("the connection is already open, and channel {channel} has a session");
            return Err(CloseReason::error(condition::ILLEGAL_STATE, text));
        }
    };
    if let Err(refusal) = handled {
        fail(cx, channel, &refusal);
    }
    Ok(())
}

fn on_begin(cx: Context<'_>, channel: u16, begin: &Begin) -> Result<(), CloseReason> {
    if begin.remote_channel.is_some() {
        return Err(CloseReason::error(
            condition::ILLEGAL_STATE,
            "the broker has begun no session",
        ));
    }
    let begun = cx.write(|client, out| {
        if channel > client.max_channel {
            return None;
        }
        let windows = Windows::new(channel, begin);
        write_frame(out, FrameKind::Amqp, channel, &windows.begin(MAX_HANDLE));
        let session = Session {
            windows,
            outbound: Outbound::new(client.max_frame_bytes),
            links: BTreeMap::new(),
            accepted: Vec::new(),
            is_ending: false,
        };
        client.sessions.insert(channel, session);
        Some(())
    });
    begun.ok_or_else(|| {
        Limit::AmqpChannels.report("refused a session");
        let text = format!("channel {channel} exceeds channel-max (amqp.max_channels)");
        CloseReason::error(condition::FRAMING_ERROR, text)
    })
}

fn on_flow(cx: Context<'_>, channel: u16, flow: &Flow<'_>) -> Result<(), Refusal> {
    let is_attached = cx.write(|client, out| {
        let session = client.sessions.get_mut(&channel)?;
        let was_blocked = !session.windows.may_send();
        session.windows.on_flow(flow);
        let link = match flow.handle {
            Some(handle) => Some(session.links.get_mut(&handle)?),
            None => None,
        };
        match link {
            Some(Link::Incoming(link)) => link.on_flow(flow, &mut session.windows, out),
            Some(Link::Outgoing(link)) => link.on_flow(flow),
            None if flow.echo => session.windows.write_flow(out, Flow::default()),
            Some(Link::Detaching) | None => {}
        }
        // If the session window was exhausted, this flow frame can unblock the buffered messages of every link in the session.
        let handles = match flow.handle {
            _ if was_blocked => 0..=MAX_HANDLE,
            Some(handle) => handle..=handle,
            None => return Some(()),
        };
        consume::outbound::resume(session, &mut client.readers, handles, out);
        client.needs_pump = true;
        Some(())
    });
    is_attached.ok_or_else(|| link::unattached(flow.handle.unwrap_or_default()))?;
    if let Some(handle) = flow.handle
        && flow.properties.get("txn-id") != wire_amqp10::Value::Null
    {
        link::fail(
            cx,
            LinkId { channel, handle },
            &Refusal::unsupported("transactional acquisition"),
        );
    }
    Ok(())
}

/// Sends the pending `accepted` outcomes of all sessions, with one disposition frame per range of consecutive delivery IDs.
pub(crate) fn flush_accepted(cx: Context<'_>) {
    cx.write(|client, out| {
        for (&channel, session) in &mut client.sessions {
            session.accepted.sort_unstable();
            for run in session
                .accepted
                .chunk_by(|id, next| id.checked_add(1) == Some(*next))
            {
                let disposition = Disposition {
                    role: Role::Receiver,
                    first: run[0],
                    last: run.last().copied(),
                    settled: true,
                    state: Some(DeliveryState::Accepted(Accepted {})),
                };
                write_frame(out, FrameKind::Amqp, channel, &disposition);
            }
            session.accepted.clear();
        }
        Some(())
    });
}

/// Ends a session with an error.
fn fail(cx: Context<'_>, channel: u16, refusal: &Refusal) {
    count(&cx.front().state.channel_errors);
    tracing::info!("{} - session {channel} ended: {refusal}", cx.label());
    release(cx, channel);
    cx.with_client(|client| {
        client.sessions.get_mut(&channel)?.is_ending = true;
        Some(())
    });
    cx.send(
        channel,
        &End {
            error: Some(refusal.to_error()),
        },
    );
}

/// Ends all links of the session on `channel`, and frees their resources.
fn release(cx: Context<'_>, channel: u16) {
    let handles = cx.with_client(|client| {
        Some(
            client
                .sessions
                .get(&channel)?
                .links
                .keys()
                .copied()
                .collect::<Vec<_>>(),
        )
    });
    for handle in handles.unwrap_or_default() {
        link::release(cx, LinkId { channel, handle });
    }
    flush_accepted(cx);
}

/// Ends the links of all sessions, so that unsettled messages are requeued before the broker answers the client's `close`.
pub(crate) fn end_all(cx: Context<'_>) {
    let channels = cx.with_client(|client| Some(client.sessions.keys().copied().collect::<Vec<_>>()));
    for channel in channels.unwrap_or_default() {
        release(cx, channel);
    }
}
