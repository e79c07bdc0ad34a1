//! Splits a connection's input into frames, and passes each to its handler.

use front_common::{Progress, Session as _};
use front_queues::consumers;
use mainstem_core::limits::Limit;
use wire_amqp10::{AMQP_HEADER, DecodeError, Frame, FrameKind, Parsed, Performative, condition};

use super::{Context, handshake};
use crate::consume;
use crate::error::{CloseReason, Refusal};
use crate::session::{self, LinkId};

/// Maximum frame size during the handshake. It exceeds the specification's 512 bytes, because authentication tokens need more.
const MAX_HANDSHAKE_FRAME_BYTES: usize = 64 << 10;

/// Handles all complete frames in `data`.
pub(super) fn handle_input(cx: Context<'_>, data: &[u8]) -> Result<Progress, CloseReason> {
    let mut used = 0;
    let max_frame_bytes = cx.front().config.load().max_frame_bytes;
    while used < data.len() && !cx.conn.is_closed() && !cx.connection.is_closing() {
        let state = cx.connection.session.borrow();
        if state.is_paused() {
            break;
        }
        let expects_header = state.phase.expects_header();
        let is_in_sasl = state.phase.is_sasl();
        // Enforce the `max-frame-size` announced in the broker's `open`: a configuration reload must not lower it mid-connection.
        let agreed_bytes = state.client.as_ref().map(|client| client.offered_frame_bytes);
        drop(state);
        if expects_header {
            let Some(header) = data[used..].first_chunk() else {
                return Ok(Progress {
                    used,
                    needs: AMQP_HEADER.len(),
                });
            };
            used += header.len();
            handshake::on_header(cx, header)?;
            continue;
        }
        let parsed = Frame::parse(&data[used..], agreed_bytes.unwrap_or(MAX_HANDSHAKE_FRAME_BYTES));
        let (mut frame, len) = match parsed.map_err(|error| framing_error(error, max_frame_bytes))? {
            Parsed::Frame(frame, len) => (frame, len),
            Parsed::Incomplete(needs) => return Ok(Progress { used, needs }),
        };
        if frame.body.is_empty() && !is_in_sasl {
            used += len;
            continue;
        }
        let performative = Performative::parse(&mut frame.body).map_err(Refusal::from)?;
        if cx.conn.has_limits()
            && starts_message(cx, frame.channel, &performative)
            && !cx.connection.admit_message(cx.conn, len)
        {
            break;
        }
        used += len;
        match performative {
            _ if agreed_bytes.is_none() => handshake::on_frame(cx, &frame, &performative)?,
            _ if frame.kind == FrameKind::Sasl => {
                return Err(CloseReason::error(
                    condition::FRAMING_ERROR,
                    "SASL has already ended",
                ));
            }
            Performative::Close(close) => {
                if close.error.is_none() {
                    consume::release_unsettled(cx, |_| true);
                }
                session::end_all(cx);
                return Err(CloseReason::Closed);
            }
            _ => session::on_frame(cx, frame.channel, &performative, frame.body)?,
        }
    }
    Ok(Progress { used, needs: 0 })
}

#[cold]
fn framing_error(error: DecodeError, configured_bytes: usize) -> CloseReason {
    if matches!(error, DecodeError::FrameTooLarge { max_bytes, .. } if max_bytes == configured_bytes) {
        Limit::AmqpFrame.report("refused a frame");
    }
    CloseReason::error(condition::FRAMING_ERROR, error.to_string())
}

/// Whether `performative` is the first transfer frame of a message. Each new message counts against the client's quotas.
fn starts_message(cx: Context<'_>, channel: u16, performative: &Performative<'_>) -> bool {
    let Performative::Transfer(transfer) = performative else {
        return false;
    };
    let link = LinkId {
        channel,
        handle: transfer.handle,
    };
    cx.with_client(|client| client.partial_deliveries.get(&link).map(drop))
        .is_none()
}

/// Runs the work that is batched per socket read: submits publishes, sends `accepted` dispositions, and requests messages.
pub(super) fn flush(cx: Context<'_>) {
    cx.connection.local.state.batch.borrow_mut().send();
    session::flush_accepted(cx);
    if cx.with_client(|client| Some(std::mem::take(&mut client.needs_pump))) == Some(true) {
        consumers::pump(cx.connection, cx.conn);
    }
}
