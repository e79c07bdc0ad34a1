//! Sends deliveries to the client, as far as link credit and the session's window allow.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use front_queues::consumers::{Demand, Readers};
use mainstem_queues::QueueDeclaration;
use mainstem_streams::AckKind;
use wire_amqp10::{Encoded, Flow, SenderSettleMode, Transfer, write_transfer};

use super::QueueReader;
use super::settle::Verdict;
use crate::session::link::AttachRequest;
use crate::session::{Link, Session, Windows};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The link consumes from a queue. Holds the number that identifies the link's queue reader within the connection.
    Queue(u32),
    /// The link carries direct reply-to responses.
    Replies,
    /// The link carries responses to management requests.
    Management,
    /// The link carries no messages: the client attached it only to delete a durable subscription.
    Nothing,
}

/// Reference to a message that one of the connection's queue readers has acquired and not yet settled.
#[derive(Clone, Debug)]
pub(crate) struct QueueMessage {
    pub(crate) reader: u32,
    /// The number by which the queue reader identifies the delivery.
    pub(crate) number: u64,
    /// Message annotations that earlier consumers added with the `modified` outcome.
    pub(crate) annotations: Option<Box<Encoded>>,
}

/// Per-session state of the deliveries from the broker to the client.
pub(crate) struct Outbound {
    max_frame_bytes: usize,
    next_delivery_id: u32,
    /// Deliveries sent on this session that the client has not settled, by delivery ID.
    pub(crate) unsettled: BTreeMap<u32, QueueMessage>,
    /// Whether any link of this session has ended with unsettled deliveries. The client may still try to settle those deliveries,
    /// although their messages were requeued.
    pub(crate) has_requeued: bool,
}

impl Outbound {
    pub(crate) fn new(max_frame_bytes: usize) -> Self {
        Self {
            max_frame_bytes,
            next_delivery_id: 0,
            unsettled: BTreeMap::new(),
            has_requeued: false,
        }
    }
}

/// Mutable borrows of the session and connection state that an outgoing link needs to send a delivery.
pub(crate) struct Sender<'a> {
    pub(crate) windows: &'a mut Windows,
    pub(crate) outbound: &'a mut Outbound,
    pub(crate) readers: &'a mut Readers<QueueReader>,
    pub(crate) out: &'a mut Vec<u8>,
}

/// An outgoing message that is buffered until link credit and the session window allow it to be sent.
struct HeldMessage {
    encoded: Vec<u8>,
    progress: Progress,
}

struct Progress {
    /// Queue message to settle later. `None` once the first transfer frame is sent, or if the message is not from a queue.
    queued: Option<QueueMessage>,
    /// Number of bytes of the message sent so far. `None` until the first transfer frame is sent.
    sent_bytes: Option<usize>,
}

pub(crate) struct OutgoingLink {
    handle: u32,
    pub(crate) name: Box<str>,
    pub(crate) source: Source,
    pub(crate) is_presettled: bool,
    /// Action applied to a queue message when the client settles its delivery on this link without an outcome.
    pub(crate) default_verdict: Verdict,
    /// The `max-message-size` that the client set for this link; `usize::MAX` if unlimited.
    pub(crate) max_message_bytes: usize,
    /// Size of the link's next message, if it exceeds the client's `max-message-size`. If set, the link must be detached.
    pub(crate) oversized_bytes: Option<usize>,
    delivery_count: u32,
    pub(crate) credit: u32,
    is_draining: bool,
    owes_echo: bool,
    held: VecDeque<HeldMessage>,
    pub(crate) held_bytes: usize,
    /// Name of the temporary queue, if any, that is deleted when this link ends.
    pub(crate) temporary_queue: Option<Box<str>>,
    /// Queue of the link's durable subscription, if any. The queue is deleted if the client closes the link.
    pub(crate) durable_subscription: Option<Box<QueueDeclaration>>,
}

impl OutgoingLink {
    pub(crate) fn new(request: &AttachRequest, source: Source) -> Self {
        let attach = request.attach();
        let default_outcome = attach.source.and_then(|source| source.default_outcome);
        Self {
            handle: attach.handle,
            name: request.name(),
            source,
            is_presettled: attach.snd_settle_mode == SenderSettleMode::Settled,
            default_verdict: default_outcome.and_then(Verdict::of).unwrap_or(Verdict::Fail),
            max_message_bytes: match attach.max_message_size {
                None | Some(0) => usize::MAX,
                Some(bytes) => bytes.try_into().unwrap_or(usize::MAX),
            },
            oversized_bytes: None,
            delivery_count: 0,
            credit: 0,
            is_draining: false,
            owes_echo: false,
            held: VecDeque::new(),
            held_bytes: 0,
            temporary_queue: None,
            durable_subscription: None,
        }
    }

    /// Applies the client's flow frame to this link. The caller must then [`resume`] the link.
    pub(crate) fn on_flow(&mut self, flow: &Flow<'_>) {
        if let Some(credit) = flow.link_credit {
            // The client's `link-credit` is relative to the deliveries that the client had received when it sent the flow frame.
            // Subtract the deliveries still in flight, which may outnumber the credit.
            let in_flight = self.delivery_count.wrapping_sub(flow.delivery_count.unwrap_or(0));
            self.credit = credit.saturating_sub(in_flight);
        }
        self.is_draining = flow.drain;
        self.owes_echo |= flow.echo;
    }

    /// Whether the link has credit for one more message beyond those already buffered, and has met no oversized message.
    pub(super) fn has_credit(&self) -> bool {
        self.credit as usize > self.unsent_count() && self.oversized_bytes.is_none()
    }

    fn unsent_count(&self) -> usize {
        self.held.len() - usize::from(self.is_within_delivery())
    }

    fn is_within_delivery(&self) -> bool {
        self.held
            .front()
            .is_some_and(|message| message.progress.sent_bytes.is_some())
    }

    /// Returns the queue reader's delivery number for each buffered message of which no frame has been sent.
    pub(super) fn unsent_messages(&self) -> impl Iterator<Item = u64> {
        self.held
            .iter()
            .filter_map(|message| Some(message.progress.queued.as_ref()?.number))
    }

    pub(super) fn demand(&self) -> Demand {
        if !self.held.is_empty() {
            return Demand::Held;
        }
        if self.oversized_bytes.is_some() {
            return Demand::Manual;
        }
        Demand::Credit {
            credit: self.credit,
            is_draining: self.is_draining,
        }
    }

    /// Sends an encoded message on this link. Buffers the message if link credit or the session window runs out.
    pub(crate) fn send(&mut self, sender: &mut Sender<'_>, encoded: &[u8], queued: Option<QueueMessage>) {
        let mut progress = Progress {
            queued,
            sent_bytes: None,
        };
        if !self.held.is_empty() || !self.transmit(sender, encoded, &mut progress) {
            self.held_bytes += encoded.len();
            let encoded = encoded.to_vec();
            self.held.push_back(HeldMessage { encoded, progress });
        }
        self.answer_flow(sender.windows, sender.out);
    }

    /// Writes as many of a message's transfer frames as flow control allows. Returns whether the whole message has been sent.
    fn transmit(&mut self, sender: &mut Sender<'_>, encoded: &[u8], progress: &mut Progress) -> bool {
        while sender.windows.may_send() {
            let tag = self.delivery_count.to_be_bytes();
            let mut transfer = Transfer {
                handle: self.handle,
                ..Transfer::default()
            };
            if progress.sent_bytes.is_none() {
                if self.credit == 0 {
                    return false;
                }
                transfer.settled = Some(self.is_presettled || progress.queued.is_none());
                transfer.delivery_id = Some(self.begin_delivery(sender, progress.queued.take()));
                transfer.delivery_tag = Some(&tag);
                transfer.message_format = Some(0);
            }
            let sent_bytes = progress.sent_bytes.get_or_insert(0);
            let rest = &encoded[*sent_bytes..];
            *sent_bytes += write_transfer(
                sender.out,
                sender.windows.channel,
                transfer,
                rest,
                sender.outbound.max_frame_bytes,
            );
            sender.windows.on_sent();
            if *sent_bytes == encoded.len() {
                return true;
            }
        }
        false
    }

    /// Consumes one unit of link credit, and returns the ID of the new delivery.
    fn begin_delivery(&mut self, sender: &mut Sender<'_>, queued: Option<QueueMessage>) -> u32 {
        self.credit -= 1;
        self.delivery_count = self.delivery_count.wrapping_add(1);
        let id = sender.outbound.next_delivery_id;
        sender.outbound.next_delivery_id = id.wrapping_add(1);
        if let Some(message) = queued {
            if !self.is_presettled {
                sender.outbound.unsettled.insert(id, message);
            } else if let Some(reader) = sender.readers.get_mut(&message.reader) {
                reader.queue.settle_later(message.number, AckKind::Ack);
            }
        }
        id
    }

    fn send_held(&mut self, sender: &mut Sender<'_>) {
        while let Some(mut message) = self.held.pop_front() {
            if !self.transmit(sender, &message.encoded, &mut message.progress) {
                self.held.push_front(message);
                break;
            }
            self.held_bytes -= message.encoded.len();
        }
        // A drain completes immediately unless the source is a queue, which must first be polled for more messages.
        if !matches!(self.source, Source::Queue(_)) {
            self.end_drain(sender.windows, sender.out);
        }
        self.answer_flow(sender.windows, sender.out);
    }

    /// Completes a drain by discarding the link's remaining credit. Called when the link's source has no more messages.
    pub(super) fn end_drain(&mut self, windows: &mut Windows, out: &mut Vec<u8>) {
        if self.is_draining && self.held.is_empty() {
            self.delivery_count = self.delivery_count.wrapping_add(std::mem::take(&mut self.credit));
            self.answer_flow(windows, out);
        }
    }

    /// Sends a flow frame with the link's state if the client has requested an echo, or if a drain has completed.
    fn answer_flow(&mut self, windows: &mut Windows, out: &mut Vec<u8>) {
        let is_drained = self.is_draining && self.credit == 0 && !self.is_within_delivery();
        if is_drained || self.owes_echo {
            let flow = Flow {
                handle: Some(self.handle),
                delivery_count: Some(self.delivery_count),
                link_credit: Some(self.credit),
                drain: self.is_draining,
                ..Flow::default()
            };
            windows.write_flow(out, flow);
            self.owes_echo = false;
            self.is_draining &= !is_drained;
        }
    }
}

impl Session {
    /// Returns the outgoing link with the given handle, and the connection state that the link needs to send deliveries.
    pub(crate) fn outgoing<'a>(
        &'a mut self,
        handle: u32,
        readers: &'a mut Readers<QueueReader>,
        out: &'a mut Vec<u8>,
    ) -> Option<(&'a mut OutgoingLink, Sender<'a>)> {
        let Link::Outgoing(link) = self.links.get_mut(&handle)? else {
            return None;
        };
        let sender = Sender {
            windows: &mut self.windows,
            outbound: &mut self.outbound,
            readers,
            out,
        };
        Some((link, sender))
    }
}

/// Sends the buffered messages and any pending flow responses of each outgoing link whose handle is in `handles`.
pub(crate) fn resume(
    session: &mut Session,
    readers: &mut Readers<QueueReader>,
    handles: RangeInclusive<u32>,
    out: &mut Vec<u8>,
) {
    let mut sender = Sender {
        windows: &mut session.windows,
        outbound: &mut session.outbound,
        readers,
        out,
    };
    for (_, link) in session.links.range_mut(handles) {
        if let Link::Outgoing(link) = link {
            link.send_held(&mut sender);
        }
    }
}
