//! Encoding a run once for many recipients.

use std::rc::Rc;

use bytes::Bytes;

use crate::conn::Encoder;
use crate::message::Run;
use crate::outbound::SharedBlock;
use crate::subscription::Subscription;
use crate::worker::Worker;

/// Bodies of at least this size are referenced instead of copied, if their buffer is reference-counted.
const LARGE_BODY_BYTES: usize = 16 << 10;
/// An encoded run of at least this size is shared between its recipients instead of copied to each.
const MIN_SHARED_BYTES: usize = 8 << 10;

/// Caches a run's encoding for consecutive recipients with the same encoder and subscription ID.
pub(super) struct EncodedRun<'a> {
    worker: &'a Worker,
    recipients: usize,
    /// The recipient and message count that the cached encoding was made for.
    encoded_for: Option<(&'a Subscription, usize)>,
    shared: Option<Rc<SharedBlock>>,
    /// The run's own buffer, if it has large bodies.
    bodies: Option<Rc<SharedBlock>>,
}

impl<'a> EncodedRun<'a> {
    pub(super) fn new(worker: &'a Worker, recipients: usize) -> Self {
        Self {
            worker,
            recipients,
            encoded_for: None,
            shared: None,
            bodies: None,
        }
    }

    #[inline]
    pub(super) fn append(&mut self, run: &Run<'_>, target: &'a Subscription) {
        let conn = target.conn();
        let encoder = conn.encoder();
        let mut pool = self.worker.pool.borrow_mut();
        let mut out = conn.out.borrow_mut();
        if let Some(shared) = run.shared
            && run
                .entries
                .iter()
                .any(|entry| entry.body.len() >= LARGE_BODY_BYTES)
        {
            let bodies = self
                .bodies
                .get_or_insert_with(|| SharedBlock::new(shared.clone(), run.body_bytes() as usize));
            for (index, entry) in run.entries.iter().enumerate() {
                if entry.body.len() < LARGE_BODY_BYTES {
                    out.append(&mut pool, |tail| {
                        encoder.run(tail, &run.single(index), target.id())
                    });
                    continue;
                }
                let mut skipped = 0;
                out.append(&mut pool, |tail| {
                    skipped = encoder.head(tail, run, entry, target.id())
                });
                let body = entry.body.range();
                out.append_shared(bodies, body.start + skipped..body.end);
                out.append(&mut pool, |tail| tail.extend_from_slice(encoder.tail()));
            }
            return;
        }
        if self.recipients == 1 {
            return out.append(&mut pool, |tail| encoder.run(tail, run, target.id()));
        }
        self.prepare(encoder, run, target);
        match &self.shared {
            Some(shared) => out.append_shared(shared, 0..shared.len()),
            None => {
                let encoded = self.worker.encode_buffer.borrow();
                out.append(&mut pool, |tail| tail.extend_from_slice(&encoded));
            }
        }
    }

    fn prepare(&mut self, encoder: &'static dyn Encoder, run: &Run<'_>, target: &'a Subscription) {
        if let Some((other, count)) = self.encoded_for
            && count == run.entries.len()
            && other.id() == target.id()
            && std::ptr::addr_eq(other.conn().encoder(), encoder)
        {
            return;
        }
        let mut encoded = self.worker.encode_buffer.borrow_mut();
        encoded.clear();
        encoder.run(&mut encoded, run, target.id());
        let len = encoded.len();
        self.shared = (len >= MIN_SHARED_BYTES)
            .then(|| SharedBlock::new(Bytes::from(std::mem::take(&mut *encoded)), len));
        self.encoded_for = Some((target, run.entries.len()));
    }
}
