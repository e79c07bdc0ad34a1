//! JetStream at a node of a cluster that has no streams itself: requests to the API, acknowledgements and what streams capture are
//! handed to a node that has some, as if they were published there. Answers come by themselves.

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

/// The API, also under the name of any domain, and the replies to its messages.
const FILTERS: [&str; 5] = [
    "$JS.API.>",
    "$JS.*.API.>",
    ack::FILTER,
    FLOW_CONTROL,
    super::backup::FILTER,
];

/// What this node hands over.
pub struct GuestFront {
    front: Arc<FrontContext>,
    /// Knows which node to turn to.
    guest: OnceLock<Arc<Guest>>,
    taps: Mutex<Taps>,
}

#[derive(Default)]
struct Taps {
    /// One an account, so that what matches several filters is handed over once.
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

    /// Hands over what comes in as soon as there is a node that has streams. Tasks run on the runtime on which this is called.
    pub fn open(self: &Arc<Self>, guest: Arc<Guest>) {
        // There is one a front.
        let _ = self.guest.set(Arc::clone(&guest));
        let front = Arc::clone(self);
        tokio::spawn(async move {
            guest.follow().await;
            front.tap_accounts();
        });
    }

    /// Accounts that came to be since are served as well.
    pub fn tap_accounts(&self) {
        let Some(guest) = self.guest.get().filter(|guest| guest.host().is_some()) else {
            return;
        };
        let mut taps = self.taps.lock();
        for account in self.front.node.accounts.all().iter() {
            self.tap_of(&mut taps, guest, account);
        }
    }

    /// A stream captures these subjects from now on, and no others.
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

    /// The account's tap. One that is new takes requests, acknowledgements and flow control from now on.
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
