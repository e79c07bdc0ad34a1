use proptest::prelude::*;

use super::*;

fn log_id() -> impl Strategy<Value = LogId> {
    any::<(u64, u64, u64)>().prop_map(|(term, node_id, index)| LogId::new(LeaderId { term, node_id }, index))
}

fn membership() -> impl Strategy<Value = Membership> {
    let nodes = prop::collection::btree_map(any::<u64>(), "[a-z0-9:.]{0,20}", 1..6);
    (nodes, 1usize..3).prop_map(|(nodes, sets)| {
        let nodes: BTreeMap<_, _> = nodes
            .into_iter()
            .map(|(id, addr)| (id, BasicNode::new(addr)))
            .collect();
        let voters: BTreeSet<u64> = nodes.keys().copied().take(3).collect();
        Membership::new(vec![voters; sets], nodes).unwrap()
    })
}

fn payloads() -> impl Strategy<Value = EntryPayload<Data, Membership>> {
    prop_oneof![
        Just(EntryPayload::Blank),
        prop::collection::vec(any::<u8>(), 0..200)
            .prop_map(|data| EntryPayload::Normal(Bytes::from(data).into())),
        membership().prop_map(EntryPayload::Membership),
    ]
}

#[test]
fn encoded_entry_does_not_retain_an_oversized_buffer() {
    for len in [1, 100, 5000, 60_000] {
        let mut data = BytesMut::with_capacity(70_000);
        data.resize(len, 7);
        let entry = Entry::new(
            LogId::new(LeaderId { term: 1, node_id: 1 }, 1),
            EntryPayload::Normal(data.freeze().into()),
        );
        let capacity = encode_entry(entry).try_into_mut().unwrap().capacity();
        assert!(capacity <= len * 5 / 4 + 200, "{capacity} for {len}");
    }
}

proptest! {
    #[test]
    fn entries_round_trip(id in log_id(), payload in payloads()) {
        let entry = Entry::new(id, payload);
        let stored = encode_entry(entry.clone());
        prop_assert_eq!(decode_entry(id.index, &stored).unwrap(), entry.clone());
        prop_assert_eq!(decode_entry_id(id.index, &stored).unwrap(), id);
        let data = match entry.payload {
            EntryPayload::Normal(data) => data.bytes,
            _ => Bytes::new(),
        };
        prop_assert_eq!(super::payload(&stored), data);
    }

    #[test]
    fn votes_round_trip(term: u64, node_id: u64, committed: bool) {
        let vote = Vote { leader_id: LeaderId { term, node_id }, committed };
        prop_assert_eq!(decode_vote(&encode_vote(&vote)).unwrap(), vote);
    }

    #[test]
    fn log_ids_round_trip(id in log_id()) {
        prop_assert_eq!(decode_log_id(&encode_log_id(&id)).unwrap(), id);
    }

    #[test]
    fn applied_state_round_trips(last in prop::option::of(log_id()),
                                    id in prop::option::of(log_id()), members in membership()) {
        let applied = Applied { last, membership: StoredMembership::new(id, members) };
        prop_assert_eq!(decode_applied(&encode_applied(&applied)).unwrap(), applied);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
        let stored = Bytes::from(bytes);
        let _ = decode_entry(1, &stored);
        let _ = decode_vote(&stored);
        let _ = decode_log_id(&stored);
        let _ = decode_applied(&stored);
    }

    #[test]
    fn replacing_the_payload_preserves_the_log_id(id in log_id(), old: Vec<u8>, new: Vec<u8>) {
        let stored = encode_entry(Entry::new(id, EntryPayload::Normal(Bytes::from(old).into())));
        let replaced = replace_payload(&stored, &new).unwrap();
        prop_assert_eq!(super::payload(&replaced), new);
        prop_assert_eq!(decode_entry_id(id.index, &replaced).unwrap(), id);
    }
}

#[test]
fn empty_applied_state_round_trips() {
    let applied = Applied::default();
    assert_eq!(decode_applied(&encode_applied(&applied)).unwrap(), applied);
}

#[test]
fn data_with_trailer_capacity_is_not_copied() {
    let mut data = BytesMut::with_capacity(100 + TRAILER_BYTES);
    data.put_bytes(7, 100);
    let data = data.freeze();
    let at = data.as_ptr();
    let id = LogId::new(LeaderId { term: 1, node_id: 1 }, 5);
    let stored = encode_entry(Entry::new(id, EntryPayload::Normal(data.into())));
    assert_eq!(stored.as_ptr(), at);
    assert_eq!(payload(&stored).as_ptr(), at);
}

#[test]
fn membership_with_an_empty_voter_set_is_malformed() {
    let mut bytes = BytesMut::new();
    // One set, with no voters, and no nodes.
    for count in [1, 0, 0] {
        put_count(&mut bytes, count);
    }
    assert_eq!(
        get_membership(&mut &bytes[..]),
        Err(Malformed("invalid membership"))
    );
}
