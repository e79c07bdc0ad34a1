//! Subscriptions and assignments of the classic consumer protocol, and the assignors that an instance runs as group leader.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use wire_kafka::messages::{GroupMember, GroupProtocol, MemberAssignment, OffsetsTopic};
use wire_kafka::{Malformed, Reader, Value, Writer};

use super::stored::Partition;

const RANGE: &str = "range";
const COOPERATIVE: &str = "cooperative-sticky";
/// Supported assignors. The sticky assignors are implemented as round robin: stickiness is an optimization that members cannot
/// rely on.
const ASSIGNORS: [&str; 4] = [RANGE, "roundrobin", COOPERATIVE, "sticky"];
/// Maximum number of partitions decoded from another member's subscription or assignment.
const MAX_PARTITIONS: usize = 100_000;

pub(super) type PartitionCounts = BTreeMap<String, u32>;

/// Encodes the prefix common to subscriptions and assignments: version 1, a list, and empty user data.
fn encode_versioned_list<T: Value>(items: &[T]) -> Vec<u8> {
    let mut out = vec![0, 1];
    let mut writer = Writer {
        out: &mut out,
        version: 0,
        flexible: false,
    };
    writer.list(Some(items), |writer, item| item.write(writer));
    writer.bytes(Some(&[]));
    out
}

pub(super) fn protocols(topics: &[String]) -> Vec<GroupProtocol> {
    // Append an empty list of owned partitions: librdkafka's cooperative assignor crashes on version 0, which lacks that list.
    let metadata = Bytes::from([encode_versioned_list(topics), vec![0; 4]].concat());
    ASSIGNORS
        .map(|name| GroupProtocol {
            name: name.into(),
            metadata: metadata.clone(),
        })
        .into()
}

fn read_partitions(reader: &mut Reader<'_>) -> BTreeSet<Partition> {
    let topics = Vec::<OffsetsTopic>::read(reader).unwrap_or_default();
    let topics = topics.iter().filter(|topic| topic.name.len() < 256);
    topics
        .flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|partition| (topic.name.clone(), *partition))
        })
        .take(MAX_PARTITIONS)
        .collect()
}

pub(crate) fn decode_assignment(bytes: &[u8]) -> BTreeSet<Partition> {
    read_partitions(&mut Reader::new(bytes.get(2..).unwrap_or_default(), 0, false))
}

/// Decodes the subscribed topics and, from version 1 on, the partitions that the member still owns.
fn decode_subscription(bytes: &[u8]) -> Result<(BTreeSet<String>, BTreeSet<Partition>), Malformed> {
    let reader = &mut Reader::new(bytes, 0, false);
    i16::read(reader)?;
    let topics = Vec::<String>::read(reader)?;
    reader.bytes()?;
    Ok((topics.into_iter().collect(), read_partitions(reader)))
}

pub(super) fn assign(
    assignor: &str,
    members: &[GroupMember],
    count: impl Fn(&str) -> u32,
) -> (Vec<MemberAssignment>, PartitionCounts) {
    let mut subscribers = BTreeMap::<String, Vec<usize>>::new();
    let mut owners = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        let (topics, owned) = decode_subscription(&member.metadata).unwrap_or_default();
        topics
            .into_iter()
            .for_each(|topic| subscribers.entry(topic).or_default().push(index));
        if assignor == COOPERATIVE {
            owners.extend(
                owned
                    .into_iter()
                    .filter(|(topic, partition)| (*partition as u32) < count(topic))
                    .map(|partition| (partition, index)),
            );
        }
    }
    let mut shares = vec![Vec::<OffsetsTopic>::new(); members.len()];
    let mut counts = PartitionCounts::new();
    let mut turn = 0;
    for (name, subscribers) in subscribers {
        let total = count(&name);
        for partition in 0..total as i32 {
            let member = match assignor {
                RANGE => subscribers[partition as usize * subscribers.len() / total as usize],
                _ => subscribers[turn % subscribers.len()],
            };
            turn += 1;
            // Cooperative rebalancing: leave the partition unassigned until its owner revokes it and rejoins, which triggers a
            // second rebalance.
            if owners
                .get(&(name.clone(), partition))
                .is_some_and(|owner| *owner != member)
            {
                continue;
            }
            match shares[member].last_mut().filter(|last| last.name == name) {
                Some(last) => last.partitions.push(partition),
                None => shares[member].push(OffsetsTopic {
                    name: name.clone(),
                    partitions: vec![partition],
                }),
            }
        }
        counts.insert(name, total);
    }
    let assignments = members
        .iter()
        .zip(shares)
        .map(|(member, share)| MemberAssignment {
            member: member.member.clone(),
            assignment: encode_versioned_list(&share).into(),
        });
    (assignments.collect(), counts)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn each_partition_goes_to_one_subscriber(subscriptions in vec(vec("[a-c]", 0..4), 1..6), count in 0..9_u32, assignor in 0..ASSIGNORS.len()) {
            let member = |topics: &Vec<String>| GroupMember { metadata: protocols(topics).remove(0).metadata, ..GroupMember::default() };
            let members: Vec<_> = subscriptions.iter().map(member).collect();
            let (assignments, counts) = assign(ASSIGNORS[assignor], &members, |_| count);
            let mut seen = BTreeSet::new();
            for (topics, assigned) in subscriptions.iter().zip(assignments) {
                for partition in decode_assignment(&assigned.assignment) {
                    prop_assert!(topics.contains(&partition.0) && seen.insert(partition));
                }
            }
            prop_assert_eq!(seen.len(), counts.len() * count as usize);
        }
    }
}
