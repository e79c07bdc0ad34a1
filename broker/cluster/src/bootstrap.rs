//! Peer discovery, and the choice of the node that bootstraps a new cluster.
//!
//! A node probes every configured address, including its own. Each node that is not in a cluster has one vote. It gives it to
//! the lowest node ID it has seen, and keeps it there while that node responds and votes for itself. The node with the votes of
//! a majority of addresses bootstraps the cluster, so at most one does. A node that finds an existing member waits to be
//! admitted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mainstem_transport::{Hello, NodeId, Service, Transport};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::addresses::{AddressBook, reported_nodes};

/// Timeout for probing one address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Time after which a probe round records the nodes that connected to this one, without waiting for slower probes. Most running
/// nodes respond within it.
const PROMPT_RESPONSE_TIME: Duration = Duration::from_millis(10);

/// Interval between probe rounds before the node is in a cluster, and after.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum interval between rounds while some address does not respond.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Rounds without a response after which a candidate is presumed dead, and the vote for it withdrawn.
const MAX_MISSED_ROUNDS: u32 = 50;

/// The result of a probe round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// No decision is possible yet.
    Wait,
    /// This node bootstraps the cluster, together with the nodes that voted for it.
    Bootstrap,
    /// A cluster exists, and will admit this node.
    Join,
}

/// Probes the configured addresses to find the other nodes.
pub struct Discovery {
    transport: Arc<Transport>,
    addresses: Vec<String>,
    /// Index of the address whose vote is required to bootstrap a cluster.
    founder: Option<usize>,
    /// This node's own `Hello`.
    own: Hello,
    vote: Vote,
    /// The nodes that voted for this one in the last round, with their addresses.
    voters: BTreeMap<NodeId, String>,
    address_book: AddressBook,
    discovered: watch::Sender<BTreeMap<NodeId, String>>,
    /// The node that last responded at each configured address.
    last_responders: Vec<Option<NodeId>>,
    configured_nodes: watch::Sender<usize>,
}

/// This node's vote for the node that should bootstrap the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Vote {
    node: NodeId,
    /// Consecutive rounds in which that node did not respond.
    missed: u32,
}

/// The response of each configured address, if any.
type Responses = Vec<Option<Hello>>;

impl Discovery {
    /// `own` is this node's `Hello`, which says whether it is already in a cluster.
    pub fn new(transport: Arc<Transport>, addresses: Vec<String>, own: Hello) -> Self {
        let vote = Vote {
            node: own.node_id,
            missed: 0,
        };
        let (discovered, _) = watch::channel(BTreeMap::new());
        let discovery = Self {
            transport,
            last_responders: vec![None; addresses.len()],
            configured_nodes: watch::Sender::new(addresses.len() + 1),
            addresses,
            founder: None,
            own,
            vote,
            voters: BTreeMap::new(),
            address_book: AddressBook::default(),
            discovered,
        };
        discovery.publish_hello();
        discovery
    }

    /// Requires the vote of the node at `founder`, one of the configured addresses, for bootstrapping. This keeps added nodes
    /// that form a majority of the list from starting their own cluster while the original ones are unreachable.
    #[must_use]
    pub fn require_founder(mut self, founder: &str) -> Self {
        self.founder = self.addresses.iter().position(|address| address == founder);
        self
    }

    /// Watches the discovered nodes and their addresses.
    pub fn discovered(&self) -> watch::Receiver<BTreeMap<NodeId, String>> {
        self.discovered.subscribe()
    }

    /// Watches the number of configured nodes. It includes this node, whether or not one of the addresses is its own. An address
    /// counts as a further node until a response shows otherwise.
    pub fn configured_nodes(&self) -> watch::Receiver<usize> {
        self.configured_nodes.subscribe()
    }

    /// Returns the other nodes that voted for this one. They become the new cluster's founding members; any rival majority would
    /// need one of them.
    pub fn voters(&self) -> BTreeMap<NodeId, String> {
        self.voters.clone()
    }

    /// Waits until it is decided whether this node bootstraps a cluster or joins one. Returns at once if it is already a member
    /// or has no addresses to probe.
    pub async fn decide(&mut self) -> Decision {
        loop {
            if self.own.initialised {
                return Decision::Join;
            }
            let responses = self.probe_all().await;
            self.vote = next_vote(self.vote, &self.own, &responses);
            self.voters = responders(&self.own, &self.addresses, &responses);
            let votes: BTreeMap<NodeId, NodeId> = responses
                .iter()
                .flatten()
                .map(|hello| (hello.node_id, vote_of(hello)))
                .collect();
            self.voters
                .retain(|id, _| votes.get(id) == Some(&self.own.node_id));
            self.publish_hello();
            match decide(&self.own, self.vote.node, &responses, self.founder) {
                Decision::Wait => tokio::time::sleep(PROBE_INTERVAL).await,
                decision => {
                    // Advertise membership, so that this node's vote cannot bootstrap another cluster.
                    self.own.initialised = true;
                    self.publish_hello();
                    return decision;
                }
            }
        }
    }

    /// Keeps probing forever, to track the nodes' addresses.
    pub async fn track_peers(mut self) {
        let mut interval = PROBE_INTERVAL;
        loop {
            let transport = Arc::clone(&self.transport);
            // An incoming stream may be from a new node, so restart the round instead of waiting for slow addresses.
            let responses = tokio::select! {
                responses = self.probe_all() => responses,
                () = transport.wait_stream_opened() => continue,
            };
            let all_known = responses.iter().all(Option::is_some);
            self.publish_hello();
            interval = if all_known {
                IDLE_PROBE_INTERVAL
            } else {
                (interval * 2).min(MAX_RETRY_INTERVAL)
            };
            tokio::select! {
                () = tokio::time::sleep(interval) => {}
                () = transport.wait_stream_opened() => {
                    interval = PROBE_INTERVAL;
                    if all_known {
                        // All configured addresses have responded, so a new node must be at another one.
                        self.update_addresses(&responses, transport.take_discovered());
                    }
                }
            }
        }
    }

    /// Probes all configured addresses concurrently, and updates the address book as responses arrive. Nodes that connected to
    /// this one are added after [`PROMPT_RESPONSE_TIME`] and at the end of the round.
    async fn probe_all(&mut self) -> Responses {
        let mut probes = JoinSet::new();
        for (at, address) in self.addresses.iter().cloned().enumerate() {
            let transport = Arc::clone(&self.transport);
            probes.spawn(async move { (at, transport.request_hello(&address, PROBE_TIMEOUT).await.ok()) });
        }
        let mut responses = vec![None; self.addresses.len()];
        let soon = Instant::now() + PROMPT_RESPONSE_TIME;
        loop {
            let finished = match timeout_at(soon, probes.join_next()).await {
                Ok(finished) => finished,
                Err(_) => {
                    self.update_addresses(&responses, self.transport.take_discovered());
                    probes.join_next().await
                }
            };
            match finished {
                Some(Ok((at, response))) => {
                    if let Some(hello) = &response {
                        self.record_responder(at, hello.node_id);
                    }
                    responses[at] = response;
                }
                Some(Err(_)) => {}
                None => break,
            }
            self.update_addresses(&responses, BTreeMap::new());
        }
        self.update_addresses(&responses, self.transport.take_discovered());
        responses
    }

    fn record_responder(&mut self, at: usize, node: NodeId) {
        self.last_responders[at] = Some(node);
        let known: BTreeSet<_> = self
            .last_responders
            .iter()
            .flatten()
            .chain([&self.own.node_id])
            .collect();
        let unknown = self.last_responders.iter().filter(|node| node.is_none()).count();
        self.configured_nodes.send_replace(known.len() + unknown);
    }

    /// Updates the known addresses from the responses, from `met` (nodes that opened a stream to this one), and from the peers
    /// that the responses list.
    fn update_addresses(&mut self, responses: &Responses, met: BTreeMap<NodeId, String>) {
        let own = self.own.node_id;
        let now = Instant::now();
        let transport = &self.transport;
        self.address_book
            .refresh(|id| transport.is_connected(id, Service::Live), now);
        // A response at a configured address takes precedence over the address that a node connects from.
        for (id, address) in met
            .into_iter()
            .chain(responders(&self.own, &self.addresses, responses))
        {
            self.address_book.confirm(id, &address, now);
        }
        let reported = responses
            .iter()
            .flatten()
            .flat_map(|hello| reported_nodes(&hello.extra));
        for (id, address) in reported.filter(|(id, _)| *id != own) {
            self.address_book.add_hint(id, &address, now);
        }
        let known = self.address_book.all();
        self.discovered.send_if_modified(|discovered| {
            let has_changed = *discovered != known;
            *discovered = known;
            has_changed
        });
    }

    fn publish_hello(&self) {
        let mut extra = self.vote.node.to_le_bytes().to_vec();
        for (id, address) in self.discovered.borrow().iter() {
            // Advertise only connected nodes, so that all nodes eventually forget a departed one.
            if self.transport.is_connected(*id, Service::Live)
                && let Ok(len) = u16::try_from(address.len())
            {
                extra.extend_from_slice(&id.to_le_bytes());
                extra.extend_from_slice(&len.to_le_bytes());
                extra.extend_from_slice(address.as_bytes());
            }
        }
        self.transport.set_hello(Hello {
            extra: extra.into(),
            ..self.own.clone()
        });
    }
}

/// Returns the other nodes that responded, each with its advertised address, or else the one at which it responded.
fn responders(own: &Hello, addresses: &[String], responses: &Responses) -> BTreeMap<NodeId, String> {
    let mut found = BTreeMap::new();
    for (address, hello) in addresses.iter().zip(responses) {
        let Some(hello) = hello.as_ref().filter(|hello| hello.node_id != own.node_id) else {
            continue;
        };
        let is_named = !hello.anywhere && !hello.address.is_empty();
        let address = if is_named { &hello.address } else { address };
        // If a node responds at several addresses, always use the first.
        found.entry(hello.node_id).or_insert_with(|| address.clone());
    }
    found
}

fn vote_of(hello: &Hello) -> NodeId {
    let vote: Option<[u8; 8]> = hello.extra.get(..8).and_then(|bytes| bytes.try_into().ok());
    vote.map_or(0, NodeId::from_le_bytes)
}

/// Computes this node's next vote. It stays with a responding candidate, unless that now votes for another node; otherwise nodes
/// that start one by one could each hold one vote forever. A vote for this node itself moves to a lower ID at once.
fn next_vote(vote: Vote, own: &Hello, responses: &Responses) -> Vote {
    let mut ids: Vec<NodeId> = responses.iter().flatten().map(|hello| hello.node_id).collect();
    ids.push(own.node_id);
    let lowest = ids.iter().copied().min().unwrap_or(own.node_id);
    let has_deferred =
        |hello: &Hello| hello.node_id == vote.node && ![0, vote.node].contains(&vote_of(hello));
    if vote.node == own.node_id || responses.iter().flatten().any(has_deferred) {
        return Vote {
            node: lowest,
            missed: 0,
        };
    }
    if ids.contains(&vote.node) {
        Vote { missed: 0, ..vote }
    } else if vote.missed < MAX_MISSED_ROUNDS {
        Vote {
            missed: vote.missed + 1,
            ..vote
        }
    } else {
        Vote {
            node: lowest,
            missed: 0,
        }
    }
}

fn decide(own: &Hello, vote: NodeId, responses: &Responses, founder: Option<usize>) -> Decision {
    let others = || {
        responses
            .iter()
            .flatten()
            .filter(|hello| hello.node_id != own.node_id)
    };
    if others().any(|hello| hello.initialised) {
        return Decision::Join;
    }
    // This node counts towards the total even if none of the configured addresses is its own.
    let own_address = responses
        .iter()
        .flatten()
        .any(|hello| hello.node_id == own.node_id);
    let addresses = responses.len() + usize::from(!own_address);
    let others_for = others().filter(|hello| vote_of(hello) == own.node_id).count();
    let votes = others_for + usize::from(vote == own.node_id);
    let is_for = |hello: &Hello| hello.node_id == own.node_id || vote_of(hello) == own.node_id;
    let is_founded = founder.is_none_or(|at| responses[at].as_ref().is_some_and(is_for));
    if vote == own.node_id && votes * 2 > addresses && is_founded {
        Decision::Bootstrap
    } else {
        Decision::Wait
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;

    use super::*;

    fn hello(node_id: NodeId, vote: NodeId) -> Hello {
        Hello {
            node_id,
            extra: Bytes::copy_from_slice(&vote.to_le_bytes()),
            ..Hello::default()
        }
    }

    fn member(node_id: NodeId) -> Hello {
        Hello {
            initialised: true,
            ..hello(node_id, 0)
        }
    }

    #[test]
    fn node_with_a_majority_bootstraps() {
        let own = hello(1, 1);
        let table = [
            // A single node without an address list.
            (vec![], Decision::Bootstrap),
            (vec![Some(own.clone())], Decision::Bootstrap),
            // One of three is not a majority.
            (vec![Some(own.clone()), None, None], Decision::Wait),
            (vec![Some(own.clone()), Some(hello(2, 2)), None], Decision::Wait),
            (
                vec![Some(own.clone()), Some(hello(2, 1)), None],
                Decision::Bootstrap,
            ),
            (vec![None, Some(hello(2, 1)), None], Decision::Wait),
            (vec![Some(hello(2, 1)), Some(hello(3, 1))], Decision::Bootstrap),
            (
                vec![Some(own.clone()), Some(hello(2, 1)), Some(member(3))],
                Decision::Join,
            ),
        ];
        for (responses, decision) in table {
            assert_eq!(decide(&own, 1, &responses, None), decision, "{responses:?}");
        }
        assert_eq!(decide(&own, 2, &vec![Some(hello(2, 2))], None), Decision::Wait);
    }

    #[test]
    fn bootstrap_requires_the_founders_vote() {
        let own = hello(1, 1);
        let two = Some(hello(2, 1));
        let three = Some(hello(3, 1));
        let without = |founder| {
            let responses = vec![None, Some(own.clone()), two.clone()];
            decide(&own, 1, &responses, founder)
        };
        assert_eq!(without(None), Decision::Bootstrap);
        assert_eq!(without(Some(0)), Decision::Wait);
        assert_eq!(without(Some(1)), Decision::Bootstrap, "it is the founder itself");
        let responses = vec![Some(hello(3, 3)), Some(own.clone()), two.clone()];
        assert_eq!(
            decide(&own, 1, &responses, Some(0)),
            Decision::Wait,
            "its vote is another's"
        );
        let responses = vec![three, Some(own.clone()), two];
        assert_eq!(decide(&own, 1, &responses, Some(0)), Decision::Bootstrap);
    }

    #[test]
    fn node_without_an_advertised_address_uses_the_probed_one() {
        let at = |id, address: &str, anywhere| {
            Some(Hello {
                address: address.to_owned(),
                anywhere,
                ..hello(id, 0)
            })
        };
        let list = ["a:1", "b:1", "10.0.0.2:1", "c:1", "d:1"].map(str::to_owned);
        let responses = vec![
            at(1, "one:1", true),
            at(2, "two:1", true),
            at(2, "two:1", true),
            at(3, "three:1", false),
            None,
        ];
        let known = [(2, "b:1".to_owned()), (3, "three:1".to_owned())];
        assert_eq!(responders(&hello(1, 0), &list, &responses), BTreeMap::from(known));
    }

    #[test]
    fn vote_stays_until_its_candidate_is_gone() {
        let own = hello(5, 5);
        let mut vote = Vote { node: 5, missed: 0 };
        vote = next_vote(vote, &own, &vec![Some(hello(3, 3)), None]);
        assert_eq!(vote.node, 3);
        vote = next_vote(vote, &own, &vec![Some(hello(3, 3)), Some(hello(1, 1))]);
        assert_eq!(vote.node, 3, "a lower one came later");
        for _ in 0..MAX_MISSED_ROUNDS {
            vote = next_vote(vote, &own, &vec![None, Some(hello(1, 1))]);
            assert_eq!(vote.node, 3);
        }
        vote = next_vote(vote, &own, &vec![None, Some(hello(1, 1))]);
        assert_eq!(vote.node, 1, "it is gone");
    }

    #[test]
    fn nodes_started_one_by_one_agree_on_the_bootstrap_node() {
        let mut votes: BTreeMap<NodeId, Vote> = BTreeMap::new();
        let mut begun = None;
        for new in [5, 4, 3, 2, 1, 1, 1] {
            votes.entry(new).or_insert(Vote { node: new, missed: 0 });
            let mut responses: Responses = votes
                .iter()
                .map(|(id, vote)| Some(hello(*id, vote.node)))
                .collect();
            responses.resize(5, None);
            for (id, vote) in &mut votes {
                *vote = next_vote(*vote, &hello(*id, vote.node), &responses);
                if decide(&hello(*id, vote.node), vote.node, &responses, None) == Decision::Bootstrap {
                    begun = Some(*id);
                }
            }
        }
        assert_eq!(begun, Some(1), "{votes:?}");
    }

    /// At most one of five nodes bootstraps, whatever the order in which they see each other.
    #[test]
    fn at_most_one_node_bootstraps() {
        for seed in 0..2_000_u64 {
            let mut votes: Vec<Vote> = (0..5)
                .map(|id| Vote {
                    node: id + 1,
                    missed: 0,
                })
                .collect();
            let mut begun = BTreeSet::new();
            let mut state = seed;
            for _ in 0..400 {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let node = (state >> 33) as usize % 5;
                if begun.contains(&node) {
                    continue;
                }
                let sees = |other: usize| (state >> (40 + other)) & 3 != 0 || other == node;
                let response = |other: usize| {
                    let greeting = Hello {
                        initialised: begun.contains(&other),
                        ..hello(other as u64 + 1, votes[other].node)
                    };
                    sees(other).then_some(greeting)
                };
                let responses: Responses = (0..5).map(response).collect();
                let own = hello(node as u64 + 1, votes[node].node);
                votes[node] = next_vote(votes[node], &own, &responses);
                if decide(&own, votes[node].node, &responses, None) == Decision::Bootstrap {
                    begun.insert(node);
                }
            }
            assert!(begun.len() <= 1, "seed {seed}: {begun:?}");
        }
    }
}
