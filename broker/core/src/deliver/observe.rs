//! Records tracing spans for the receipt and delivery of live (not stored) messages.

use std::rc::Rc;

use super::publisher::{Forbidden, Publisher};
use crate::conn::Conn;
use crate::leaf::split_delivery;
use crate::message::{Entry, Run};
use crate::subject;
use crate::subscription::Subscription;
use crate::telemetry::{
    self, Arrival, DropReason, MessageTrace, Number, Operation, Ratio, Receive, Sampler, SpanBuilder, Text,
    TraceContext, reason,
};
use crate::worker::{LocalAccount, Worker};

/// The maximum number of delivery spans per message and worker, for subscriptions outside queue groups.
const MAX_DELIVERY_SPANS: u64 = 128;

/// The prefix of the reply subject of a message that a JetStream consumer delivers.
const ACK_PREFIX: &[u8] = b"$JS.ACK.";

/// Which of a publisher's messages may need a span.
#[derive(Clone, Copy)]
pub(super) enum Observation<'a> {
    Off,
    /// Only messages with headers may need a span, since only they can carry a trace context.
    Contexts,
    /// Any message may need a span, since the account has sampling rules.
    Rules(Sampler<'a>),
}

impl Observation<'_> {
    #[inline]
    pub(super) fn new(local: Option<&LocalAccount>) -> Self {
        match local.filter(|_| telemetry::is_enabled()) {
            None => Self::Off,
            Some(local) => Sampler::new(&telemetry::peek_settings(), &local.account.name)
                .map_or(Self::Contexts, Self::Rules),
        }
    }

    /// The minimum header length at which a message must be checked for tracing.
    #[inline]
    pub(super) fn min_header_len(self) -> usize {
        match self {
            Self::Off => usize::MAX,
            Self::Contexts => 1,
            Self::Rules(_) => 0,
        }
    }
}

impl<'a> Publisher<'a> {
    /// Whether a message can take the fast path: it has no headers, needs no subject mapping, and the trace sampler skips it.
    #[inline]
    pub(super) fn skips(&mut self, header_len: usize) -> bool {
        match &mut self.observation {
            Observation::Rules(sampler) => header_len == 0 && self.inspection.is_none() && sampler.skips(),
            _ => false,
        }
    }

    /// Like [`publish`](Self::publish), for a message that may need a span or a mapping.
    #[inline(never)]
    pub(super) fn publish_observed(
        &mut self,
        subject: &'a [u8],
        reply: &[u8],
        header_len: usize,
        body: &[u8],
    ) -> Result<(), Forbidden> {
        let (headers, payload) = body.split_at(header_len);
        let mut receive = self.receive(subject, headers, payload);
        match receive.extended(headers) {
            Some(headers) => self.publish_copy(&mut receive, subject, reply, &headers, payload),
            None => self.publish_received(&mut receive, subject, reply, header_len, body),
        }
    }

    /// Like [`publish`](Self::publish), for a message whose `receive` span has begun. Sets that span's outcome.
    ///
    /// # Errors
    /// The user may not publish to this subject.
    #[inline]
    pub fn publish_received(
        &mut self,
        receive: &mut Receive,
        subject: &'a [u8],
        reply: &[u8],
        header_len: usize,
        body: &[u8],
    ) -> Result<(), Forbidden> {
        let result = self.publish_unobserved(subject, reply, header_len, body);
        // The message still waits in the current run, so a subscription that ends with it still counts as a recipient. A leaf
        // link's messages have recipients outside their route.
        if receive.is_recording() && result.is_ok() {
            if self
                .inspection
                .as_ref()
                .is_some_and(|inspection| inspection.is_dropped)
            {
                receive.lose_to_mapping();
            } else if !self.is_link
                && !self
                    .worker
                    .has_recipient(self.conn, self.checked_subject(self.subject))
            {
                receive.lose(reason::UNROUTABLE);
            }
        }
        receive.authorize(result.is_ok());
        result
    }

    #[inline]
    fn receive(&mut self, subject: &'a [u8], headers: &[u8], payload: &[u8]) -> Receive {
        let local = self.local.as_ref();
        let Some(local) = local.filter(|_| headers.len() >= self.observation.min_header_len()) else {
            return Receive::default();
        };
        let account = &local.account.name;
        let message = Arrival::new(headers, payload);
        if let Observation::Rules(sampler) = &mut self.observation
            && message.traceparent.is_none()
        {
            let ratio = || telemetry::peek_settings().ratio(account, subject, Ratio::default());
            if sampler.chooses(subject, ratio) && message.has_room {
                return Receive::root(account, self.conn, subject, message);
            }
        }
        self.receive_in_context(subject, message)
    }

    /// Starts a `receive` span in the trace of the message's `traceparent` header, if that trace is sampled.
    #[inline]
    pub(super) fn receive_in_context(&self, subject: &[u8], message: Arrival<'_>) -> Receive {
        match (
            message.traceparent.and_then(TraceContext::parse_sampled),
            &self.local,
        ) {
            (Some(context), Some(local)) => {
                Receive::within(context, &local.account.name, self.conn, subject, message)
            }
            _ => Receive::default(),
        }
    }
}

impl Worker {
    /// Whether a subscriber, a durable destination other than MQTT sessions, or another account may get `publisher`'s message.
    #[cold]
    pub fn has_recipient(&self, publisher: &Conn, subject: &[u8]) -> bool {
        self.account(publisher.account())
            .is_some_and(|local| self.route(&local, subject).has_recipient())
    }

    /// Delivers a run to subscriptions of this worker. Returns the number of leading messages that had a recipient.
    #[inline]
    pub(crate) fn deliver_plain(
        &self,
        targets: &[Rc<Subscription>],
        run: &Run<'_>,
        publisher: Option<&Rc<Conn>>,
    ) -> usize {
        if telemetry::is_enabled() && !targets.is_empty() {
            return self.deliver_observed(targets, run, publisher);
        }
        self.deliver_each(targets, run, publisher, ignore)
    }

    /// Delivers each sampled message on its own, since a frontend does not tell which messages of a run it has skipped.
    #[inline(never)]
    fn deliver_observed(
        &self,
        targets: &[Rc<Subscription>],
        run: &Run<'_>,
        publisher: Option<&Rc<Conn>>,
    ) -> usize {
        let find_sampled = |(index, entry): (usize, &Entry)| match entry.header_len {
            0 => None,
            _ => Some((index, TraceContext::sampled(run.parts(entry).0)?)),
        };
        let mut delivered = 0;
        let mut start = 0;
        while start < run.entries.len() {
            let rest = run.skip_first(start);
            let sampled = rest.entries.iter().enumerate().find_map(find_sampled);
            let (count, taken) = match sampled {
                Some((0, context)) => (
                    1,
                    self.deliver_sampled(targets, &rest.first(1), publisher, context),
                ),
                _ => {
                    let count = sampled.map_or(rest.entries.len(), |(index, _)| index);
                    (
                        count,
                        self.deliver_each(targets, &rest.first(count), publisher, ignore),
                    )
                }
            };
            if taken > 0 {
                delivered = start + taken;
            }
            start += count;
        }
        delivered
    }

    fn deliver_sampled(
        &self,
        targets: &[Rc<Subscription>],
        run: &Run<'_>,
        publisher: Option<&Rc<Conn>>,
        context: TraceContext,
    ) -> usize {
        let mut recipients = 0u64;
        let mut capped = 0u64;
        let taken = self.deliver_each(targets, run, publisher, |target| {
            // Skip internal subscriptions: they feed queue consumers and MQTT sessions, which record their own spans.
            if subject::is_internal(target.filter()) {
                return;
            }
            recipients += 1;
            if recipients > MAX_DELIVERY_SPANS {
                return;
            }
            if capped > 0 {
                capped += 1;
            } else if !self.record_delivery(target.conn(), target.queue().unwrap_or_default(), run, context) {
                capped = 1;
            }
        });
        // Subtract the first dropped span, which the span rate limiter has already counted.
        DropReason::RateCap.report(capped.saturating_sub(1));
        DropReason::FanOut.report(recipients.saturating_sub(MAX_DELIVERY_SPANS));
        taken
    }

    /// Records a delivery span for each sampled message that was written to a leaf link.
    #[inline(never)]
    pub(crate) fn record_link_deliveries(&self, link: &Conn, groups: &[u8], run: &Run<'_>) {
        for (index, entry) in run.entries.iter().enumerate() {
            if entry.header_len > 0
                && let Some(context) = TraceContext::sampled(run.parts(entry).0)
            {
                self.record_delivery(link, groups, &run.single(index), context);
            }
        }
    }

    /// Records the delivery span of a single message. Returns false if the account has reached its span rate limit.
    fn record_delivery(&self, conn: &Conn, group: &[u8], run: &Run<'_>, context: TraceContext) -> bool {
        let (Some(local), [entry]) = (self.account(conn.account()), run.entries) else {
            return true;
        };
        let (headers, payload) = run.parts(entry);
        let trace = MessageTrace::new(context, headers);
        let reply = run.reply(entry);
        let (reply, subject) = split_delivery(reply).unwrap_or((reply, run.subject));
        if reply.starts_with(ACK_PREFIX) {
            // A delivery from a JetStream consumer on the remote side of a leaf link is traced here as a live message.
            let is_own = !self.node.domain.is_foreign(&local.account, reply)
                && telemetry::stored::deliver_acked(&local.account, &trace, subject, reply, conn);
            // A stream mirror or source needs no delivery span: it is not a client, and records a commit span instead.
            if is_own || conn.io().client().protocol.is_empty() {
                return true;
            }
        }
        if is_direct_get(run.subject, headers) {
            return true;
        }
        let Some(span) =
            SpanBuilder::start(Operation::Deliver, &local.account.name, &trace.received(payload))
        else {
            return false;
        };
        span.text(Text::Destination, subject)
            .text(Text::ConsumerGroup, group)
            .number(Number::BodySize, payload.len() as u64)
            .client(conn)
            .finish();
        true
    }
}

fn ignore(_: &Subscription) {}

/// Whether a message answers a direct get, which reads a stored message without consuming it.
fn is_direct_get(subject: &[u8], headers: &[u8]) -> bool {
    subject::is_inbox(subject) && memchr::memmem::find(headers, b"\r\nNats-Sequence: ").is_some()
}
