use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;
use wire_kafka::messages::JoinGroupRequest;

use super::*;

/// A group with a simulated clock.
struct Fixture {
    group: Group,
    now: Instant,
}

/// A member's client-side state.
#[derive(Clone, Debug, Default)]
struct TestMember {
    id: String,
    generation: i32,
    instance: Option<String>,
}

impl TestMember {
    fn member_ref(&self) -> MemberRef<'_> {
        MemberRef {
            member: &self.id,
            instance: self.instance.as_deref(),
        }
    }
}

fn protocols(names: &[&str]) -> Vec<GroupProtocol> {
    let protocol = |name: &&str| GroupProtocol {
        name: (*name).to_owned(),
        metadata: format!("{name} metadata").into(),
    };
    names.iter().map(protocol).collect()
}

impl Fixture {
    fn new() -> Self {
        Self {
            group: Group::default(),
            now: Instant::now(),
        }
    }

    fn advance(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
        self.group.expire_members(self.now);
    }

    fn send_join(
        &mut self,
        member: &TestMember,
        supported: &[&str],
        version: i16,
    ) -> Receiver<JoinGroupResponse> {
        let (responder, receiver) = oneshot::channel();
        let request = JoinGroupRequest {
            group: "g".into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 60_000,
            member: member.id.clone(),
            instance: member.instance.clone(),
            protocol_type: "consumer".into(),
            protocols: protocols(supported),
            reason: None,
        };
        let client = Caller {
            client_id: "c".into(),
            requires_member_id: version >= 4,
            can_skip_assignment: version >= 9,
            ..Caller::default()
        };
        self.group.join(request, client, self.now, responder);
        receiver
    }

    /// Joins as a real client does, retrying with the assigned ID after `MEMBER_ID_REQUIRED`.
    fn join(&mut self, member: &mut TestMember, supported: &[&str]) -> Receiver<JoinGroupResponse> {
        let mut receiver = self.send_join(member, supported, 9);
        match receiver.try_recv() {
            Ok(response) if response.error == ErrorCode::MEMBER_ID_REQUIRED => {
                member.id = response.member;
                self.send_join(member, supported, 9)
            }
            Ok(response) => {
                let (responder, again) = oneshot::channel();
                responder.send(response).unwrap();
                again
            }
            Err(_) => receiver,
        }
    }

    fn sync(
        &mut self,
        member: &TestMember,
        assignments: &[(&TestMember, &str)],
    ) -> Receiver<SyncGroupResponse> {
        let (responder, receiver) = oneshot::channel();
        let assignment = |(member, what): &(&TestMember, &str)| MemberAssignment {
            member: member.id.clone(),
            assignment: (*what).to_owned().into(),
        };
        let request = SyncGroupRequest {
            group: "g".into(),
            generation: member.generation,
            member: member.id.clone(),
            instance: member.instance.clone(),
            assignments: assignments.iter().map(assignment).collect(),
            ..SyncGroupRequest::default()
        };
        self.group.sync(request, self.now, responder);
        receiver
    }

    fn heartbeat(&mut self, member: &TestMember) -> Result<(), ErrorCode> {
        self.group
            .heartbeat(member.member_ref(), member.generation, self.now)
    }

    /// Forms a stable group of two members, and returns the leader first.
    fn stable_pair(&mut self) -> (TestMember, TestMember) {
        let mut one = TestMember::default();
        let mut two = TestMember::default();
        let receivers = [self.join(&mut one, &["a"]), self.join(&mut two, &["a"])];
        self.advance(300);
        let [first, second] = receivers.map(|mut receiver| receiver.try_recv().unwrap());
        (one.generation, two.generation) = (first.generation, second.generation);
        let (one, two) = if first.leader == one.id {
            (one, two)
        } else {
            (two, one)
        };
        let mut pending_sync = self.sync(&two, &[]);
        assert_eq!(pending_sync.try_recv().err(), Some(TryRecvError::Empty));
        let response = self.sync(&one, &[(&one, "x"), (&two, "y")]).try_recv().unwrap();
        assert_eq!(response.assignment, "x");
        assert_eq!(pending_sync.try_recv().unwrap().assignment, "y");
        assert_eq!(self.group.state(), State::Stable);
        (one, two)
    }
}

#[test]
fn members_that_start_together_are_one_generation() {
    let mut fixture = Fixture::new();
    let mut one = TestMember::default();
    let mut two = TestMember::default();
    let mut first = fixture.join(&mut one, &["a", "b"]);
    fixture.advance(100);
    let mut second = fixture.join(&mut two, &["b", "c"]);
    assert!(first.try_recv().is_err());
    fixture.advance(200);
    let first = first.try_recv().unwrap();
    let second = second.try_recv().unwrap();
    assert_eq!((first.generation, second.generation), (1, 1));
    assert_eq!(
        (first.protocol.as_deref(), &first.leader),
        (Some("b"), &second.leader)
    );
    let (leader, other) = if first.leader == one.id {
        (first, second)
    } else {
        (second, first)
    };
    assert_eq!((leader.members.len(), other.members.len()), (2, 0));
    assert!(
        leader
            .members
            .iter()
            .all(|member| member.metadata == "b metadata")
    );
    assert_ne!(one.id, two.id);
}

#[test]
fn new_member_triggers_a_rebalance() {
    let mut fixture = Fixture::new();
    let (mut one, mut two) = fixture.stable_pair();
    let mut three = TestMember::default();
    let mut third = fixture.join(&mut three, &["a"]);
    assert_eq!(fixture.heartbeat(&one), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    let mut first = fixture.join(&mut one, &["a"]);
    assert!(third.try_recv().is_err() && first.try_recv().is_err());
    let mut second = fixture.join(&mut two, &["a"]);
    let generations =
        [&mut first, &mut second, &mut third].map(|receiver| receiver.try_recv().unwrap().generation);
    assert_eq!(generations, [2, 2, 2]);
    assert_eq!(fixture.heartbeat(&one), Err(ErrorCode::ILLEGAL_GENERATION));
}

#[test]
fn member_expires_without_heartbeats() {
    let mut fixture = Fixture::new();
    let (one, two) = fixture.stable_pair();
    fixture.advance(9_000);
    assert_eq!(fixture.heartbeat(&one), Ok(()));
    fixture.advance(2_000);
    assert_eq!(fixture.heartbeat(&two), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(fixture.heartbeat(&one), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    assert_eq!(fixture.group.len(), 1);
    // The last member expires too.
    fixture.advance(20_000);
    assert_eq!((fixture.group.state(), fixture.group.len()), (State::Empty, 0));
}

#[test]
fn member_that_misses_the_rebalance_timeout_is_removed() {
    let mut fixture = Fixture::new();
    let (mut one, two) = fixture.stable_pair();
    assert_eq!(
        fixture.group.leave(
            MemberRef {
                member: "x",
                instance: None
            },
            fixture.now
        ),
        Err(ErrorCode::UNKNOWN_MEMBER_ID)
    );
    let mut first = fixture.join(&mut one, &["a", "b"]);
    for _ in 0..7 {
        fixture.advance(9_000);
        assert_ne!(fixture.heartbeat(&two), Ok(()));
    }
    let response = first.try_recv().unwrap();
    assert_eq!((response.generation, response.members.len()), (2, 1));
}

#[test]
fn rebalance_does_not_wait_for_a_member_that_left() {
    let mut fixture = Fixture::new();
    let (mut one, two) = fixture.stable_pair();
    assert_eq!(fixture.group.leave(two.member_ref(), fixture.now), Ok(()));
    let mut first = fixture.join(&mut one, &["a"]);
    one.generation = first.try_recv().unwrap().generation;
    assert_eq!(one.generation, 2);
    assert_eq!(
        fixture.group.may_commit(one.member_ref(), 2, fixture.now),
        Err(ErrorCode::REBALANCE_IN_PROGRESS)
    );
    assert_eq!(
        fixture
            .sync(&one, &[(&one, "all")])
            .try_recv()
            .unwrap()
            .assignment,
        "all"
    );
    assert_eq!(fixture.group.may_commit(one.member_ref(), 2, fixture.now), Ok(()));
    assert_eq!(
        fixture.group.may_commit(one.member_ref(), 1, fixture.now),
        Err(ErrorCode::ILLEGAL_GENERATION)
    );
    let non_member = MemberRef {
        member: "",
        instance: None,
    };
    assert_eq!(
        fixture.group.may_commit(non_member, -1, fixture.now),
        Err(ErrorCode::UNKNOWN_MEMBER_ID)
    );
    assert_eq!(fixture.group.leave(one.member_ref(), fixture.now), Ok(()));
    assert_eq!(fixture.group.may_commit(non_member, -1, fixture.now), Ok(()));
}

#[test]
fn leader_that_never_syncs_is_removed() {
    let mut fixture = Fixture::new();
    let (mut one, mut two) = fixture.stable_pair();
    let mut receivers = [
        fixture.join(&mut one, &["a", "b"]),
        fixture.join(&mut two, &["a"]),
    ];
    let response = receivers.each_mut().map(|receiver| receiver.try_recv().unwrap());
    let (leader, mut other) = if response[0].leader == one.id {
        (one, two)
    } else {
        (two, one)
    };
    other.generation = response[0].generation;
    let mut pending_sync = fixture.sync(&other, &[]);
    for _ in 0..8 {
        fixture.advance(8_000);
        let leader = TestMember {
            generation: 2,
            ..leader.clone()
        };
        let _ = fixture.heartbeat(&leader);
    }
    assert_eq!(
        pending_sync.try_recv().unwrap().error,
        ErrorCode::REBALANCE_IN_PROGRESS
    );
    assert_eq!(fixture.group.len(), 1);
}

#[test]
fn static_member_rejoins_without_a_rebalance() {
    let mut fixture = Fixture::new();
    let named = |name: &str| TestMember {
        instance: Some(name.to_owned()),
        ..TestMember::default()
    };
    let mut one = named("one");
    let mut two = named("two");
    let mut receivers = [
        fixture.send_join(&one, &["a"], 9),
        fixture.send_join(&two, &["a"], 9),
    ];
    fixture.advance(300);
    let response = receivers.each_mut().map(|receiver| receiver.try_recv().unwrap());
    (one.id, two.id) = (response[0].member.clone(), response[1].member.clone());
    (one.generation, two.generation) = (1, 1);
    let (leader, other) = if response[0].leader == one.id {
        (one, two)
    } else {
        (two, one)
    };
    let mut pending_sync = fixture.sync(&other, &[]);
    drop(fixture.sync(&leader, &[(&leader, "x"), (&other, "y")]));
    assert_eq!(pending_sync.try_recv().unwrap().assignment, "y");
    for version in [9, 5] {
        let again = TestMember {
            id: String::new(),
            ..leader.clone()
        };
        let response = fixture.send_join(&again, &["a"], version).try_recv().unwrap();
        assert_eq!(
            (response.error, response.generation, response.skips_assignment),
            (ErrorCode::NONE, 1, version == 9)
        );
        assert_eq!(response.leader == response.member, version == 9);
        assert_eq!(fixture.group.state(), State::Stable);
        let now = TestMember {
            id: response.member,
            ..leader.clone()
        };
        assert_eq!(fixture.sync(&now, &[]).try_recv().unwrap().assignment, "x");
        assert_eq!(fixture.heartbeat(&now), Ok(()));
    }
    assert_eq!(fixture.heartbeat(&leader), Err(ErrorCode::FENCED_INSTANCE_ID));
    assert_eq!(fixture.heartbeat(&other), Ok(()));
}

#[test]
fn incompatible_protocol_and_unknown_member_are_refused() {
    let mut fixture = Fixture::new();
    fixture.stable_pair();
    let response = fixture
        .send_join(&TestMember::default(), &["z"], 9)
        .try_recv()
        .unwrap();
    assert_eq!(response.error, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    let unknown = TestMember {
        id: "nobody".into(),
        ..TestMember::default()
    };
    let response = fixture.send_join(&unknown, &["a"], 9).try_recv().unwrap();
    assert_eq!(response.error, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(fixture.group.state(), State::Stable);
}

#[test]
fn a_restored_group_accepts_commits_and_resumes_its_rebalance() {
    let mut fixture = Fixture::new();
    let (one, two) = fixture.stable_pair();
    let stored = fixture.group.to_stored();
    fixture.group = Group::restore(stored.clone(), fixture.now);
    assert_eq!(fixture.group.to_stored(), stored);
    assert_eq!(fixture.sync(&two, &[]).try_recv().unwrap().assignment, "y");

    drop(fixture.join(&mut TestMember::default(), &["a"]));
    fixture.group = Group::restore(fixture.group.to_stored(), fixture.now);
    assert_eq!(fixture.group.may_commit(one.member_ref(), 1, fixture.now), Ok(()));
    assert_eq!(
        (fixture.heartbeat(&two), fixture.group.len()),
        (Err(ErrorCode::REBALANCE_IN_PROGRESS), 2)
    );
    fixture.advance(10_000);
    assert_eq!(fixture.group.state(), State::Empty);
}
