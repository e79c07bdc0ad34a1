//! JetStream on a client-only node. API requests, acknowledgements and publishes that streams capture are forwarded to a node
//! that stores streams, which treats them as local publishes. Responses return as ordinary messages.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use mainstem_auth::Access;
use mainstem_core::account::Account;
use mainstem_core::{ImportContext, Node, Run, Source, Tap, TapId, domain};
use mainstem_streams::command::StreamId;
use mainstem_streams::{CapturedSubjects, ClientOnlyNode};
use parking_lot::Mutex;

use super::attribution::AttributedRun;
use super::subject::is_admin_route;
use super::tap::{CLIENT_ONLY_CHANNEL, FLOW_CONTROL_FILTER};
use super::{ack, is_domain_api_subject, status};
use crate::FrontContext;

/// Subjects to forward: the API under any domain, and the reply subjects of deliveries and transfers.
const FILTERS: [&str; 6] = [
    "$JS.API.>",
    "$JS.*.API.>",
    ack::FILTER,
    FLOW_CONTROL_FILTER,
    super::backup::FILTER,
    super::backup::PRIVATE_FILTER,
];

/// Installs the forwarding taps of a client-only node.
pub struct ClientOnlyFront {
    front: Arc<FrontContext>,
    /// Selects the node to forward to.
    client_only: OnceLock<Arc<ClientOnlyNode>>,
    taps: Mutex<Taps>,
}

#[derive(Default)]
struct Taps {
    /// One tap per account, so that a message matching several filters is forwarded once.
    accounts: HashMap<Box<str>, Arc<ForwardingTap>>,
    captures: HashMap<StreamId, Vec<(Box<str>, TapId)>>,
}

impl ClientOnlyFront {
    pub fn new(front: &Arc<FrontContext>) -> Arc<Self> {
        Arc::new(Self {
            front: Arc::clone(front),
            client_only: OnceLock::new(),
            taps: Mutex::default(),
        })
    }

    /// Starts forwarding as soon as a node that stores streams is available. Spawns a task on the current runtime.
    pub fn open(self: &Arc<Self>, client_only: Arc<ClientOnlyNode>) {
        // `open` is called only once.
        let _ = self.client_only.set(Arc::clone(&client_only));
        let front = Arc::clone(self);
        tokio::spawn(async move {
            client_only.follow().await;
            front.tap_accounts();
        });
    }

    /// Installs taps for accounts that have none yet.
    pub fn tap_accounts(&self) {
        let Some(client_only) = self
            .client_only
            .get()
            .filter(|client_only| client_only.host().is_some())
        else {
            return;
        };
        let mut taps = self.taps.lock();
        for account in self.front.node.accounts.all().iter() {
            self.account_tap(&mut taps, client_only, account);
        }
    }

    /// Replaces the set of subjects that are forwarded for a stream.
    pub fn set_captured(&self, capture: &CapturedSubjects) {
        let Some(client_only) = self.client_only.get() else {
            return;
        };
        let account = self.front.node.accounts.get_or_create(&capture.account);
        let mut taps = self.taps.lock();
        let tap = self.account_tap(&mut taps, client_only, &account);
        let mut old_taps = taps.captures.remove(&capture.stream).unwrap_or_default();
        let mut new_taps = Vec::new();
        for subject in &capture.subjects {
            let known = old_taps.iter().position(|(captured, _)| captured == subject);
            let id = match known {
                Some(index) => Some(old_taps.swap_remove(index).1),
                None => account.add_tap(subject.as_bytes(), Arc::clone(&tap) as Arc<dyn Tap>),
            };
            new_taps.extend(id.map(|id| (subject.clone(), id)));
        }
        old_taps.iter().for_each(|(_, id)| account.remove_tap(id));
        if !new_taps.is_empty() {
            taps.captures.insert(capture.stream, new_taps);
        }
    }

    /// Returns the account's tap. On first use, creates it and subscribes it to [`FILTERS`].
    fn account_tap(
        &self,
        taps: &mut Taps,
        client_only: &Arc<ClientOnlyNode>,
        account: &Arc<Account>,
    ) -> Arc<ForwardingTap> {
        if let Some(tap) = taps.accounts.get(&*account.name) {
            return Arc::clone(tap);
        }
        let tap = Arc::new(ForwardingTap {
            access: Arc::clone(&self.front.access),
            node: Arc::clone(&self.front.node),
            account: Arc::clone(account),
            client_only: Arc::clone(client_only),
        });
        for filter in FILTERS {
            account.add_tap(filter.as_bytes(), Arc::clone(&tap) as Arc<dyn Tap>);
        }
        taps.accounts.insert(Box::from(&*account.name), Arc::clone(&tap));
        tap
    }
}

struct ForwardingTap {
    access: Arc<Access>,
    node: Arc<Node>,
    account: Arc<Account>,
    client_only: Arc<ClientOnlyNode>,
}

impl Tap for ForwardingTap {
    fn responds(&self, run: &Run<'_>) -> bool {
        let is_foreign = || {
            let is_addressed = domain::is_reply(run.subject) || is_domain_api_subject(run.subject);
            run.subject.starts_with(b"$JS.")
                && is_addressed
                && self.node.domain.is_foreign(&self.account, run.subject)
        };
        !is_admin_route(run.subject) && !is_foreign()
    }

    fn settles(&self, subject: &[u8]) -> bool {
        !self.node.domain.names_another(subject)
    }

    fn sends_replies(&self) -> bool {
        true
    }

    fn take(&self, source: Source, import: Option<&ImportContext<'_>>, run: &Run<'_>) {
        if !self.responds(run) {
            return;
        }
        let attributed = AttributedRun::new(&self.access, source, import, run);
        let run = &attributed.as_ref().map_or(*run, AttributedRun::run);
        let host = self.client_only.host();
        let is_forwarded =
            host.is_some_and(|host| self.node.forward(host, CLIENT_ONLY_CHANNEL, source, run).is_ok());
        if !is_forwarded {
            status::reply_no_responders(&self.node, &self.account, run);
        }
    }

    fn is_full(&self) -> bool {
        self.node.is_full()
    }
}
