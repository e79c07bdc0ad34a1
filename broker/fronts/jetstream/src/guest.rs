//! JetStream on a client-only node. API requests, acknowledgements and publishes that streams capture are forwarded to a node
//! that stores streams, which treats them as local publishes. Responses return as ordinary messages.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use mainstem_core::account::Account;
use mainstem_core::{Node, Run, Source, Tap, TapId};
use mainstem_streams::command::StreamId;
use mainstem_streams::{Captured, Guest};
use parking_lot::Mutex;

use super::puller::Attributed;
use super::subject::is_admin_route;
use super::tap::{FLOW_CONTROL, GUEST_CHANNEL};
use super::{ack, status};
use crate::FrontContext;

/// Subjects to forward: the API under any domain, and the reply subjects of deliveries and transfers.
const FILTERS: [&str; 5] = [
    "$JS.API.>",
    "$JS.*.API.>",
    ack::FILTER,
    FLOW_CONTROL,
    super::backup::FILTER,
];

/// Installs the forwarding taps of a client-only node.
pub struct GuestFront {
    front: Arc<FrontContext>,
    /// Selects the node to forward to.
    guest: OnceLock<Arc<Guest>>,
    taps: Mutex<Taps>,
}

#[derive(Default)]
struct Taps {
    /// One tap per account, so that a message matching several filters is forwarded once.
    accounts: HashMap<Box<str>, Arc<GuestTap>>,
    captures: HashMap<StreamId, Vec<(Box<str>, TapId)>>,
}

impl GuestFront {
    pub fn new(front: &Arc<FrontContext>) -> Arc<Self> {
        Arc::new(Self {
            front: Arc::clone(front),
            guest: OnceLock::new(),
            taps: Mutex::default(),
        })
    }

    /// Starts forwarding as soon as a node that stores streams is available. Spawns a task on the current runtime.
    pub fn open(self: &Arc<Self>, guest: Arc<Guest>) {
        // `open` is called only once.
        let _ = self.guest.set(Arc::clone(&guest));
        let front = Arc::clone(self);
        tokio::spawn(async move {
            guest.follow().await;
            front.tap_accounts();
        });
    }

    /// Installs taps for accounts that have none yet.
    pub fn tap_accounts(&self) {
        let Some(guest) = self.guest.get().filter(|guest| guest.host().is_some()) else {
            return;
        };
        let mut taps = self.taps.lock();
        for account in self.front.node.accounts.all().iter() {
            self.tap_of(&mut taps, guest, account);
        }
    }

    /// Replaces the set of subjects that are forwarded for a stream.
    pub fn captured(&self, of: &Captured) {
        let Some(guest) = self.guest.get() else { return };
        let account = self.front.node.accounts.get_or_create(&of.account);
        let mut taps = self.taps.lock();
        let tap = self.tap_of(&mut taps, guest, &account);
        let mut had = taps.captures.remove(&of.stream).unwrap_or_default();
        let mut has = Vec::new();
        for subject in &of.subjects {
            let known = had.iter().position(|(captured, _)| captured == subject);
            let id = match known {
                Some(place) => Some(had.swap_remove(place).1),
                None => account.add_tap(subject.as_bytes(), Arc::clone(&tap) as Arc<dyn Tap>),
            };
            has.extend(id.map(|id| (subject.clone(), id)));
        }
        had.iter().for_each(|(_, id)| account.remove_tap(id));
        if !has.is_empty() {
            taps.captures.insert(of.stream, has);
        }
    }

    /// Returns the account's tap. On first use, creates it and subscribes it to [`FILTERS`].
    fn tap_of(&self, taps: &mut Taps, guest: &Arc<Guest>, account: &Arc<Account>) -> Arc<GuestTap> {
        if let Some(tap) = taps.accounts.get(&*account.name) {
            return Arc::clone(tap);
        }
        let tap = Arc::new(GuestTap {
            node: Arc::clone(&self.front.node),
            account: Arc::clone(account),
            guest: Arc::clone(guest),
        });
        for filter in FILTERS {
            account.add_tap(filter.as_bytes(), Arc::clone(&tap) as Arc<dyn Tap>);
        }
        taps.accounts.insert(Box::from(&*account.name), Arc::clone(&tap));
        tap
    }
}

struct GuestTap {
    node: Arc<Node>,
    account: Arc<Account>,
    guest: Arc<Guest>,
}

impl Tap for GuestTap {
    fn responds(&self, run: &Run<'_>) -> bool {
        !is_admin_route(run.subject)
    }

    fn sends_replies(&self) -> bool {
        true
    }

    fn take(&self, source: Source, run: &Run<'_>) {
        if is_admin_route(run.subject) {
            return;
        }
        let attributed = Attributed::new(source, run, || self.guest.host_level());
        let run = &attributed.as_ref().map_or(*run, Attributed::run);
        let host = self.guest.host();
        let is_handed_over =
            host.is_some_and(|host| self.node.forward(host, GUEST_CHANNEL, source, run).is_ok());
        if !is_handed_over {
            status::answer_nobody(&self.node, &self.account, run);
        }
    }

    fn is_full(&self) -> bool {
        self.node.is_full()
    }
}
