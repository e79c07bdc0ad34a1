use proptest::prelude::*;
use wire_kafka::messages::TopicPartitions;

use super::*;

const SESSION: Duration = Duration::from_secs(45);

/// A client that sends all fields in every heartbeat. A topic's name is its partition count.
#[derive(Clone)]
struct Consumer(Beat);

impl Consumer {
    fn new(member: &str, topics: &[&str]) -> Self {
        Self(Beat {
            member: member.to_owned(),
            rebalance_timeout_ms: 10_000,
            topics: Some(topics.iter().map(|name| (*name).to_owned()).collect()),
            owned: Some(Vec::new()),
            ..Beat::default()
        })
    }

    fn heartbeat(&mut self, group: &mut AssignedGroup, now: Instant) -> Result<(), ErrorCode> {
        let topic = |name: &String| ([name.parse().unwrap(); 16], name.parse().unwrap());
        let resolve = &|wanted: &Subscription| Ok(wanted.names.iter().map(topic).collect());
        let context = HeartbeatContext {
            caller: Caller::default(),
            now,
            session: SESSION,
            resolve,
        };
        let response = group
            .heartbeat(self.0.clone(), &context)
            .map_err(|(error, _)| error)?;
        self.0.epoch = response.epoch;
        self.0.owned = response.assignment.map(|assignment| assignment.topics);
        Ok(())
    }

    fn owned(&self) -> Vec<(u8, i32)> {
        let one = |topic: &TopicPartitions| {
            topic
                .partitions
                .iter()
                .map(|number| (topic.id[0], *number))
                .collect::<Vec<_>>()
        };
        self.0.owned.iter().flatten().flat_map(one).collect()
    }
}

fn stabilize(group: &mut AssignedGroup, all: &mut [Consumer], now: Instant) {
    for _ in 0..5 {
        all.iter_mut().for_each(|one| one.heartbeat(group, now).unwrap());
    }
    assert_eq!(group.state(), "Stable");
}

fn stable_two_member_group(change: impl Fn(&mut Beat)) -> (AssignedGroup, Vec<Consumer>, Instant) {
    let mut group = AssignedGroup::default();
    let now = Instant::now();
    let mut all = vec![Consumer::new("a", &["12"]), Consumer::new("b", &["12"])];
    all.iter_mut().for_each(|one| change(&mut one.0));
    stabilize(&mut group, &mut all, now);
    (group, all, now)
}

#[test]
fn new_member_causes_minimal_moves() {
    let (mut group, mut all, now) = stable_two_member_group(|_| ());
    let before = all.clone();
    all.push(Consumer::new("c", &["12"]));
    stabilize(&mut group, &mut all, now);
    assert!(all.iter().all(|one| one.owned().len() == 4));
    for (before, after) in before.iter().zip(&all) {
        assert!(
            after
                .owned()
                .iter()
                .all(|partition| before.owned().contains(partition))
        );
        assert_eq!(
            group.may_commit(&after.0.member, before.0.epoch),
            Err(ErrorCode::STALE_MEMBER_EPOCH)
        );
        assert_eq!(group.may_commit(&after.0.member, after.0.epoch), Ok(()));
    }
}

#[test]
fn range_assignor_gives_contiguous_partitions() {
    let (_, all, _) = stable_two_member_group(|request| request.assignor = Some("range".to_owned()));
    assert_eq!(
        all[1].owned(),
        (6..12).map(|number| (12, number)).collect::<Vec<_>>()
    );
}

#[test]
fn static_member_regains_its_assignment() {
    let (mut group, mut all, now) =
        stable_two_member_group(|request| request.instance = Some(request.member.clone()));
    let had = all[0].owned();
    let epoch = group.epoch;
    let mut again = Consumer::new("z", &["12"]);
    again.0.instance = Some("a".to_owned());
    assert_eq!(
        again.heartbeat(&mut group, now),
        Err(ErrorCode::UNRELEASED_INSTANCE_ID)
    );
    all[0].0.epoch = STATIC_LEAVE_EPOCH;
    all.iter_mut()
        .for_each(|one| one.heartbeat(&mut group, now).unwrap());
    again.heartbeat(&mut group, now).unwrap();
    assert_eq!((again.owned(), group.epoch), (had, epoch));
}

#[test]
fn members_expire_on_session_or_revocation_timeout() {
    let (mut group, mut all, now) = stable_two_member_group(|_| ());
    for later in [SESSION / 2, SESSION] {
        all[0].heartbeat(&mut group, now + later).unwrap();
    }
    assert_eq!(all[0].owned().len(), 12);
    let mut new = Consumer::new("c", &["12"]);
    let now = now + SESSION;
    new.heartbeat(&mut group, now).unwrap();
    all[0].heartbeat(&mut group, now).unwrap();
    new.heartbeat(&mut group, now + Duration::from_secs(10)).unwrap();
    assert_eq!((new.owned().len(), group.len()), (12, 1));
}

#[test]
fn refused_join_leaves_the_group_unchanged() {
    let (mut group, _, now) = stable_two_member_group(|_| ());
    let mut refused = |change: fn(&mut Beat)| {
        let mut new = Consumer::new("c", &["12"]);
        change(&mut new.0);
        new.heartbeat(&mut group, now).unwrap_err()
    };
    assert_eq!(
        refused(|request| request.pattern = Some("a)(b".into())),
        ErrorCode::INVALID_REGULAR_EXPRESSION
    );
    assert_eq!(
        refused(|request| request.assignor = Some("x".into())),
        ErrorCode::UNSUPPORTED_ASSIGNOR
    );
    assert_eq!(
        refused(|request| request.topics = None),
        ErrorCode::INVALID_REQUEST
    );
    assert_eq!(refused(|request| request.epoch = 1), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!((group.len(), group.state()), (2, "Stable"));
}

proptest! {
    #[test]
    fn no_partition_has_two_owners_and_each_gets_one(steps in prop::collection::vec((0..4_usize, 0..9_usize), 0..80)) {
        let wishes: [&[&str]; 3] = [&["3"], &["7"], &["3", "7"]];
        let mut group = AssignedGroup::default();
        let now = Instant::now();
        let mut all = ["a", "b", "c", "d"].map(|member| Consumer::new(member, wishes[2]));
        let mut stored = group.to_stored();
        for (who, what) in steps {
            let one = &mut all[who];
            match what {
                0..3 => one.0.topics = Consumer::new("", wishes[what]).0.topics,
                // The response is lost.
                3 => one.clone().heartbeat(&mut group, now).unwrap(),
                4 if one.0.epoch > 0 => {
                    one.0.epoch = LEAVE_EPOCH;
                    one.heartbeat(&mut group, now).unwrap();
                    one.0.epoch = JOIN_EPOCH;
                }
                5 => group = AssignedGroup::restore(stored.clone(), now, SESSION).unwrap(),
                _ => one.heartbeat(&mut group, now).unwrap(),
            }
            if std::mem::take(&mut group.is_changed) {
                stored = group.to_stored();
            }
            prop_assert_eq!(&group.to_stored(), &stored);
            let owned: Vec<_> = all.iter().flat_map(Consumer::owned).collect();
            prop_assert_eq!(owned.len(), owned.iter().collect::<BTreeSet<_>>().len());
        }
        all.iter_mut().for_each(|one| one.0.topics = Consumer::new("", wishes[2]).0.topics);
        stabilize(&mut group, &mut all, now);
        let mut counts = all.map(|one| one.owned().len());
        counts.sort_unstable();
        prop_assert_eq!(counts, [2, 2, 3, 3]);
    }
}
