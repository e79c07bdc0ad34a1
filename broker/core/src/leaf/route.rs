//! Chooses the leaf links that get a message, on its publisher's node.
//!
//! Each worker or peer with such links gets the message once, under an *address*: a marker prefix, and for each link its ID and
//! the queue groups that its remote side must serve.

use std::ops::Range;

use super::Ingress;
use super::interest::{LinkKey, LinkList, MARK, worker_of};
use super::rules::crosses;
use crate::inject::random;
use crate::interest::{Destinations, QueueInterest};
use crate::message::Batch;
use crate::permissions::meets_conditions;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    key: LinkKey,
    destination: usize,
}

/// A queue group, and the weight of its members behind each link.
struct Group {
    name: Box<[u8]>,
    members: Vec<Member>,
}

/// A link with members of a queue group behind it. The weight is their number.
struct Member {
    target: Target,
    weight: u32,
}

/// The encoded list of the links that get a message on one worker or peer.
pub(super) struct Address {
    pub(super) destination: usize,
    pub(super) bytes: Box<[u8]>,
}

/// A link that was chosen for a message.
struct Pick {
    target: Target,
    /// The index of the queue group that the link serves, or `None` for plain subscribers.
    group: Option<usize>,
}

/// The links whose remote sides are interested in a subject.
#[derive(Default)]
pub(crate) struct LinkRoute {
    plain: Vec<Target>,
    groups: Vec<Group>,
    /// The leaf links with non-queue subscribers, pre-encoded as one list for each worker or peer.
    addresses: Box<[Address]>,
    /// Whether a link's permissions make the route depend on the whole subject.
    pub(crate) is_checked: bool,
}

/// Buffers for [`LinkRoute::select`].
#[derive(Default)]
pub(super) struct Selection {
    picks: Vec<Pick>,
    address: Vec<u8>,
}

impl LinkRoute {
    /// Adds to `route` the leaf links that are interested in a filter that matches `subject`.
    #[inline]
    pub(crate) fn add(route: &mut Option<Box<Self>>, links: &LinkList, subject: &[u8]) {
        if !links.is_empty() {
            route.get_or_insert_default().extend(links, subject);
        }
    }

    fn extend(&mut self, links: &LinkList, subject: &[u8]) {
        for link in links.iter() {
            let target = Target {
                key: link.key,
                destination: link.destination,
            };
            let Some(name) = link.queue() else {
                self.plain.push(target);
                continue;
            };
            self.is_checked |= !link.conditions().is_empty();
            if !meets_conditions(link.conditions(), subject) {
                continue;
            }
            let member = Member {
                target,
                weight: link.weight,
            };
            match self.groups.iter_mut().find(|group| *group.name == *name) {
                Some(group) => group.members.push(member),
                None => self.groups.push(Group {
                    name: name.into(),
                    members: vec![member],
                }),
            }
        }
    }

    /// Completes the route after all matching filters were added. Returns `None` if no link may carry `subject`.
    pub(crate) fn finish(mut self: Box<Self>, subject: &[u8]) -> Option<Box<Self>> {
        self.plain.sort_unstable();
        // Keep one link per hub, since two links can have interest while one takes over from the other.
        self.plain.dedup_by(|one, other| {
            one == other || (one.key.is_spoke && other.key.is_spoke && one.key.origin == other.key.origin)
        });
        let mut addresses = Vec::new();
        self.select(
            None,
            |_| false,
            &mut Selection::default(),
            |destination, address, _| {
                addresses.push(Address {
                    destination,
                    bytes: address.into(),
                });
            },
        );
        self.addresses = addresses.into();
        crosses(subject).then_some(self)
    }

    /// Returns the precomputed addresses, unless a queue group or a link back to `origin` makes [`select`](Self::select)
    /// necessary.
    #[inline]
    pub(super) fn fixed(&self, origin: Option<u64>) -> Option<&[Address]> {
        let is_open = |origin| self.plain.iter().all(|target| target.key.origin != origin);
        (self.groups.is_empty() && origin.is_none_or(is_open)).then_some(&*self.addresses)
    }

    #[inline]
    pub(super) fn has_one_plain_link(&self) -> bool {
        self.plain.len() == 1
    }

    pub(super) fn has_group(&self, is_wanted: impl Fn(&[u8]) -> bool) -> bool {
        self.groups.iter().any(|group| is_wanted(&group.name))
    }

    /// Chooses all links with plain subscribers, and one link for each queue group that `is_wanted` accepts. Links to the
    /// cluster `origin` are excluded. Calls `send` with each worker or peer, its address, and whether only one link was chosen
    /// in total. Returns whether any link was chosen.
    pub(super) fn select(
        &self,
        origin: Option<u64>,
        is_wanted: impl Fn(&[u8]) -> bool,
        Selection { picks, address }: &mut Selection,
        mut send: impl FnMut(usize, &[u8], bool),
    ) -> bool {
        let is_open = |target: &Target| Some(target.key.origin) != origin;
        picks.clear();
        picks.extend(
            self.plain
                .iter()
                .copied()
                .filter(is_open)
                .map(|target| Pick { target, group: None }),
        );
        for (index, group) in self.groups.iter().enumerate() {
            if is_wanted(&group.name)
                && let Some(target) = group.pick(is_open)
            {
                picks.push(Pick {
                    target,
                    group: Some(index),
                });
            }
        }
        // Group the picks by worker or peer and then by link, so that each link gets one frame that names all of its queue
        // groups.
        picks.sort_unstable_by_key(|pick| (pick.target.destination, pick.target.key.id));
        let is_only = picks.first().map(|pick| pick.target) == picks.last().map(|pick| pick.target);
        for links in picks.chunk_by(|one, other| one.target.destination == other.target.destination) {
            MARK.clone_into(address);
            for link in links.chunk_by(|one, other| one.target == other.target) {
                let names = link
                    .iter()
                    .filter_map(|pick| Some(&*self.groups[pick.group?].name));
                write_link(address, link[0].target.key.id, names);
            }
            send(links[0].target.destination, address, is_only);
        }
        !picks.is_empty()
    }

    /// Addresses the messages of `batch.runs[at]` to the interested leaf links, and returns those links' workers and peers. The
    /// queue groups in `queues` have members in this cluster, so no link serves them.
    pub(crate) fn add_runs(
        &self,
        batch: &mut Batch,
        at: usize,
        queues: &[QueueInterest],
        ingress: Option<&Ingress>,
    ) -> Destinations {
        let is_wanted = |name: &[u8]| {
            ingress.is_none_or(|ingress| ingress.names(name))
                && !queues.iter().any(|queue| *queue.name == *name)
        };
        let origin = ingress.map(|ingress| ingress.origin);
        let entries = batch.runs[at].entries.clone();
        let mut destinations = 0;
        if let Some(addresses) = self.fixed(origin) {
            for Address { destination, bytes } in addresses {
                batch.add_queue_run(at, entries.clone(), bytes, *destination);
                destinations |= 1 << destination;
            }
            return destinations;
        }
        let mut selection = Selection::default();
        let mut add = |entries: Range<u32>| {
            self.select(origin, is_wanted, &mut selection, |destination, address, _| {
                batch.add_queue_run(at, entries.clone(), address, destination);
                destinations |= 1 << destination;
            });
        };
        // Queue groups are balanced per message, so each message needs its own selection.
        if self.has_group(is_wanted) {
            entries.for_each(|entry| add(entry..entry + 1));
        } else {
            add(entries);
        }
        destinations
    }
}

impl Group {
    /// Picks one of the queue group's leaf links at random, weighted by the number of members behind each link.
    fn pick(&self, is_open: impl Fn(&Target) -> bool) -> Option<Target> {
        let members = || self.members.iter().filter(|member| is_open(&member.target));
        let mut at = random().checked_rem(members().map(|member| u64::from(member.weight)).sum())?;
        for Member { target, weight } in members() {
            match at.checked_sub(u64::from(*weight)) {
                Some(rest) => at = rest,
                None => return Some(*target),
            }
        }
        None
    }
}

fn write_link<'a>(address: &mut Vec<u8>, id: u64, names: impl Iterator<Item = &'a [u8]>) {
    address.extend_from_slice(&id.to_le_bytes());
    for (index, name) in names.enumerate() {
        if index > 0 {
            address.push(b' ');
        }
        address.extend_from_slice(name);
    }
    address.push(b'\n');
}

/// Decodes a list of leaf links into each link's ID and its queue groups, which are separated by spaces.
pub(super) fn links_of(address: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut rest = address.strip_prefix(MARK).unwrap_or_default();
    std::iter::from_fn(move || {
        let (id, after) = rest.split_first_chunk()?;
        let end = after.iter().position(|byte| *byte == b'\n')?;
        rest = &after[end + 1..];
        Some((u64::from_le_bytes(*id), &after[..end]))
    })
}

/// Returns the workers that own the leaf links in an encoded list from a peer node.
pub(crate) fn workers_of(address: &[u8], worker_count: usize) -> Destinations {
    links_of(address)
        .map(|(id, _)| worker_of(id))
        .filter(|worker| *worker < worker_count)
        .fold(0, |all, worker| all | (1 << worker))
}
