//! Tests the MQTT benchmarks against a stub broker.

mod stub;

use std::net::TcpListener;
use std::time::Duration;

use mainstem_load::idle::{Idle, Protocol};
use mainstem_load::mqtt::{Flow, Qos};
use mainstem_load::progress::Progress;
use mainstem_load::{Stop, Target};

use self::stub::Fault;

fn flow(publishers: usize, subscribers: usize, qos: Qos) -> Flow {
    Flow {
        publishers,
        subscribers,
        qos,
        window: 10,
        topic: "test".to_owned(),
        payload_bytes: 100,
        stop: Stop::AfterMessages(1000),
    }
}

fn error_of(flow: &Flow, target: &Target) -> String {
    format!("{:#}", flow.run(target, &Progress::hidden()).unwrap_err())
}

#[test]
fn every_delivery_is_counted() {
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
        for (publishers, subscribers, deliveries) in
            [(1, 1, 1000), (1, 20, 20_000), (2, 4, 4000), (4, 2, 4000)]
        {
            let flow = flow(publishers, subscribers, qos);
            let report = flow.run(&stub::start(Fault::None), &Progress::hidden()).unwrap();
            let counted = (report.published, report.count, report.lost, report.surplus);
            assert_eq!(counted, (1000 * publishers as u64, deliveries, 0, 0), "{report}");
        }
    }
}

#[test]
fn connack_refusal_is_reported() {
    assert_eq!(
        error_of(&flow(1, 1, Qos::AtMostOnce), &stub::start(Fault::RefuseLogin)),
        "the broker refused the connection: not authorized (CONNACK with code 5)"
    );
}

#[test]
fn connect_error_names_the_address() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = listener.local_addr().unwrap().to_string();
    drop(listener);
    let target = Target {
        addresses: vec![url.parse().unwrap()],
        server_pids: vec![],
    };
    let text = error_of(&flow(1, 1, Qos::AtMostOnce), &target);
    let expected = format!("connection 1 of 1: cannot connect to {url}: Connection refused");
    assert!(text.starts_with(&expected), "{text}");
}

#[test]
fn disconnected_subscriber_fails_the_run() {
    for qos in [Qos::AtMostOnce, Qos::AtLeastOnce] {
        let text = error_of(&flow(1, 2, qos), &stub::start(Fault::DisconnectSubscriber));
        assert!(text.starts_with("subscriber "), "{text}");
    }
}

#[test]
fn idle_connections_are_held() {
    let idle = Idle {
        protocol: Protocol::Mqtt,
        connections: 300,
        duration: Duration::from_millis(10),
        subject: "test".to_owned(),
    };
    let report = idle.run(&stub::start(Fault::None), &Progress::hidden()).unwrap();
    assert_eq!((report.idle.unwrap().held, report.lost), (300, 0));
}
