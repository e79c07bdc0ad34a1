//! Tests the AMQP benchmarks against a stub broker.

mod stub;

use std::time::Duration;

use mainstem_load::Stop;
use mainstem_load::amqp::{ConfirmLatency, Flow, IdleQueues, QueueSpec};
use mainstem_load::progress::Progress;

use self::stub::Fault;

fn queue_spec() -> QueueSpec {
    QueueSpec {
        name: "test".to_owned(),
        is_transient: false,
        queue_type: Some("quorum".to_owned()),
    }
}

fn flow(queues: usize, is_fanout: bool, window: u32) -> Flow {
    Flow {
        queues,
        is_fanout,
        spec: queue_spec(),
        window,
        is_auto_ack: false,
        is_amqp10: false,
        payload_bytes: 100,
        stop: Stop::AfterMessages(1000),
    }
}

fn error_of(fault: Fault) -> String {
    let flow = flow(2, true, 10);
    format!(
        "{:#}",
        flow.run(&stub::start(fault), &Progress::hidden()).unwrap_err()
    )
}

#[test]
fn every_delivery_is_counted() {
    for (queues, is_fanout, window, published, deliveries) in [
        (1, false, 10, 1000, 1000),
        (1, false, 0, 1000, 1000),
        (3, false, 10, 3000, 3000),
        (20, true, 10, 1000, 20_000),
    ] {
        let flow = flow(queues, is_fanout, window);
        let report = flow.run(&stub::start(Fault::None), &Progress::hidden()).unwrap();
        let counted = (report.published, report.count, report.lost, report.surplus);
        assert_eq!(counted, (published, deliveries, 0, 0), "{report}");
    }
}

#[test]
fn broker_errors_are_reported() {
    assert_eq!(
        error_of(Fault::RefuseLogin),
        "authentication failed: waiting for connection.tune: the broker refused: ACCESS_REFUSED"
    );
    assert_eq!(
        error_of(Fault::Nack),
        "publishing: the broker rejected a message (basic.nack)"
    );
    let text = error_of(Fault::DisconnectConsumer);
    assert!(text.starts_with("consumer "), "{text}");
}

#[test]
fn each_confirm_is_timed() {
    let confirm_latency = ConfirmLatency {
        spec: queue_spec(),
        payload_bytes: 1,
        stop: Stop::AfterMessages(50),
    };
    let report = confirm_latency
        .run(&stub::start(Fault::None), &Progress::hidden())
        .unwrap();
    assert_eq!((report.count, report.latency.unwrap().samples), (50, 50));
}

#[test]
fn idle_queues_are_declared_and_deleted() {
    let idle_queues = IdleQueues {
        queues: 600,
        spec: queue_spec(),
        duration: Duration::from_millis(10),
    };
    let report = idle_queues
        .run(&stub::start(Fault::None), &Progress::hidden())
        .unwrap();
    assert_eq!((report.idle.unwrap().held, report.lost), (600, 0));
}
