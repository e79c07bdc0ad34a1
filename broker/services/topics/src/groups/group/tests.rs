use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;
use wire_kafka::messages::JoinGroupRequest;

use super::*;

/// A group with a simulated clock.
struct Bench {
    group: Group,
    now: Instant,
}

/// A member's client-side state.
#[derive(Clone, Debug, Default)]
struct Seat {
    id: String,
    generation: i32,
    instance: Option<String>,
}

impl Seat {
    fn whom(&self) -> Whom<'_> {
        Whom {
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

impl Bench {
    fn new() -> Self {
        Self {
            group: Group::default(),
            now: Instant::now(),
        }
    }

    fn wait(&mut self, ms: u64) {
        self.now += Duration::from_millis(ms);
        self.group.pass(self.now);
    }

    fn ask(&mut self, seat: &Seat, can: &[&str], version: i16) -> Receiver<JoinGroupResponse> {
        let (tell, answer) = oneshot::channel();
        let request = JoinGroupRequest {
            group: "g".into(),
            session_timeout_ms: 10_000,
            rebalance_timeout_ms: 60_000,
            member: seat.id.clone(),
            instance: seat.instance.clone(),
            protocol_type: "consumer".into(),
            protocols: protocols(can),
            reason: None,
        };
        let client = Caller {
            client_id: "c".into(),
            requires_member_id: version >= 4,
            can_skip_assignment: version >= 9,
            ..Caller::default()
        };
        self.group.join(request, client, self.now, tell);
        answer
    }

    /// Joins as a real client does, retrying with the assigned ID after `MEMBER_ID_REQUIRED`.
    fn join(&mut self, seat: &mut Seat, can: &[&str]) -> Receiver<JoinGroupResponse> {
        let mut answer = self.ask(seat, can, 9);
        match answer.try_recv() {
            Ok(told) if told.error == ErrorCode::MEMBER_ID_REQUIRED => {
                seat.id = told.member;
                self.ask(seat, can, 9)
            }
            Ok(told) => {
                let (tell, again) = oneshot::channel();
                tell.send(told).unwrap();
                again
            }
            Err(_) => answer,
        }
    }

    fn sync(&mut self, seat: &Seat, assignments: &[(&Seat, &str)]) -> Receiver<SyncGroupResponse> {
        let (tell, answer) = oneshot::channel();
        let assignment = |(seat, what): &(&Seat, &str)| MemberAssignment {
            member: seat.id.clone(),
            assignment: (*what).to_owned().into(),
        };
        let request = SyncGroupRequest {
            group: "g".into(),
            generation: seat.generation,
            member: seat.id.clone(),
            instance: seat.instance.clone(),
            assignments: assignments.iter().map(assignment).collect(),
            ..SyncGroupRequest::default()
        };
        self.group.sync(request, self.now, tell);
        answer
    }

    fn beat(&mut self, seat: &Seat) -> Result<(), ErrorCode> {
        self.group.beat(seat.whom(), seat.generation, self.now)
    }

    /// Forms a stable group of two members, and returns the leader first.
    fn two(&mut self) -> (Seat, Seat) {
        let (mut one, mut two) = (Seat::default(), Seat::default());
        let answers = [self.join(&mut one, &["a"]), self.join(&mut two, &["a"])];
        self.wait(300);
        let [first, second] = answers.map(|mut answer| answer.try_recv().unwrap());
        (one.generation, two.generation) = (first.generation, second.generation);
        let (one, two) = match first.leader == one.id {
            true => (one, two),
            false => (two, one),
        };
        let mut waits = self.sync(&two, &[]);
        assert_eq!(waits.try_recv().err(), Some(TryRecvError::Empty));
        let told = self.sync(&one, &[(&one, "x"), (&two, "y")]).try_recv().unwrap();
        assert_eq!(told.assignment, "x");
        assert_eq!(waits.try_recv().unwrap().assignment, "y");
        assert_eq!(self.group.state(), State::Stable);
        (one, two)
    }
}

#[test]
fn members_that_start_together_are_one_generation() {
    let mut bench = Bench::new();
    let (mut one, mut two) = (Seat::default(), Seat::default());
    let mut first = bench.join(&mut one, &["a", "b"]);
    bench.wait(100);
    let mut second = bench.join(&mut two, &["b", "c"]);
    assert!(first.try_recv().is_err());
    bench.wait(200);
    let (first, second) = (first.try_recv().unwrap(), second.try_recv().unwrap());
    assert_eq!((first.generation, second.generation), (1, 1));
    assert_eq!(
        (first.protocol.as_deref(), &first.leader),
        (Some("b"), &second.leader)
    );
    let (leader, other) = match first.leader == one.id {
        true => (first, second),
        false => (second, first),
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
fn one_more_has_all_join_again() {
    let mut bench = Bench::new();
    let (mut one, mut two) = bench.two();
    let mut three = Seat::default();
    let mut third = bench.join(&mut three, &["a"]);
    assert_eq!(bench.beat(&one), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    let mut first = bench.join(&mut one, &["a"]);
    assert!(third.try_recv().is_err() && first.try_recv().is_err());
    let mut second = bench.join(&mut two, &["a"]);
    let generations =
        [&mut first, &mut second, &mut third].map(|answer| answer.try_recv().unwrap().generation);
    assert_eq!(generations, [2, 2, 2]);
    assert_eq!(bench.beat(&one), Err(ErrorCode::ILLEGAL_GENERATION));
}

#[test]
fn who_is_silent_is_gone() {
    let mut bench = Bench::new();
    let (one, two) = bench.two();
    bench.wait(9_000);
    assert_eq!(bench.beat(&one), Ok(()));
    bench.wait(2_000);
    assert_eq!(bench.beat(&two), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    assert_eq!(bench.beat(&one), Err(ErrorCode::REBALANCE_IN_PROGRESS));
    assert_eq!(bench.group.len(), 1);
    // The last member expires too.
    bench.wait(20_000);
    assert_eq!((bench.group.state(), bench.group.len()), (State::Empty, 0));
}

#[test]
fn who_does_not_join_again_in_time_is_left_out() {
    let mut bench = Bench::new();
    let (mut one, two) = bench.two();
    assert_eq!(
        bench.group.leave(
            Whom {
                member: "x",
                instance: None
            },
            bench.now
        ),
        Err(ErrorCode::UNKNOWN_MEMBER_ID)
    );
    let mut first = bench.join(&mut one, &["a", "b"]);
    for _ in 0..7 {
        bench.wait(9_000);
        assert_ne!(bench.beat(&two), Ok(()));
    }
    let told = first.try_recv().unwrap();
    assert_eq!((told.generation, told.members.len()), (2, 1));
}

#[test]
fn who_leaves_is_not_waited_for() {
    let mut bench = Bench::new();
    let (mut one, two) = bench.two();
    assert_eq!(bench.group.leave(two.whom(), bench.now), Ok(()));
    let mut first = bench.join(&mut one, &["a"]);
    one.generation = first.try_recv().unwrap().generation;
    assert_eq!(one.generation, 2);
    assert_eq!(
        bench.group.may_commit(one.whom(), 2, bench.now),
        Err(ErrorCode::REBALANCE_IN_PROGRESS)
    );
    assert_eq!(
        bench.sync(&one, &[(&one, "all")]).try_recv().unwrap().assignment,
        "all"
    );
    assert_eq!(bench.group.may_commit(one.whom(), 2, bench.now), Ok(()));
    assert_eq!(
        bench.group.may_commit(one.whom(), 1, bench.now),
        Err(ErrorCode::ILLEGAL_GENERATION)
    );
    let nobody = Whom {
        member: "",
        instance: None,
    };
    assert_eq!(
        bench.group.may_commit(nobody, -1, bench.now),
        Err(ErrorCode::UNKNOWN_MEMBER_ID)
    );
    assert_eq!(bench.group.leave(one.whom(), bench.now), Ok(()));
    assert_eq!(bench.group.may_commit(nobody, -1, bench.now), Ok(()));
}

#[test]
fn a_leader_that_hands_out_nothing_is_left_out() {
    let mut bench = Bench::new();
    let (mut one, mut two) = bench.two();
    let mut answers = [bench.join(&mut one, &["a", "b"]), bench.join(&mut two, &["a"])];
    let told = answers.each_mut().map(|answer| answer.try_recv().unwrap());
    let (leader, mut other) = match told[0].leader == one.id {
        true => (one, two),
        false => (two, one),
    };
    other.generation = told[0].generation;
    let mut waits = bench.sync(&other, &[]);
    for _ in 0..8 {
        bench.wait(8_000);
        let leader = Seat {
            generation: 2,
            ..leader.clone()
        };
        let _ = bench.beat(&leader);
    }
    assert_eq!(waits.try_recv().unwrap().error, ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(bench.group.len(), 1);
}

#[test]
fn a_member_with_a_name_comes_back_unnoticed() {
    let mut bench = Bench::new();
    let named = |name: &str| Seat {
        instance: Some(name.to_owned()),
        ..Seat::default()
    };
    let (mut one, mut two) = (named("one"), named("two"));
    let mut answers = [bench.ask(&one, &["a"], 9), bench.ask(&two, &["a"], 9)];
    bench.wait(300);
    let told = answers.each_mut().map(|answer| answer.try_recv().unwrap());
    (one.id, two.id) = (told[0].member.clone(), told[1].member.clone());
    (one.generation, two.generation) = (1, 1);
    let (leader, other) = match told[0].leader == one.id {
        true => (one, two),
        false => (two, one),
    };
    let mut waits = bench.sync(&other, &[]);
    drop(bench.sync(&leader, &[(&leader, "x"), (&other, "y")]));
    assert_eq!(waits.try_recv().unwrap().assignment, "y");
    for version in [9, 5] {
        let again = Seat {
            id: String::new(),
            ..leader.clone()
        };
        let told = bench.ask(&again, &["a"], version).try_recv().unwrap();
        assert_eq!(
            (told.error, told.generation, told.skips_assignment),
            (ErrorCode::NONE, 1, version == 9)
        );
        assert_eq!(told.leader == told.member, version == 9);
        assert_eq!(bench.group.state(), State::Stable);
        let now = Seat {
            id: told.member,
            ..leader.clone()
        };
        assert_eq!(bench.sync(&now, &[]).try_recv().unwrap().assignment, "x");
        assert_eq!(bench.beat(&now), Ok(()));
    }
    assert_eq!(bench.beat(&leader), Err(ErrorCode::FENCED_INSTANCE_ID));
    assert_eq!(bench.beat(&other), Ok(()));
}

#[test]
fn what_does_not_fit_is_refused() {
    let mut bench = Bench::new();
    bench.two();
    let told = bench.ask(&Seat::default(), &["z"], 9).try_recv().unwrap();
    assert_eq!(told.error, ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
    let unknown = Seat {
        id: "nobody".into(),
        ..Seat::default()
    };
    let told = bench.ask(&unknown, &["a"], 9).try_recv().unwrap();
    assert_eq!(told.error, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(bench.group.state(), State::Stable);
}

#[test]
fn a_restored_group_accepts_commits_and_resumes_its_rebalance() {
    let mut bench = Bench::new();
    let (one, two) = bench.two();
    let stored = bench.group.stored();
    bench.group = Group::restore(stored.clone(), bench.now);
    assert_eq!(bench.group.stored(), stored);
    assert_eq!(bench.sync(&two, &[]).try_recv().unwrap().assignment, "y");

    drop(bench.join(&mut Seat::default(), &["a"]));
    bench.group = Group::restore(bench.group.stored(), bench.now);
    assert_eq!(bench.group.may_commit(one.whom(), 1, bench.now), Ok(()));
    assert_eq!(
        (bench.beat(&two), bench.group.len()),
        (Err(ErrorCode::REBALANCE_IN_PROGRESS), 2)
    );
    bench.wait(10_000);
    assert_eq!(bench.group.state(), State::Empty);
}
