//! One subscription of one connection.

use std::borrow::Borrow;
use std::cell::Cell;
use std::hash::{Hash, Hasher};
use std::rc::Rc;

use crate::conn::Conn;

/// A subscription, owned by its connection's worker.
pub struct Subscription {
    conn: Rc<Conn>,
    /// Filter, queue group and ID in one allocation, since they dominate memory use with many idle connections.
    text: Box<[u8]>,
    filter_len: u32,
    /// Length of the queue group's name plus one, or 0 if there is none.
    queue_len: u32,
    /// Auto-unsubscribe after this many deliveries; 0 means never.
    max_deliveries: Cell<u64>,
    delivered: Cell<u64>,
    /// The subscription's index in its filter's list, for removal in constant time.
    list_index: Cell<u32>,
    closed: Cell<bool>,
    /// See [`Conn::withhold_credit`].
    pub(crate) is_credit_withheld: Cell<bool>,
}

/// Hashes and compares a subscription by its client-assigned ID, so that a set needs no second copy of it as a key.
pub(crate) struct ById(pub(crate) Rc<Subscription>);

impl Borrow<[u8]> for ById {
    fn borrow(&self) -> &[u8] {
        self.0.id()
    }
}

impl Hash for ById {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.id().hash(state);
    }
}

impl PartialEq for ById {
    fn eq(&self, other: &Self) -> bool {
        self.0.id() == other.0.id()
    }
}

impl Eq for ById {}

impl Subscription {
    pub fn new(conn: Rc<Conn>, filter: &[u8], queue: Option<&[u8]>, id: &[u8]) -> Rc<Self> {
        let text = [filter, queue.unwrap_or_default(), id]
            .concat()
            .into_boxed_slice();
        Rc::new(Self {
            conn,
            text,
            filter_len: filter.len() as u32,
            queue_len: queue.map_or(0, |queue| queue.len() as u32 + 1),
            max_deliveries: Cell::new(0),
            delivered: Cell::new(0),
            list_index: Cell::new(0),
            closed: Cell::new(false),
            is_credit_withheld: Cell::new(false),
        })
    }

    pub fn conn(&self) -> &Rc<Conn> {
        &self.conn
    }

    pub fn filter(&self) -> &[u8] {
        &self.text[..self.filter_len as usize]
    }

    pub fn queue(&self) -> Option<&[u8]> {
        let len = (self.queue_len as usize).checked_sub(1)?;
        Some(&self.text[self.filter_len as usize..self.filter_len as usize + len])
    }

    /// Returns the client-assigned subscription ID.
    #[inline]
    pub fn id(&self) -> &[u8] {
        &self.text[self.filter_len as usize + (self.queue_len as usize).saturating_sub(1)..]
    }

    pub fn delivered(&self) -> u64 {
        self.delivered.get()
    }

    /// Returns the total deliveries after which the subscription ends; 0 means unlimited.
    pub fn max_deliveries(&self) -> u64 {
        self.max_deliveries.get()
    }

    pub fn set_max_deliveries(&self, max_deliveries: u64) {
        self.max_deliveries.set(max_deliveries);
    }

    pub(crate) fn list_index(&self) -> usize {
        self.list_index.get() as usize
    }

    pub(crate) fn set_list_index(&self, list_index: usize) {
        self.list_index.set(list_index as u32);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.get() || self.conn.is_closed()
    }

    pub(crate) fn close(&self) {
        self.closed.set(true);
    }

    /// Accepts up to `offered` messages within the delivery limit, and counts them as delivered. Returns their number.
    #[inline]
    pub(crate) fn take(&self, offered: usize) -> usize {
        let taken = match self.max_deliveries.get() {
            0 => offered,
            max_deliveries => offered.min(max_deliveries.saturating_sub(self.delivered.get()) as usize),
        };
        self.delivered.set(self.delivered.get() + taken as u64);
        taken
    }

    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.max_deliveries.get() != 0 && self.delivered.get() >= self.max_deliveries.get()
    }
}
