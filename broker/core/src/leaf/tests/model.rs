//! Applies random subscription changes, and compares the leaf links' output with a reference model.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::{Injection, subject};

#[test]
fn announcements_and_frames_match_a_model() {
    const FILTERS: [&str; 5] = ["a.a", "a.b", "a.*", ">", "$KV.>"];
    const ORIGINS: [&str; 4] = ["x", "x", "y", "z"];
    for seed in 0..30 {
        let mut random = StdRng::seed_from_u64(seed);
        let cluster = Cluster::new(2);
        let clients: Vec<_> = (0..4).map(|at| cluster.client(at / 2, at % 2)).collect();
        let open = |at: usize| cluster.link(at % 2, at / 2, hub_of(ORIGINS[at]));
        let mut links: Vec<_> = (0..4).map(open).collect();
        // In the model's keys, indexes 0 to 3 are clients, and 4 to 7 are leaf links.
        let mut model = BTreeMap::<(usize, &str, Option<&str>), u32>::new();
        let mut taps = BTreeMap::new();
        for _ in 0..150 {
            let filter = FILTERS[random.random_range(..FILTERS.len())];
            let queue = [None, Some("q"), Some("r")][random.random_range(..3usize)];
            let at = random.random_range(..4usize);
            match random.random_range(0..20) {
                0..4 => match clients[at]
                    .conn
                    .subscription(format!("{filter} {}", queue.unwrap_or("-")).as_bytes())
                {
                    Some(subscription) => {
                        clients[at].worker.unsubscribe(&subscription);
                        model.remove(&(at, filter, queue));
                    }
                    None => {
                        clients[at].subscribe(filter, queue);
                        model.insert((at, filter, queue), 1);
                    }
                },
                4..11 => {
                    let weight = random.random_range(0..if queue.is_some() { 4 } else { 2 });
                    links[at].wants(filter, queue, weight);
                    model.insert((4 + at, filter, queue), weight);
                }
                11..13 => match taps.remove(&(at % 2, filter)) {
                    Some(id) => cluster.account(at % 2).remove_tap(&id),
                    None => {
                        let id = cluster
                            .account(at % 2)
                            .add_tap(filter.as_bytes(), Arc::new(Store::default()));
                        taps.insert((at % 2, filter), id.unwrap());
                    }
                },
                13 => {
                    links[at].client.worker.detach(&links[at].client.conn);
                    links[at] = open(at);
                    model.retain(|(owner, ..), _| *owner != 4 + at);
                }
                14 => {
                    clients[at].worker.unsubscribe_all(&clients[at].conn);
                    model.retain(|(owner, ..), _| *owner != at);
                }
                _ => {
                    model.retain(|(_, filter, _), weight| *weight > 0 && *filter != "$KV.>");
                    cluster.settle();
                    for (at, link) in links.iter_mut().enumerate() {
                        let mut expected = BTreeMap::new();
                        for (&(owner, filter, queue), weight) in &model {
                            if owner < 4 || ORIGINS[owner - 4] != ORIGINS[at] {
                                let sum = expected
                                    .entry(format!("{filter} {}", queue.unwrap_or("-")))
                                    .or_insert(0);
                                *sum = if queue.is_some() { *sum + weight } else { 1 };
                            }
                        }
                        let tapped = taps
                            .keys()
                            .filter(|(node, filter)| *node == at % 2 && *filter != "$KV.>");
                        expected.extend(tapped.map(|(_, filter)| (format!("{filter} -"), 1)));
                        link.filters();
                        assert_eq!(link.announced, expected, "seed {seed}");
                    }
                    // Publish a message from a client, from the broker, or over a leaf link that names one queue group.
                    let origin = match random.random_range(0..3) {
                        0 => Some(ORIGINS[at]),
                        _ => None,
                    };
                    if origin.is_some() {
                        links[at].receive("a.a", "", "q");
                    } else if queue.is_some() {
                        clients[at].publish("a.a", "", "");
                    } else {
                        let mut injection = Injection::new(&cluster.account(at / 2));
                        injection.push(b"a.a", b"a.a", b"", b"", b"");
                        clients[at].worker.node.inject(injection);
                    }
                    cluster.settle();
                    let owners = |queue: Option<&str>| -> BTreeSet<usize> {
                        let found = model.keys().filter(|(owner, filter, group)| {
                            *group == queue
                                && subject::matches(b"a.a", filter.as_bytes())
                                && (*owner < 4 || Some(ORIGINS[owner - 4]) != origin)
                        });
                        found.map(|(owner, ..)| *owner).collect()
                    };
                    let mut frames: Vec<_> = clients.iter().map(Client::lines).collect();
                    frames.extend(links.iter_mut().map(Link::messages));
                    for (owner, frames) in frames.iter().enumerate().skip(4) {
                        assert!(frames.len() <= 1, "seed {seed}");
                        let is_plain = owners(None).contains(&owner);
                        assert_eq!(
                            frames.iter().any(|frame| is_plain || frame != "a.a||"),
                            !frames.is_empty()
                        );
                        assert!(!is_plain || frames.len() == 1, "seed {seed}");
                    }
                    for group in ["q", "r"] {
                        let served = frames.iter().enumerate().flat_map(|(owner, frames)| {
                            frames
                                .iter()
                                .filter(|frame| frame.contains(group))
                                .map(move |_| owner)
                        });
                        let served: Vec<_> = served.collect();
                        let members = owners(Some(group));
                        let is_due = !members.is_empty() && (origin.is_none() || group == "q");
                        assert_eq!(served.len(), usize::from(is_due), "seed {seed}");
                        let is_near = members.first().is_some_and(|first| *first < 4);
                        assert!(
                            served
                                .iter()
                                .all(|owner| members.contains(owner) && (*owner < 4) == is_near)
                        );
                    }
                }
            }
        }
    }
}
