//! Recent traffic by account and frontend. Reading it costs the same however many connections there are.

use std::any::TypeId;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use foldhash::HashMap;
use tokio::sync::Notify;

use crate::account::AccountId;
use crate::conn::Traffic;

/// The traffic of one account's connections through one protocol frontend, on one worker.
#[derive(Clone, Copy, Debug, Default)]
pub struct MeteredTraffic {
    /// Publishes and deliveries, as the core counts them.
    pub core: Traffic,
    /// The traffic that the protocol frontend counts itself, separately from the core.
    pub own: Traffic,
}

/// An account, and the [frontend](crate::ConnIo::frontend) of its connections.
pub type MeterKey = (AccountId, Option<TypeId>);

/// The traffic counters that all connections with the same [`MeterKey`] and worker share.
pub struct Meter {
    traffic: RefCell<MeteredTraffic>,
    is_used: Cell<bool>,
    began: Arc<Notify>,
}

impl Meter {
    #[inline]
    pub fn count(&self, add: impl FnOnce(&mut MeteredTraffic)) {
        add(&mut self.traffic.borrow_mut());
        if !self.is_used.replace(true) {
            self.began.notify_one();
        }
    }
}

#[derive(Default)]
pub(crate) struct Meters(RefCell<HashMap<MeterKey, Rc<Meter>>>);

impl Meters {
    pub(crate) fn get(&self, key: MeterKey, began: &Arc<Notify>) -> Rc<Meter> {
        let new = || {
            Rc::new(Meter {
                traffic: RefCell::default(),
                is_used: Cell::new(false),
                began: Arc::clone(began),
            })
        };
        Rc::clone(self.0.borrow_mut().entry(key).or_insert_with(new))
    }

    pub(crate) fn take(&self) -> Vec<(MeterKey, MeteredTraffic)> {
        let meters = self.0.borrow();
        let used = meters.iter().filter(|(_, meter)| meter.is_used.replace(false));
        used.map(|(key, meter)| (*key, meter.traffic.take())).collect()
    }
}
