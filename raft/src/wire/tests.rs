use openraft::entry::RaftEntry;
use openraft::{BasicNode, EntryPayload};
use proptest::prelude::*;

use super::*;
use crate::codec::{decode_entry, encode_entry, with_trailer};
use crate::rollback::LeaderReport;
use crate::types::{Data, Entry, LeaderId, Membership};

fn log_id() -> impl Strategy<Value = LogId> {
    (any::<u64>(), any::<u64>(), 0..u64::MAX / 2)
        .prop_map(|(term, node_id, index)| LogId::new(LeaderId { term, node_id }, index))
}

fn vote() -> impl Strategy<Value = Vote> {
    any::<(u64, u64, bool)>().prop_map(|(term, node_id, committed)| Vote {
        leader_id: LeaderId { term, node_id },
        committed,
    })
}

fn payload() -> impl Strategy<Value = EntryPayload<Data, Membership>> {
    let nodes = prop::collection::btree_map(any::<u64>(), "[a-z0-9:.]{0,20}", 1..6);
    prop_oneof![
        Just(EntryPayload::Blank),
        prop::collection::vec(any::<u8>(), 0..200)
            .prop_map(|data| EntryPayload::Normal(Bytes::from(data).into())),
        nodes.prop_map(|nodes| {
            let voters = nodes.keys().copied().take(3).collect();
            let nodes = nodes.into_iter().map(|(id, addr)| (id, BasicNode::new(addr)));
            let nodes: std::collections::BTreeMap<_, _> = nodes.collect();
            EntryPayload::Membership(Membership::new(vec![voters], nodes).unwrap())
        }),
    ]
}

fn append() -> impl Strategy<Value = AppendRequest> {
    let entries = prop::collection::vec((any::<(u64, u64)>(), payload()), 0..6);
    (
        vote(),
        prop::option::of(log_id()),
        prop::option::of(log_id()),
        entries,
    )
        .prop_map(|(vote, prev_log_id, leader_commit, entries)| AppendRequest {
            vote,
            prev_log_id,
            leader_commit,
            entries: (prev_log_id.next_index()..)
                .zip(entries)
                .map(|(index, ((term, node_id), payload))| {
                    Entry::new(LogId::new(LeaderId { term, node_id }, index), payload)
                })
                .collect(),
        })
}

fn heartbeat() -> impl Strategy<Value = Heartbeat> {
    let ids = (prop::option::of(log_id()), prop::option::of(log_id()));
    (any::<u32>(), vote(), ids, any::<u64>()).prop_map(|(group, vote, (prev, commit), floor)| Heartbeat {
        group: GroupId(group),
        vote,
        prev,
        commit,
        retention_floor: floor,
    })
}

fn control_request() -> impl Strategy<Value = ControlRequest> {
    let last = || prop::option::of(log_id());
    prop_oneof![
        prop::collection::vec(heartbeat(), 0..5).prop_map(ControlRequest::Heartbeats),
        prop::collection::vec(heartbeat(), 0..5).prop_map(ControlRequest::Quiesce),
        (any::<u32>(), vote(), last(), any::<(bool, bool)>()).prop_map(
            |(group, vote, last, (transfer, is_pre))| {
                ControlRequest::Vote {
                    group: GroupId(group),
                    request: VoteRequest {
                        vote,
                        last_log_id: last,
                        leadership_transfer: transfer,
                    },
                    is_pre_vote: is_pre,
                }
            }
        ),
        (any::<u32>(), vote(), any::<u64>(), last()).prop_map(|(group, vote, to, last)| {
            ControlRequest::Transfer {
                group: GroupId(group),
                request: TransferLeaderRequest::new(vote, to, last),
            }
        }),
        any::<u32>().prop_map(|group| ControlRequest::ReadIndex(GroupId(group))),
        Just(ControlRequest::LeaderReports),
    ]
}

fn append_response() -> impl Strategy<Value = PeerResult<AppendResponse>> {
    prop_oneof![
        Just(Ok(AppendResponse::Success)),
        prop::option::of(log_id()).prop_map(|last| Ok(AppendResponse::PartialSuccess(last))),
        Just(Ok(AppendResponse::Conflict)),
        vote().prop_map(|vote| Ok(AppendResponse::HigherVote(vote))),
        Just(Err(Refusal::NoGroup)),
        Just(Err(Refusal::Stopped)),
        Just(Err(Refusal::NotLeader)),
        Just(Err(Refusal::TimedOut)),
        Just(Err(Refusal::Malformed)),
    ]
}

proptest! {
    #[test]
    fn entries_round_trip(group: u32, append in append()) {
        let message = Bytes::from(encode_append(GroupId(group), &append).concat());
        let (to, received) = decode_append(&message).unwrap();
        prop_assert_eq!(to.0, group);
        prop_assert_eq!(received.vote, append.vote);
        prop_assert_eq!(received.prev_log_id, append.prev_log_id);
        prop_assert_eq!(received.leader_commit, append.leader_commit);
        prop_assert_eq!(received.entries, append.entries);
        prop_assert!(decode_append(&message.slice(..message.len() - 1)).is_err());
    }

    #[test]
    fn control_requests_round_trip(ask in control_request()) {
        let message = encode_control(&ask);
        prop_assert_eq!(decode_control(&message).unwrap(), ask);
        prop_assert!(decode_control(&message[..message.len() - 1]).is_err());
    }

    #[test]
    fn responses_round_trip(one in append_response(), some in prop::collection::vec(append_response(), 0..5),
                          vote in vote(), granted: bool, last in prop::option::of(log_id()), index: u64) {
        let led = LeaderReport { group: GroupId(index as u32), vote, has_quorum: granted, acknowledged: last };
        let led = Ok(vec![led; some.len()]);
        prop_assert_eq!(decode_response(&encode_response(&led)).unwrap(), led);
        prop_assert_eq!(decode_response(&encode_response(&one)).unwrap(), one);
        let some = Ok(some);
        prop_assert_eq!(decode_response(&encode_response(&some)).unwrap(), some);
        let vote = Ok(VoteResponse { vote, vote_granted: granted, last_log_id: last });
        prop_assert_eq!(decode_response(&encode_response(&vote)).unwrap(), vote);
        prop_assert_eq!(decode_response(&encode_response(&Ok(index))).unwrap(), Ok(index));
        prop_assert_eq!(decode_response(&encode_response(&Ok(granted))).unwrap(), Ok(granted));
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..120)) {
        let message = Bytes::from(bytes);
        let _ = decode_append(&message);
        let _ = decode_control(&message);
        let _ = decode_response::<AppendResponse>(&message);
        let _ = decode_response::<Vec<PeerResult<AppendResponse>>>(&message);
        let _ = decode_response::<VoteResponse<Types>>(&message);
    }
}

#[test]
fn data_is_not_copied_on_either_side() {
    let data = Bytes::from(vec![7; 1000]);
    let at = data.as_ptr();
    let id = LogId::new(LeaderId { term: 1, node_id: 1 }, 0);
    let append = AppendRequest {
        vote: Vote {
            leader_id: LeaderId { term: 1, node_id: 1 },
            committed: true,
        },
        prev_log_id: None,
        leader_commit: None,
        entries: vec![Entry::new(id, EntryPayload::Normal(data.into()))],
    };
    let parts = encode_append(GroupId(1), &append);
    assert_eq!(parts[1].as_ptr(), at);
    let message = Bytes::from(parts.concat());
    let (_, received) = decode_append(&message).unwrap();
    let EntryPayload::Normal(Data { bytes: data, .. }) = &received.entries[0].payload else {
        panic!("data");
    };
    assert!(message.as_ptr_range().contains(&data.as_ptr()));
}

#[test]
fn large_entry_keeps_its_buffer_from_the_proposal_to_the_log_of_a_follower() {
    let leader_id = LeaderId { term: 4, node_id: 2 };
    let mut buffer = Vec::with_capacity(20_000 + crate::TRAILER_BYTES);
    buffer.resize(20_000, 7);
    let at = buffer.as_ptr();
    let data = with_trailer(buffer.into(), leader_id);
    let entry = |leader_id| Entry::new(LogId::new(leader_id, 0), EntryPayload::Normal(data.clone()));
    let stored = encode_entry(entry(leader_id));
    assert_eq!(stored.as_ptr(), at);

    let successor = entry(LeaderId { term: 5, node_id: 2 });
    assert_eq!(decode_entry(0, &encode_entry(successor.clone())), Ok(successor));

    let append = AppendRequest {
        vote: Vote {
            leader_id,
            committed: true,
        },
        prev_log_id: None,
        leader_commit: None,
        entries: vec![decode_entry(0, &stored).unwrap()],
    };

    let message = Bytes::from(encode_append(GroupId(1), &append).concat());
    let received = encode_entry(decode_append(&message).unwrap().1.entries.remove(0));
    assert_eq!(received, stored);
    assert!(message.as_ptr_range().contains(&received.as_ptr()));
}

/// Nodes of different releases run in one cluster, so the bytes must not follow openraft's types.
#[test]
fn vote_request_carries_only_a_flag_for_a_transfer() {
    let leader = Vote::new_committed(4, 1);
    let sent = openraft::raft::VoteRequest::<Types> {
        vote: Vote::new(5, 2),
        last_log_id: None,
        leadership_transfer_from: Some(leader),
    };
    let request = VoteRequest::from(sent.clone());
    let message = encode_control(&ControlRequest::Vote {
        group: GroupId(7),
        request,
        is_pre_vote: false,
    });
    let expected: [&[u8]; 4] = [
        &[1, 2, 7, 0, 0, 0],
        &5_u64.to_le_bytes(),
        &2_u64.to_le_bytes(),
        &[0, 0, 1],
    ];
    assert_eq!(message, expected.concat());
    assert_eq!(request.for_voter(Some(leader)), sent);
    let ordinary = VoteRequest {
        leadership_transfer: false,
        ..request
    };
    assert_eq!(ordinary.for_voter(Some(leader)).leadership_transfer_from, None);
}

#[test]
fn append_response_carries_neither_a_position_nor_a_hint() {
    let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, 9);
    let hint = Some(openraft::raft::ConflictHint::new(vec![log_id]));
    let encoded = |result: AppendResult<Types>| encode_response(&Ok(AppendResponse::from(result))).to_vec();
    assert_eq!(encoded(Ok(Some(log_id))), [1, 0, 0]);
    assert_eq!(encoded(Err(AppendError::Conflict { log_id, hint })), [1, 0, 2]);
}
