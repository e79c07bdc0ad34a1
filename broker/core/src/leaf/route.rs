//! Chooses the links that get a message, on its publisher's node.
//!
//! Each worker or peer with such links gets the message once, under an *address*: the mark, and for each link its ID and the
//! queue groups that its remote side must serve.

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
    members: Vec<(Target, u32)>,
}

type Addresses = [(usize, Box<[u8]>)];

/// The links whose remote sides are interested in a subject.
#[derive(Default)]
pub(crate) struct LinkRoute {
    plain: Vec<Target>,
    groups: Vec<Group>,
    /// The destinations and addresses of `plain`.
    addresses: Box<Addresses>,
    /// The route depends on the whole subject, because of a link's permissions.
    pub(crate) is_checked: bool,
}

/// Buffers for [`LinkRoute::select`].
#[derive(Default)]
pub(super) struct Selection {
    /// Links, each with the index of a queue group or for plain subscribers.
    picks: Vec<(Target, Option<usize>)>,
    address: Vec<u8>,
}

impl LinkRoute {
    /// Adds the links of a matching filter.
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
            match self.groups.iter_mut().find(|group| *group.name == *name) {
                Some(group) => group.members.push((target, link.weight)),
                None => self.groups.push(Group {
                    name: name.into(),
                    members: vec![(target, link.weight)],
                }),
            }
        }
    }

    /// Completes the route of `subject`, unless that never crosses.
    pub(crate) fn finish(mut self: Box<Self>, subject: &[u8]) -> Option<Box<Self>> {
        self.plain.sort_unstable();
        // Two links to one hub are both active while one takes over from the other.
        self.plain.dedup_by(|one, other| {
            one == other || (one.key.is_spoke && other.key.is_spoke && one.key.origin == other.key.origin)
        });
        let mut addresses = Vec::new();
        self.select(
            None,
            |_| false,
            &mut Selection::default(),
            |destination, address, _| {
                addresses.push((destination, address.into()));
            },
        );
        self.addresses = addresses.into();
        crosses(subject).then_some(self)
    }

    /// The result of [`select`](Self::select) if that is the same for all messages, and whether it has only one link.
    #[inline]
    pub(super) fn fixed(&self, origin: Option<u64>) -> Option<(&Addresses, bool)> {
        let is_open = |origin| self.plain.iter().all(|target| target.key.origin != origin);
        (self.groups.is_empty() && origin.is_none_or(is_open))
            .then_some((&self.addresses, self.plain.len() == 1))
    }

    pub(super) fn has_group(&self, is_wanted: impl Fn(&[u8]) -> bool) -> bool {
        self.groups.iter().any(|group| is_wanted(&group.name))
    }

    /// Chooses the links with plain subscribers, and one for each queue group that `is_wanted` accepts, but none of the cluster
    /// `origin`. Passes each destination and its address to `send`, with whether that is the only link. Returns whether there was
    /// any.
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
                .map(|target| (target, None)),
        );
        for (index, group) in self.groups.iter().enumerate() {
            if is_wanted(&group.name) {
                picks.extend(group.pick(is_open).map(|target| (target, Some(index))));
            }
        }
        picks.sort_unstable_by_key(|(target, _)| (target.destination, target.key.id));
        let is_only = picks.first().map(|pick| pick.0) == picks.last().map(|pick| pick.0);
        for links in picks.chunk_by(|one, other| one.0.destination == other.0.destination) {
            MARK.clone_into(address);
            for link in links.chunk_by(|one, other| one.0 == other.0) {
                let names = link
                    .iter()
                    .filter_map(|(_, group)| Some(&*self.groups[(*group)?].name));
                write_link(address, link[0].0.key.id, names);
            }
            send(links[0].0.destination, address, is_only);
        }
        !picks.is_empty()
    }

    /// Appends runs that send the injected run at index `at` to links. This side serves `queues`. Returns their destinations.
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
        if let Some((addresses, _)) = self.fixed(origin) {
            for (destination, address) in addresses {
                batch.add_queue_run(at, entries.clone(), address, *destination);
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
        if self.has_group(is_wanted) {
            entries.for_each(|entry| add(entry..entry + 1));
        } else {
            add(entries);
        }
        destinations
    }
}

impl Group {
    /// Picks a link by weight.
    fn pick(&self, is_open: impl Fn(&Target) -> bool) -> Option<Target> {
        let members = || self.members.iter().filter(|(target, _)| is_open(target));
        let mut at = random().checked_rem(members().map(|(_, weight)| u64::from(*weight)).sum())?;
        for (target, weight) in members() {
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

/// The links of an address: the ID of each, and its queue groups separated by spaces.
pub(super) fn links_of(address: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut rest = address.strip_prefix(MARK).unwrap_or_default();
    std::iter::from_fn(move || {
        let (id, after) = rest.split_first_chunk()?;
        let end = after.iter().position(|byte| *byte == b'\n')?;
        rest = &after[end + 1..];
        Some((u64::from_le_bytes(*id), &after[..end]))
    })
}

/// The workers that have the links of an address from a peer.
pub(crate) fn workers_of(address: &[u8], worker_count: usize) -> Destinations {
    links_of(address)
        .map(|(id, _)| worker_of(id))
        .filter(|worker| *worker < worker_count)
        .fold(0, |all, worker| all | (1 << worker))
}
