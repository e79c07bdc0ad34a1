//! Tests all benchmarks against stub brokers.
#![allow(clippy::unwrap_used)]

mod amqp;
mod mqtt;
mod streams;
mod stub;

use std::time::Duration;

use mainstem_load::flow::{DEFAULT_WINDOW_BYTES, Flow, Subjects};
use mainstem_load::idle::{Idle, Protocol};
use mainstem_load::job::Job;
use mainstem_load::latency::FixedRateLatency;
use mainstem_load::progress::Progress;
use mainstem_load::request::RequestReply;
use mainstem_load::{Background, Stop};

use crate::stub::Fault;

fn flow(publishers: usize, subscribers: usize) -> Flow {
    Flow {
        publishers,
        subscribers,
        subjects: Subjects::Pairs,
        queue_groups: 0,
        subject: "test".to_owned(),
        subjects_per_publisher: 1,
        distinct_subscription_ids: false,
        payload_bytes: 100,
        stop: Stop::AfterMessages(1000),
        batch_bytes: 4096,
        window_bytes: DEFAULT_WINDOW_BYTES,
        background: Background::NONE,
    }
}

fn check_flow(flow: &Flow, deliveries: u64) {
    let report = flow.run(&stub::start(Fault::None), &Progress::hidden()).unwrap();
    let counted = (report.published, report.count, report.lost, report.surplus);
    assert_eq!(
        counted,
        (1000 * flow.publishers as u64, deliveries, 0, 0),
        "{report}"
    );
    assert!(report.broker.is_some());
    report.check().unwrap();
}

#[test]
fn every_delivery_is_counted() {
    check_flow(&flow(1, 1), 1000);
    check_flow(&flow(1, 20), 20_000);
    check_flow(&flow(3, 3), 3000);
    check_flow(&flow(2, 4), 4000);
    check_flow(&flow(4, 2), 4000);
    check_flow(
        &Flow {
            subjects: Subjects::One,
            ..flow(2, 3)
        },
        6000,
    );
    check_flow(
        &Flow {
            subjects_per_publisher: 7,
            distinct_subscription_ids: true,
            ..flow(2, 4)
        },
        4000,
    );
    check_flow(
        &Flow {
            background: Background {
                subscriptions: 2500,
                connections: 2,
            },
            ..flow(1, 1)
        },
        1000,
    );
}

#[test]
fn a_small_window_does_not_block() {
    check_flow(
        &Flow {
            window_bytes: 500,
            ..flow(1, 2)
        },
        2000,
    );
}

#[test]
fn publishers_connect_to_the_sender_address() {
    let mut target = stub::start_nodes(2, Fault::None);
    let mut sender = target.addresses.pop().unwrap();
    let job = Job::Flow(flow(1, 2));
    let report = job
        .run_from(sender.clone(), &target, &Progress::hidden())
        .unwrap();
    assert_eq!((report.count, report.lost), (2000, 0));
    sender.port = 0;
    assert!(job.run_from(sender, &target, &Progress::hidden()).is_err());
}

#[test]
fn without_subscribers_messages_are_counted() {
    check_flow(&flow(2, 0), 2000);
}

#[test]
fn timed_stop_sends_only_complete_messages() {
    let flow = Flow {
        stop: Stop::After(Duration::from_millis(100)),
        ..flow(2, 2)
    };
    let report = flow.run(&stub::start(Fault::None), &Progress::hidden()).unwrap();
    assert!(report.published > 0);
    assert_eq!(
        (report.count, report.lost, report.surplus),
        (report.published, 0, 0)
    );
}

#[test]
fn disconnected_subscriber_fails_the_run() {
    let error = flow(1, 2)
        .run(&stub::start(Fault::DisconnectSubscriber), &Progress::hidden())
        .unwrap_err();
    let text = format!("{error:#}");
    assert!(text.starts_with("subscriber "), "{text}");
}

#[test]
fn server_errors_are_reported() {
    let error = flow(1, 1)
        .run(&stub::start(Fault::RefuseLogin), &Progress::hidden())
        .unwrap_err();
    assert_eq!(
        format!("{error:#}"),
        "the server answered -ERR 'Authorization Violation'"
    );
}

#[test]
fn requests_are_answered() {
    let requests = RequestReply {
        requesters: 3,
        responders: 1,
        subject: "test".to_owned(),
        payload_bytes: 100,
        stop: Stop::AfterMessages(50),
        background: Background::NONE,
    };
    let report = requests
        .run(&stub::start(Fault::None), &Progress::hidden())
        .unwrap();
    assert_eq!((report.count, report.latency.unwrap().samples), (150, 150));
}

#[test]
fn fixed_rate_run_delivers_every_message() {
    let benchmark = FixedRateLatency {
        publishers: 2,
        subscribers: 3,
        subject: "test".to_owned(),
        payload_bytes: 16,
        rate: 10_000,
        stop: Stop::AfterMessages(200),
        background: Background::NONE,
    };
    let report = benchmark
        .run(&stub::start(Fault::None), &Progress::hidden())
        .unwrap();
    assert_eq!((report.published, report.count, report.lost), (400, 1200, 0));
    assert_eq!(
        (
            report.latency.unwrap().samples,
            report.send_delay.unwrap().samples
        ),
        (1200, 400)
    );
}

#[test]
fn idle_connections_are_held() {
    let idle = Idle {
        protocol: Protocol::Nats,
        connections: 300,
        duration: Duration::from_millis(10),
        subject: "test".to_owned(),
    };
    let report = idle.run(&stub::start(Fault::None), &Progress::hidden()).unwrap();
    let held = report.idle.unwrap();
    assert_eq!((held.opened, held.held, report.lost), (300, 300, 0));
    assert!(held.resident_bytes_each.is_some());
}
