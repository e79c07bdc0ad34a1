//! Publishes to services imported from other accounts. The core handles stream imports itself, but a service request needs a live
//! and a stored copy with the same reply subject, and one combined outcome for the destinations in all accounts.

use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_core::imports::{Passage, Requester, ServiceHop, without_request_info};
use mainstem_core::{Forbidden, Injection, Node};
use mainstem_message::{imported, reply, with_reply};
use mainstem_streams::Stored;

use crate::outcomes::{DUPLICATE, Parts, SUCCESS, Waiter};
use crate::pressure::LocalClient;
use crate::publish::LiveCopy;
use crate::{Message, Routes};

/// Rewrites headers that cross accounts. This is the core's [`HeaderRewriter`](mainstem_core::imports::HeaderRewriter).
pub fn rewrite_headers(block: &[u8], passage: Passage<'_>) -> Option<Vec<u8>> {
    match passage {
        Passage::Stream => imported::for_stream(block),
        Passage::Request { reply } => imported::for_request(block, reply),
    }
}

/// Removes `Nats-Request-Info` from a message to a service that its own account exports. `None` if the headers are unchanged.
pub fn without_forged_info(account: &Account, subject: &[u8], headers: &[u8]) -> Option<Vec<u8>> {
    (!headers.is_empty() && account.exports_service(subject))
        .then(|| without_request_info(headers))
        .flatten()
}

/// A request to an imported service, rewritten for the exporting account.
pub(crate) struct ServiceRequest {
    hop: ServiceHop,
    /// The exporting account's routing table; `None` if the publisher does not submit stored copies itself.
    pub(crate) routes: Option<Arc<Routes>>,
    headers: Vec<u8>,
    /// The deduplication ID, prefixed with the importing account so that no importer can suppress another's messages.
    id: Vec<u8>,
    at_least_once: bool,
    live: LiveCopy,
}

impl ServiceRequest {
    /// Builds a request for each service that `account` imports on the message's subject. The core logs and counts refusals.
    pub(crate) fn open_all(
        node: &Node,
        (account, routes): (&Account, Option<&Arc<Routes>>),
        requester: Requester<'_>,
        message: &Message<'_>,
    ) -> Vec<Result<Self, Forbidden>> {
        if !account.imports_service(message.subject) {
            return Vec::new();
        }
        let reply = reply::subject(message.headers).unwrap_or_default();
        let open = |hop: ServiceHop| {
            let opened = hop.open(node, requester, &reply, message.headers, message.payload)?;
            let mut request = Self {
                routes: routes.and_then(|routes| routes.of_account(&hop.account)),
                headers: with_reply(&opened.headers, &opened.reply).into_owned(),
                id: match message.id {
                    [] => Vec::new(),
                    id => [b"import/", account.name.as_bytes(), b"/", id].concat(),
                },
                at_least_once: message.at_least_once,
                live: LiveCopy::default(),
                hop,
            };
            request.live = LiveCopy::new(request.routes.as_ref(), &request.message(message));
            request.at_least_once |= request.live.is_captured_request;
            Ok(request)
        };
        let hops = account.service_hops(message.subject, message.seed());
        hops.into_iter().map(open).collect()
    }

    /// Like [`open_all`](Self::open_all), but skips forbidden requests, because there is no publisher to report them to.
    pub(crate) fn open_permitted(
        node: &Node,
        importer: (&Account, Option<&Arc<Routes>>),
        message: &Message<'_>,
    ) -> Vec<Self> {
        let opened = Self::open_all(node, importer, Requester::Broker, message);
        opened.into_iter().flatten().collect()
    }

    pub(crate) fn message<'a>(&'a self, original: &Message<'a>) -> Message<'a> {
        Message {
            subject: &self.hop.subject,
            headers: &self.headers,
            id: &self.id,
            at_least_once: self.at_least_once,
            from_exchange: false,
            is_carbon_copy: false,
            bypasses_taps: true,
            is_imported: true,
            ..*original
        }
    }

    /// Builds the copy of the request for the exporting account's live subscribers.
    pub(crate) fn live(&self, original: &Message<'_>) -> Injection {
        let mut injection = Injection::new(&self.hop.account).for_request(&self.hop);
        if self.routes.is_none() {
            injection = injection.with_storing_taps();
        }
        self.live.push(&mut injection, &self.message(original));
        injection
    }
}

/// Yields the original message and then its copy for each exporting account, each with that account's routing table.
pub(crate) fn in_each_account<'a>(
    routes: &'a Arc<Routes>,
    message: Message<'a>,
    requests: &'a [ServiceRequest],
) -> impl Iterator<Item = (&'a Arc<Routes>, Message<'a>)> {
    let exported = requests
        .iter()
        .filter_map(move |request| Some((request.routes.as_ref()?, request.message(&message))));
    std::iter::once((routes, message)).chain(exported)
}

impl Routes {
    fn of_account(&self, account: &Account) -> Option<Arc<Self>> {
        Some(self.shared.router.upgrade()?.routes(&account.name))
    }

    /// Like [`submit`](Self::submit), but also submits the `requests` to imported services, and reports one combined outcome.
    pub(crate) fn submit_with<'w>(
        self: &Arc<Self>,
        message: &Message<'_>,
        requests: &[ServiceRequest],
        waiter: Waiter<'w>,
        client: Option<LocalClient>,
    ) -> Option<Waiter<'w>> {
        if requests.is_empty() {
            return self.submit(message, waiter, client);
        }
        let parts = Parts::new(waiter);
        let last = parts.add();
        let mut is_submitted = false;
        for (routes, message) in in_each_account(self, *message, requests) {
            match routes.submit(&message, parts.add(), client) {
                Some(part) => self.shared.complete(&self.account.name, part, Ok(DUPLICATE)),
                None => is_submitted = true,
            }
        }
        let outcome = Stored {
            duplicate: is_submitted,
            ..SUCCESS
        };
        self.shared.complete(&self.account.name, last, Ok(outcome));
        None
    }

    /// Whether an imported service, or an importer of a stream, may receive the message.
    pub(crate) fn has_receiver_elsewhere(&self, message: &Message<'_>) -> bool {
        let subject = message.subject;
        let has_service = |hop: ServiceHop| {
            let table = self
                .of_account(&hop.account)
                .map(|routes| routes.table.load_full());
            hop.account.has_receivers(&hop.subject)
                || table.is_some_and(|table| table.sessions_may_match(&hop.subject))
        };
        let services = self.account.probe_services(subject, message.seed());
        services.into_iter().any(has_service)
            || self
                .account
                .stream_hops(subject)
                .iter()
                .any(|hop| hop.account.has_receivers(&hop.subject))
    }
}
