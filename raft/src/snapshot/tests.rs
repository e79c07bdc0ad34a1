use proptest::prelude::*;

use super::*;
use crate::types::{LeaderId, LogId, StoredMembership};
use crate::wire::{decode_answer, encode_answer};

fn piece() -> impl Strategy<Value = Piece> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
    prop_oneof![
        prop::collection::vec((any::<u64>(), bytes()), 0..6).prop_map(|entries| Piece::Entries(
            entries
                .into_iter()
                .map(|(index, data)| Entry { index, data })
                .collect()
        )),
        prop::collection::vec((bytes(), bytes()), 0..6).prop_map(Piece::Rows),
    ]
}

proptest! {
    #[test]
    fn pieces_round_trip(piece in piece()) {
        let bytes = encode_piece(&piece);
        prop_assert_eq!(decode_piece(&bytes).unwrap(), piece);
        prop_assert!(decode_piece(&bytes.slice(..bytes.len() - 1)).is_err());
    }

    #[test]
    fn messages_round_trip(group: u32, term: u64, node_id: u64, session: u64, number: u64, piece: Vec<u8>) {
        let group = GroupId(group);
        let leader_id = LeaderId { term, node_id };
        let vote = Vote { leader_id, committed: true };
        let last = Some(LogId::new(leader_id, number));
        let applied = Applied { last, membership: StoredMembership::default() };
        for message in [
            Message::Begin { group, vote, applied: applied.clone(), has_all: true },
            Message::Begin { group, vote, applied, has_all: false },
            Message::Piece { group, session, number, piece: piece.into() },
            Message::End { group, vote, session, pieces: number },
        ] {
            let bytes = Bytes::from(encode_message(&message).concat());
            prop_assert_eq!(decode_message(&bytes).unwrap(), message);
        }
    }

    #[test]
    fn what_is_said_of_the_begin_round_trips(session: u64, index: u64, first: u64, is_new: bool) {
        let last = (!is_new).then(|| LogId::new(LeaderId { term: 3, node_id: 2 }, index));
        let begun = Begun { session, held: last };
        let answer = encode_answer(&Ok(begun));
        prop_assert_eq!(decode_answer::<Begun>(&answer).unwrap(), Ok(begun));
        let applied = Applied { last, membership: StoredMembership::default() };
        let head = Head { applied, first };
        let bytes = encode_head(&head);
        prop_assert_eq!(decode_head(&bytes).unwrap(), head);
        // An older version can decode the header only if no entries are omitted.
        prop_assert_eq!(codec::decode_applied(&bytes).is_ok(), first == 0);
        prop_assert!(decode_head(&bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn other_bytes_do_no_harm(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        let bytes = Bytes::from(bytes);
        let _ = decode_message(&bytes);
        let _ = decode_piece(&bytes);
        let _ = decode_head(&bytes);
    }
}
