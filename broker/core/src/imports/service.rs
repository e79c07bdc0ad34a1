//! Requests to imported services: the accounts that they reach, and how they change on the way.

use std::io::Write;
use std::sync::Arc;
use std::time::Instant;

use super::DropReason;
use super::headers::{Passage, with_request_info, write_json_field};
use super::import::{Link, Responses};
use super::mapping::{Outcome, Seed};
use super::replies::Pending;
use crate::account::Account;
use crate::auth::{API_PREFIX, Principal};
use crate::config::ShareKind;
use crate::conn::Conn;
use crate::deliver::Forbidden;
use crate::node::Node;
use crate::subject;

/// The maximum length of a chain of service imports.
pub(super) const MAX_CHAIN: usize = 32;
/// The maximum number of chained imports that one request follows in total. Chains can branch, so their length is not enough of
/// a bound.
const MAX_CHAINED_HOPS: usize = 256;

/// An account that a request reaches through service imports.
#[derive(Clone)]
pub struct ServiceHop {
    /// The exporting account.
    pub account: Arc<Account>,
    /// The request's subject in the exporting account, after that account's mappings.
    pub subject: Vec<u8>,
    /// The first import of the chain, which belongs to the requester's account.
    first: Arc<Link>,
    /// The last import of the chain, which leads to the exporting account.
    last: Arc<Link>,
    /// The subject in the requester's account.
    original: Arc<[u8]>,
    principal: Arc<Principal>,
    /// The strictest limits on responses among the imports of the chain.
    responses: Responses,
}

/// The sender of a request.
#[derive(Clone, Copy)]
pub enum Requester<'a> {
    Conn(&'a Conn),
    Principal(&'a Principal),
    Broker,
}

impl Requester<'_> {
    fn may_reply_to(self, reply: &[u8]) -> bool {
        match self {
            Self::Conn(conn) => conn.may_reply_to(reply),
            Self::Principal(principal) => principal.may_reply_to(reply),
            Self::Broker => !subject::is_reserved(reply),
        }
    }

    fn write_details(self, json: &mut Vec<u8>) {
        let user = match self {
            Self::Conn(conn) => {
                // Writing to a vector cannot fail.
                let _ = write!(json, "\"id\":{},", conn.id());
                let details = conn.io().client_details();
                for (key, value) in details.iter().filter(|(_, value)| !value.is_empty()) {
                    write_json_field(json, key, value);
                }
                conn.user()
            }
            Self::Principal(principal) => principal.user().map(Box::from),
            Self::Broker => None,
        };
        if let Some(user) = user {
            write_json_field(json, "user", &user);
        }
    }
}

/// A request as the exporter sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The reply subject in the exporting account, or empty if the request expects no response.
    pub reply: Vec<u8>,
    pub headers: Vec<u8>,
}

impl ServiceHop {
    /// The principal under which the request is authorized in the exporting account.
    pub fn principal(&self) -> &Arc<Principal> {
        &self.principal
    }

    /// The account that imports directly from the exporter. In a chain of imports, it differs from the requester's account.
    pub fn importer(&self) -> &str {
        &self.last.importer.name
    }

    /// Authorizes a request in the exporting account, and registers its pending reply.
    ///
    /// # Errors
    /// The request is not authorized in the exporting account. The refusal has already been counted and logged.
    pub fn open(
        &self,
        node: &Node,
        requester: Requester<'_>,
        reply: &[u8],
        headers: &[u8],
        payload: &[u8],
    ) -> Result<Request, Forbidden> {
        self.open_with(
            node,
            requester,
            &self.request_info(requester),
            reply,
            headers,
            payload,
        )
    }

    pub(super) fn open_with(
        &self,
        node: &Node,
        requester: Requester<'_>,
        info: &[u8],
        reply: &[u8],
        headers: &[u8],
        payload: &[u8],
    ) -> Result<Request, Forbidden> {
        if !self.is_permitted(node, headers, payload) {
            self.last.report_drop(DropReason::Denied, &self.subject, 1);
            return Err(Forbidden);
        }
        self.last.count(1, (headers.len() + payload.len()) as u64);
        let reply = if reply.is_empty() || !requester.may_reply_to(reply) {
            Vec::new()
        } else {
            self.first.importer.await_reply(Pending {
                link: Arc::clone(&self.first),
                responder: self.account.id,
                subject: Arc::clone(&self.original),
                inbox: reply.into(),
                responses: self.responses,
                since: Instant::now(),
            })
        };
        let passage = Passage::Request { reply: &reply };
        let rewritten = self.account.imports.node.rewrite(headers, passage);
        let headers = with_request_info(rewritten.as_deref().unwrap_or(headers), info);
        Ok(Request { reply, headers })
    }

    fn is_permitted(&self, node: &Node, headers: &[u8], payload: &[u8]) -> bool {
        let is_api = self.subject.starts_with(API_PREFIX);
        if headers.is_empty() && !is_api {
            return true;
        }
        (headers.is_empty() || node.guards.permit_headers(&self.principal, headers))
            && (!is_api || node.guards.permit(&self.principal, &self.subject, b"", payload))
    }

    /// The value of `Nats-Request-Info`.
    pub(super) fn request_info(&self, requester: Requester<'_>) -> Vec<u8> {
        let mut json = Vec::with_capacity(64);
        json.push(b'{');
        write_json_field(&mut json, "acc", &self.first.importer.name);
        if !Arc::ptr_eq(&self.first, &self.last) {
            write_json_field(&mut json, "svc", self.importer());
        }
        if self.first.config.share {
            requester.write_details(&mut json);
        }
        json.pop();
        json.push(b'}');
        json
    }
}

/// Follows a request through service imports.
pub(super) struct Search<'a> {
    original: Arc<[u8]>,
    seed: &'a Seed<'a>,
    /// The imports that have led to the current account.
    path: Vec<Arc<Link>>,
    chained_hops: usize,
    hops: Vec<ServiceHop>,
    drops: Vec<DroppedHop>,
}

/// An import that did not pass a request on.
struct DroppedHop {
    link: Arc<Link>,
    reason: DropReason,
}

impl<'a> Search<'a> {
    /// Finds all accounts that a request reaches. `links` are the imports of the requester's account that match `subject`.
    pub(super) fn run(links: &[Arc<Link>], subject: &[u8], seed: &'a Seed<'a>) -> Self {
        let mut search = Self {
            original: subject.into(),
            seed,
            path: Vec::new(),
            chained_hops: 0,
            hops: Vec::new(),
            drops: Vec::new(),
        };
        search.follow_all(links, subject);
        search
    }

    /// Whether a mapping has dropped the request on purpose, so that its sender should notice nothing.
    pub(super) fn is_lost(&self) -> bool {
        self.drops.iter().any(|hop| hop.reason == DropReason::MappingLoss)
    }

    /// Counts `messages` drops for each import that did not forward the request, and returns the accounts that it reached.
    pub(super) fn finish(self, messages: usize) -> Vec<ServiceHop> {
        for DroppedHop { link, reason } in &self.drops {
            link.report_drop(*reason, &self.original, messages);
        }
        self.hops
    }

    fn follow_all(&mut self, links: &[Arc<Link>], subject: &[u8]) {
        for link in links.iter().filter(|link| link.takes(subject)) {
            if let Err(reason) = self.follow(link, subject) {
                self.drops.push(DroppedHop {
                    link: Arc::clone(link),
                    reason,
                });
            }
        }
    }

    fn follow(&mut self, link: &Arc<Link>, subject: &[u8]) -> Result<(), DropReason> {
        self.chained_hops += usize::from(!self.path.is_empty());
        if self.path.len() >= MAX_CHAIN
            || (!self.path.is_empty() && self.chained_hops > MAX_CHAINED_HOPS)
            || self.path.iter().any(|passed| Arc::ptr_eq(passed, link))
        {
            return Err(DropReason::Cycle);
        }
        // The exporter's table and the importer's principal are missing only while the two accounts' tables are being replaced.
        let table = link.exporter.imports.table().ok_or(DropReason::Denied)?;
        let principal = table
            .principals
            .get(&link.importer.id)
            .ok_or(DropReason::Denied)?;
        // Convert the subject to the exporter's name for it, and apply the exporter's mappings.
        let mut buffer = Vec::new();
        let renamed = link
            .rename(subject, &mut buffer)
            .ok_or(DropReason::InvalidSubject)?;
        let mut mapped = Vec::new();
        match table.map(renamed, self.seed, self.path.len() as u64 + 1, &mut mapped) {
            Outcome::Same => mapped.extend_from_slice(renamed),
            Outcome::Written => {}
            Outcome::Dropped(reason) => return Err(reason),
        }
        // The exporter may itself import the resulting subject from a further account.
        let next = table.links(ShareKind::Service, &mapped);
        if !next.is_empty() {
            self.path.push(Arc::clone(link));
            self.follow_all(&next, &mapped);
            self.path.pop();
        }
        // The exporter gets the request even if it also forwards it. The strictest response limits in the chain of imports apply.
        let responses = self
            .path
            .iter()
            .fold(link.terms.responses, |all, passed| Responses {
                is_singleton: all.is_singleton || passed.terms.responses.is_singleton,
                threshold: all.threshold.min(passed.terms.responses.threshold),
            });
        self.hops.push(ServiceHop {
            account: Arc::clone(&link.exporter),
            subject: mapped,
            first: Arc::clone(self.path.first().unwrap_or(link)),
            last: Arc::clone(link),
            original: Arc::clone(&self.original),
            principal: Arc::clone(principal),
            responses,
        });
        Ok(())
    }
}

impl Account {
    /// The accounts that a message reaches through service imports, also chained ones. `subject` is already
    /// [mapped](Self::map), and `seed` decides the exporters' mappings. Hops that are refused are reported and left out.
    pub fn service_hops(&self, subject: &[u8], seed: Option<u64>) -> Vec<ServiceHop> {
        self.search_services(subject, &Seed::new(&|| seed))
            .map_or_else(Vec::new, |search| search.finish(1))
    }

    /// Like [`service_hops`](Self::service_hops) for a message that is not being sent, so nothing is reported.
    pub fn probe_services(&self, subject: &[u8], seed: Option<u64>) -> Vec<ServiceHop> {
        self.search_services(subject, &Seed::new(&|| seed))
            .map_or_else(Vec::new, |search| search.hops)
    }

    fn search_services<'a>(&self, subject: &[u8], seed: &'a Seed<'a>) -> Option<Search<'a>> {
        let links = self
            .imports
            .with_table(|table| table.links(ShareKind::Service, subject))?;
        (!links.is_empty()).then(|| Search::run(&links, subject, seed))
    }
}
