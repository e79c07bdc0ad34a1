//! Forwards a connection's messages to other accounts, on the connection's worker and through those accounts' cached routes.

use std::rc::Rc;
use std::sync::Arc;

use super::import::Link;
use super::mapping::Seed;
use super::one_way::{Arrival, Departure, RunBuffer, is_command, reaches};
use super::service::{Requester, Search, ServiceHop};
use super::{DropReason, Exits, seed_of_message};
use crate::account::Account;
use crate::auth::Principal;
use crate::conn::{Conn, Stall};
use crate::deliver::Onward;
use crate::message::{Entry, Run};
use crate::route::Route;
use crate::tap::{ImportContext, Source, Tap};
use crate::worker::{LocalAccount, Worker};

impl Worker {
    /// Delivers a run that matches imports: first to the other accounts, and then within the publisher's own.
    #[inline(never)]
    pub(crate) fn send_across(
        &self,
        route: &Route,
        exits: &Exits,
        publisher: &Rc<Conn>,
        local: &LocalAccount,
        run: &Run<'_>,
    ) {
        let is_received = self.cross_one_way(exits, publisher, local, run);
        let may_be_sole = !is_received && route.is_empty();
        let Some(reached) = self.cross_services(exits, publisher, run, may_be_sole) else {
            return self.send_within(route, publisher, local, run, is_received);
        };
        // A request that reached a service must not get "no responders", so the run is split where that outcome changes.
        let mut rest = *run;
        for alike in reached.chunk_by(|one, other| one == other) {
            self.send_within(
                route,
                publisher,
                local,
                &rest.first(alike.len()),
                is_received || alike[0],
            );
            rest = rest.skip_first(alike.len());
        }
    }

    /// Delivers a run to the accounts that import it as a stream or await it as a response. Returns whether it had a recipient.
    pub(crate) fn cross_one_way(
        &self,
        exits: &Exits,
        publisher: &Rc<Conn>,
        local: &LocalAccount,
        run: &Run<'_>,
    ) -> bool {
        let departure = Departure {
            account: &local.account,
            route: run.subject,
            run,
            is_from_broker: false,
        };
        let deliver = |arrival: &Arrival<'_>| self.deliver_arrival(arrival, publisher);
        // The other account's slow subscribers do not stall this publisher.
        let slow_recipient = self.slow_recipient.take();
        let is_received = if exits.is_response {
            departure.respond(deliver)
        } else {
            let mut scratch = self.import_scratch.take();
            let is_received = departure.export(&exits.streams, &mut scratch, deliver);
            self.import_scratch.set(scratch);
            is_received
        };
        self.slow_recipient.replace(slow_recipient);
        is_received
    }

    fn deliver_arrival(&self, arrival: &Arrival<'_>, publisher: &Rc<Conn>) -> bool {
        let Arrival {
            account, run, link, ..
        } = *arrival;
        let Some(local) = self.account(account.id) else {
            return false;
        };
        let route = self.route(&local, run.subject);
        if route.is_empty() {
            return false;
        }
        self.deliver_plain(&route.plain, run, Some(publisher));
        self.feed_foreign_taps(route.taps.iter(), account, link, run);
        let onward = Onward {
            delivered: run.entries.len(),
            may_be_sole: false,
            tapped: !is_command(run.subject),
        };
        self.send_onward(&route, publisher, &local, run, onward, |_| {});
        true
    }

    /// Passes imported messages or responses to the receiving account's taps (internal subscribers). A full tap misses them.
    pub(super) fn feed_foreign_taps<'a>(
        &self,
        taps: impl Iterator<Item = &'a Arc<dyn Tap>>,
        account: &Arc<Account>,
        link: &Link,
        run: &Run<'_>,
    ) {
        let mut taps = taps.filter(|tap| reaches(&***tap, run.subject)).peekable();
        if taps.peek().is_none() {
            return;
        }
        let new_outsider = || Arc::new(Principal::unauthenticated(Arc::clone(account)));
        let outsider = account.imports.outsider.get_or_init(new_outsider);
        // Headers can name further subjects, so drop the messages whose headers fail authorization.
        let is_permitted = |entry: &&Entry| {
            entry.header_len == 0 || self.node.guards.permit_headers(outsider, run.parts(entry).0)
        };
        let mut run = *run;
        let permitted: Vec<Entry>;
        if !run.entries.iter().all(|entry| is_permitted(&entry)) {
            permitted = run.entries.iter().filter(is_permitted).copied().collect();
            link.report_drop(
                DropReason::Denied,
                run.subject,
                run.entries.len() - permitted.len(),
            );
            run.entries = &permitted;
        }
        if run.entries.is_empty() {
            return;
        }
        let import = ImportContext {
            principal: outsider,
            requester: None,
        };
        for tap in taps {
            if tap.is_behind() {
                account.trace_drops(DropReason::ImporterFull, &run);
                link.report_drop(DropReason::ImporterFull, run.subject, run.entries.len());
            } else {
                self.feed_tap(&**tap, Source::broker(account.id), Some(&import), &run);
            }
        }
    }

    /// Sends a run to imported services. Returns whether each message had a recipient, or `None` if no service import applies.
    /// `may_be_sole` means that the run has no recipient apart from those services.
    pub(crate) fn cross_services(
        &self,
        exits: &Exits,
        publisher: &Rc<Conn>,
        run: &Run<'_>,
        may_be_sole: bool,
    ) -> Option<Vec<bool>> {
        // Skip a publisher that writes to streams directly: it sends its service requests itself, to wait for their destinations.
        if exits.services.is_empty() || self.skips_storing_taps.get() {
            return None;
        }
        let mut reached = vec![false; run.entries.len()];
        let mut start = 0;
        while let Some(first) = run.entries.get(start) {
            let find_seed = || seed_of_message(run.reply(first), run.parts(first).0);
            let seed = Seed::new(&find_seed);
            let search = Search::run(&exits.services, run.subject, &seed);
            // A weighted or random mapping routes each message separately. Otherwise the rest of the run takes the same hops.
            let count = if seed.is_used() {
                1
            } else {
                run.entries.len() - start
            };
            let reached = &mut reached[start..start + count];
            reached.fill(search.is_lost());
            let hops = search.finish(count);
            let part = run.skip_first(start).first(count);
            for hop in &hops {
                self.send_requests(hop, publisher, &part, may_be_sole && hops.len() == 1, reached);
            }
            start += count;
        }
        Some(reached)
    }

    /// Delivers a run as requests in one exporting account. Sets `reached` for each message that has a recipient there.
    fn send_requests(
        &self,
        hop: &ServiceHop,
        publisher: &Rc<Conn>,
        run: &Run<'_>,
        may_be_sole: bool,
        reached: &mut [bool],
    ) {
        let Some(local) = self.account(hop.account.id) else {
            return;
        };
        let route = self.route(&local, &hop.subject);
        if route.is_empty() {
            return;
        }
        let requester = Requester::Conn(publisher);
        let info = hop.request_info(requester);
        let mut requests = RunBuffer::default();
        // Authorize and rewrite each message. `indexes` maps each request to its message in `run`; an entry is cleared below if
        // the request has no recipient.
        let mut indexes = Vec::with_capacity(run.entries.len());
        for (index, entry) in run.entries.iter().enumerate() {
            let (headers, payload) = run.parts(entry);
            if let Ok(request) =
                hop.open_with(&self.node, requester, &info, run.reply(entry), headers, payload)
            {
                requests.push(&request.reply, &request.headers, payload);
                indexes.push(Some(index));
            }
        }
        if indexes.is_empty() {
            return;
        }
        // Deliver to this worker's subscribers and to the taps, and then to queue groups, other workers and peers.
        let run = &requests.run(&hop.subject);
        let mut delivered = self.deliver_plain(&route.plain, run, Some(publisher));
        let import = ImportContext {
            principal: hop.principal(),
            requester: Some(Source {
                account: publisher.account(),
                node: 0,
                worker: self.index,
                conn: publisher.id(),
            }),
        };
        for tap in &route.taps {
            if tap.responds(run) {
                delivered = run.entries.len();
            }
            self.feed_tap(&**tap, Source::broker(hop.account.id), Some(&import), run);
            if tap.is_full() {
                *publisher.stall.borrow_mut() = Some(Stall::Tap(Arc::clone(tap)));
            }
        }
        if self.links.is_publishing(publisher) {
            self.feed_link_tap(publisher, &hop.account, run);
        }
        let onward = Onward {
            delivered,
            may_be_sole,
            tapped: true,
        };
        self.send_onward(&route, publisher, &local, run, onward, |undelivered| {
            indexes[undelivered.clone()].fill(None);
            // Remove the undelivered requests' pending replies, unless the requests were stored and can still be answered later.
            if !route.taps.iter().any(|tap| tap.stores()) {
                for entry in &run.entries[undelivered] {
                    self.node.accounts.abandon_request(run.reply(entry));
                }
            }
        });
        for index in indexes.into_iter().flatten() {
            reached[index] = true;
        }
    }
}
