//! Finds the account whose leaf link leads to a remote origin: the destination's own, or one from which it imports the origin's
//! consumer API.
//!
//! A feed publishes and subscribes directly in that account, as far as the imports permit. Sending through the imports would pass
//! each flow control response to every account that exports `$JS.FC.>`, and acknowledge the messages of other leaves.

use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_core::auth::WildcardScope;
use mainstem_core::imports::{Requester, ServiceHop};
use mainstem_core::{Injection, Node, domain, subject};

use super::RemoteFeed;
use super::api::Created;
use crate::sources::external;
use crate::sources::feed::FeedError;

/// The accounts between which a feed copies. They are the same unless the origin's API is imported.
pub(super) struct Route {
    destination_account: Arc<Account>,
    pub(super) link_account: Arc<Account>,
}

impl Route {
    pub(super) fn crosses_accounts(&self) -> bool {
        self.link_account.id != self.destination_account.id
    }

    /// Whether the imports and the link pass an API request to the origin.
    pub(super) fn permits(&self, subject: &str) -> bool {
        let is_linked = |subject: &[u8]| domain::is_linked(&self.link_account, subject);
        match &find_import(&self.destination_account, subject) {
            Ok(Some(hop)) => hop.account.id == self.link_account.id && is_linked(&hop.subject),
            Ok(None) => !self.crosses_accounts() && is_linked(subject.as_bytes()),
            Err(_) => false,
        }
    }

    /// Sends an API request to the origin. `subject` is its name in the destination's account.
    pub(super) fn request(
        &self,
        node: &Node,
        subject: &str,
        reply: &str,
        body: &[u8],
    ) -> Result<(), FeedError> {
        let not_permitted = || {
            FeedError::NotImported(format!(
                "no service import from the origin's account permits {subject:?}"
            ))
        };
        match find_import(&self.destination_account, subject)? {
            Some(hop) if hop.account.id == self.link_account.id => {
                // The origin sees only the link's user, so the limits of an importer must be enforced here.
                hop.open(node, Requester::Broker, b"", b"", body)
                    .map_err(|_| not_permitted())?;
                self.publish(node, &hop.subject, reply, b"", body);
            }
            None if !self.crosses_accounts() => self.publish(node, subject.as_bytes(), reply, b"", body),
            _ => return Err(not_permitted()),
        }
        Ok(())
    }

    /// Publishes to the subscribers and links of the link's account. This node's own streams and API never get the message.
    pub(super) fn publish(&self, node: &Node, subject: &[u8], reply: &str, headers: &[u8], payload: &[u8]) {
        let mut injection = Injection::new(&self.link_account).without_imports();
        injection.push(subject, subject, reply.as_bytes(), headers, payload);
        node.inject(injection);
    }
}

impl RemoteFeed {
    /// Resolves the route under the current imports. Fails unless a link there leads to the origin.
    pub(super) fn check_linked(&self) -> Result<Route, FeedError> {
        let subject = self.open_subject();
        let import = find_import(&self.account, &subject)?;
        let (link_account, linked_subject) = match &import {
            Some(hop) => (&hop.account, &hop.subject[..]),
            None => (&self.account, subject.as_bytes()),
        };
        let route = Route {
            destination_account: Arc::clone(&self.account),
            link_account: Arc::clone(link_account),
        };
        if route.crosses_accounts() {
            let deliver_subject = external::sample_deliver_subject(&self.config, &self.source);
            external::check_deliveries(&self.account, link_account, &deliver_subject)?;
        }
        if domain::is_linked(link_account, linked_subject) {
            return Ok(route);
        }
        Err(match import {
            Some(hop) => FeedError::ExporterNotLinked {
                account: hop.account.name.clone(),
                subject: String::from_utf8_lossy(&hop.subject).into_owned(),
            },
            None => FeedError::NotLinked(subject),
        })
    }

    /// Checks that the current imports permit reading a consumer that was opened over `route`.
    pub(super) fn check_imports(&self, route: &Route, consumer: &Created) -> Result<(), FeedError> {
        if !route.crosses_accounts() {
            return Ok(());
        }
        let exporter = &route.link_account;
        if self.check_linked()?.link_account.id != exporter.id {
            return Err(FeedError::Interrupted(
                "the origin's API is now in another account",
            ));
        }
        // An existing consumer can have kept an earlier deliver subject.
        external::check_deliveries(&self.account, exporter, &consumer.deliver_subject)?;
        if consumer.is_durable {
            external::check_acknowledgements(&self.account, exporter, &self.source)?;
        }
        Ok(())
    }
}

/// Follows a request to the end of its chain of service imports. Returns `None` if `account` does not import it.
fn find_import(account: &Account, request: &str) -> Result<Option<ServiceHop>, FeedError> {
    let mut hops = account.probe_services(request.as_bytes(), Some(0));
    hops.retain(|hop| !hop.account.imports_service(&hop.subject));
    let Some(hop) = hops.pop() else {
        return Ok(None);
    };
    if hops.iter().any(|other| other.account.id != hop.account.id) {
        return Err(FeedError::NotImported(format!(
            "{request:?} is imported from several accounts"
        )));
    }
    // The request may end in a consumer filter, whose wildcards must not match more than the import allows.
    if !subject::is_valid_literal(&hop.subject)
        && !hop.principal().may_publish_all(&hop.subject, WildcardScope::All)
    {
        return Err(FeedError::NotImported(format!(
            "the filter in {request:?} is wider than its service import"
        )));
    }
    Ok(Some(hop))
}
