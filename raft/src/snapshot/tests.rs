use proptest::prelude::*;

use super::*;
use crate::types::{LeaderId, LogId, StoredMembership};
use crate::wire::{decode_response, encode_response};

fn chunk() -> impl Strategy<Value = Chunk> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
    prop_oneof![
        prop::collection::vec((any::<u64>(), bytes()), 0..6).prop_map(|entries| Chunk::Entries(
            entries
                .into_iter()
                .map(|(index, data)| Entry { index, data })
                .collect()
        )),
        prop::collection::vec((bytes(), bytes()), 0..6).prop_map(Chunk::Rows),
    ]
}

proptest! {
    #[test]
    fn chunks_round_trip(piece in chunk()) {
        let bytes = encode_chunk(&piece);
        prop_assert_eq!(decode_chunk(&bytes).unwrap(), piece);
        prop_assert!(decode_chunk(&bytes.slice(..bytes.len() - 1)).is_err());
    }

    #[test]
    fn messages_round_trip(group: u32, term: u64, node_id: u64, session: u64, number: u64, piece: Vec<u8>) {
        let group = GroupId(group);
        let leader_id = LeaderId { term, node_id };
        let vote = Vote { leader_id, committed: true };
        let last = Some(LogId::new(leader_id, number));
        let applied = Applied { last, membership: StoredMembership::default() };
        for message in [
            SnapshotMessage::Begin { group, vote, applied: applied.clone(), is_full: true },
            SnapshotMessage::Begin { group, vote, applied, is_full: false },
            SnapshotMessage::Chunk { group, session, number, chunk: piece.into() },
            SnapshotMessage::End { group, vote, session, chunks: number },
        ] {
            let bytes = Bytes::from(encode_message(&message).concat());
            prop_assert_eq!(decode_message(&bytes).unwrap(), message);
        }
    }

    #[test]
    fn begin_response_and_header_round_trip(session: u64, index: u64, first: u64, is_new: bool) {
        let last = (!is_new).then(|| LogId::new(LeaderId { term: 3, node_id: 2 }, index));
        let begun = BeginResponse { session, have_through: last };
        let answer = encode_response(&Ok(begun));
        prop_assert_eq!(decode_response::<BeginResponse>(&answer).unwrap(), Ok(begun));
        let applied = Applied { last, membership: StoredMembership::default() };
        let head = SnapshotHeader { applied, first };
        let bytes = encode_header(&head);
        prop_assert_eq!(decode_header(&bytes).unwrap(), head);
        // An older version can decode the header only if no entries are omitted.
        prop_assert_eq!(codec::decode_applied(&bytes).is_ok(), first == 0);
        prop_assert!(decode_header(&bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        let bytes = Bytes::from(bytes);
        let _ = decode_message(&bytes);
        let _ = decode_chunk(&bytes);
        let _ = decode_header(&bytes);
    }
}
