//! Tests the JetStream benchmarks against stub servers, standalone and clustered.

use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command};
use std::time::Duration;

use mainstem_load::flow::{DEFAULT_WINDOW_BYTES, Flow, Subjects};
use mainstem_load::jetstream::{JetStreamBenchmark, Limits, Pacing, Work};
use mainstem_load::progress::Progress;
use mainstem_load::report::Report;
use mainstem_load::{Background, Stop, Target};

use crate::stub::{self, Fault};

fn run(work: Work, stop: Stop, target: &Target) -> Report {
    let stored = JetStreamBenchmark {
        work,
        payload_bytes: 100,
        in_memory: false,
        replicas: 3,
        stop,
    };
    stored.run(target, &Progress::hidden()).unwrap()
}

fn publish(pacing: Pacing, streams: usize) -> Work {
    Work::Publish {
        publishers: 4,
        pacing,
        streams,
        subjects: 1,
        limits: Limits::default(),
    }
}

#[test]
fn acknowledged_messages_are_counted_on_all_nodes() {
    let target = stub::start_nodes(3, Fault::None);
    let work = publish(Pacing::Outstanding(50), 1);
    let report = run(work, Stop::AfterMessages(500), &target);
    assert_eq!((report.published, report.count, report.lost), (2000, 2000, 0));
    assert_eq!(report.broker.unwrap().nodes, 3);
    assert!(report.streams.is_none());
}

#[test]
fn a_fixed_rate_is_kept() {
    let target = stub::start_nodes(3, Fault::None);
    let work = publish(Pacing::Rate(2000), 20);
    let report = run(work, Stop::After(Duration::from_millis(500)), &target);
    assert_eq!((report.published, report.count, report.lost), (1000, 1000, 0));
    assert!(report.seconds > 0.45, "{report}");
    assert_eq!(report.send_delay.as_ref().unwrap().samples, 1000);
    assert_eq!(report.streams.as_ref().unwrap().created, 20);
    assert!(report.refused.is_none());
}

#[test]
fn refused_and_unacknowledged_publishes_count_as_lost() {
    let target = stub::start(Fault::LoseStreamPublishes);
    let work = publish(Pacing::Rate(10_000), 1);
    let report = run(work, Stop::AfterMessages(25), &target);
    assert_eq!((report.published, report.count, report.lost), (100, 80, 20));
    let refused = report.refused.unwrap();
    assert_eq!(refused.count, 10);
    assert!(refused.first.contains("503"), "{refused:?}");
}

#[test]
fn idle_streams_are_created_and_counted() {
    let target = stub::start_nodes(3, Fault::None);
    let work = Work::IdleStreams { streams: 250 };
    let report = run(work, Stop::After(Duration::from_millis(100)), &target);
    let streams = report.streams.unwrap();
    assert_eq!((report.count, streams.created, streams.put_off), (250, 250, 0));
}

#[test]
fn subscribers_on_all_nodes_receive_every_message() {
    let flow = Flow {
        publishers: 1,
        subscribers: 7,
        subjects: Subjects::One,
        queue_groups: 0,
        subject: "test".to_owned(),
        subjects_per_publisher: 1,
        distinct_subscription_ids: false,
        payload_bytes: 100,
        stop: Stop::AfterMessages(500),
        batch_bytes: 4096,
        window_bytes: DEFAULT_WINDOW_BYTES,
        background: Background::NONE,
    };
    let target = stub::start_nodes(3, Fault::None);
    let report = flow.run(&target, &Progress::hidden()).unwrap();
    assert_eq!((report.published, report.count, report.surplus), (500, 3500, 0));
}

/// A dummy process for the benchmark to kill; killed on drop otherwise.
struct Victim(Child);

impl Victim {
    fn start() -> Self {
        Self(Command::new("sleep").arg("60").spawn().unwrap())
    }
}

impl Drop for Victim {
    fn drop(&mut self) {
        // Errors are ignored: the benchmark may already have killed the process.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn leader_is_killed_and_failover_gap_is_measured() {
    let mut victims = [0; 3].map(|_| Victim::start());
    let target = Target {
        server_pids: victims.iter().map(|victim| victim.0.id()).collect(),
        ..stub::start_nodes(3, Fault::LoseStreamPublishes)
    };
    let report = run(Work::KillLeader, Stop::After(Duration::from_millis(600)), &target);
    const SIGKILL: i32 = 9;
    assert_eq!(victims[2].0.wait().unwrap().signal(), Some(SIGKILL));
    for victim in &mut victims[..2] {
        assert!(victim.0.try_wait().unwrap().is_none());
    }
    let gap = report.gap.unwrap();
    // A message that is not acknowledged is sent again after 250 ms.
    assert!((250_000_000..5_000_000_000).contains(&gap.longest_ns), "{gap:?}");
    assert!(gap.sent_again > 0);
}

#[test]
fn stream_creation_is_retried_after_temporary_errors() {
    let target = stub::start(Fault::TemporaryApiError);
    let work = Work::IdleStreams { streams: 250 };
    let report = run(work, Stop::After(Duration::from_millis(100)), &target);
    let streams = report.streams.unwrap();
    assert_eq!(streams.created, 250);
    assert!(streams.put_off > 0);
}
