//! Direct reply-to: a requester receives responses on a link, without a queue.

use front_queues::amqp::check_consumer_limit;
use front_queues::publish::replies;
use mainstem_core::{Run, RunSelection};
use mainstem_message::amqp10::{Acquisition, Address, StoredMessage};
use wire_amqp10::{SenderSettleMode, condition};

use super::outbound::{OutgoingLink, Source};
use crate::connection::{Connection, Context, SubscriptionId};
use crate::error::{CloseReason, Refusal};
use crate::session::link::AttachRequest;
use crate::session::{Link, LinkId};

pub(super) const CAPABILITY: &str = "rabbitmq:volatile-queue";

/// Maximum total size of the responses that may wait for credit on one link.
const MAX_HELD_BYTES: usize = 1 << 20;

pub(super) fn attach(cx: Context<'_>, request: &AttachRequest) -> Result<(), Refusal> {
    if request.attach().snd_settle_mode == SenderSettleMode::Unsettled {
        return Err(Refusal::invalid("direct reply-to needs snd-settle-mode settled"));
    }
    let readers = cx.with_client(|client| Some(client.readers.len()));
    check_consumer_limit(cx.connection, cx.conn, readers.unwrap_or_default())?;
    let id = SubscriptionId::Replies(request.link).encode();
    replies::subscribe(&cx.connection.local.worker, cx.conn, request.link.channel, &id)?;
    let address = Address::of_queue(replies::address(cx.conn, &id).unwrap_or_default().as_bytes());
    let mut response = request.response();
    if let Some(source) = &mut response.source {
        source.address = Some(&address);
    }
    request.answer(
        cx,
        &response,
        Link::Outgoing(OutgoingLink::new(request, Source::Replies)),
    );
    Ok(())
}

/// Checks that a direct reply-to or management link has room to buffer another response.
pub(crate) fn check_capacity(link: &OutgoingLink) -> Result<(), Refusal> {
    if link.held_bytes > MAX_HELD_BYTES {
        let text = format!(
            "more than {MAX_HELD_BYTES} bytes of responses wait for credit on link {:?}",
            link.name
        );
        return Err(Refusal::new(condition::RESOURCE_LIMIT_EXCEEDED, text));
    }
    Ok(())
}

/// Sends the direct reply-to responses in `run` to the client on link `id`.
pub(crate) fn on_replies(
    connection: &Connection,
    run: &Run<'_>,
    id: LinkId,
    out: &mut Vec<u8>,
) -> RunSelection {
    let Ok(mut state) = connection.session.try_borrow_mut() else {
        connection.close(CloseReason::error(
            condition::INTERNAL_ERROR,
            "delivery failed: the connection is busy",
        ));
        return RunSelection::Written(0);
    };
    let found = state.client.as_deref_mut().and_then(|client| {
        client
            .sessions
            .get_mut(&id.channel)?
            .outgoing(id.handle, &mut client.readers, out)
    });
    let Some((link, mut sender)) = found else {
        return RunSelection::Written(0);
    };
    let first = Acquisition {
        is_first: true,
        failed_deliveries: 0,
    };
    for (written, entry) in run.entries.iter().enumerate() {
        if let Err(refusal) = check_capacity(link) {
            connection.close(refusal.into());
            return RunSelection::Written(written);
        }
        let (block, payload) = run.body(entry).split_at(entry.header_len as usize);
        let mut encoded = Vec::new();
        StoredMessage::read(block, "").write(&mut encoded, payload, first);
        link.send(&mut sender, &encoded, None);
    }
    RunSelection::Written(run.entries.len())
}
