//! Publish outcomes go only to the frontend that published.

use std::sync::{Arc, OnceLock};

use mainstem_storage::LogStore;
use mainstem_streams::{Error, FrontId};

use crate::common::Harness;
use crate::common::gate::GatedLog;

#[tokio::test]
async fn each_frontend_gets_its_own_outcomes() {
    let harness = Harness::new().await;
    harness.create_stream("S", |_| {}).await;
    let fronts = [FrontId::NATS, FrontId::MQTT, FrontId::MQTT, FrontId::NATS];
    let sent: Vec<_> = fronts
        .iter()
        .cycle()
        .take(100)
        .map(|front| {
            (
                *front,
                harness.send_from(*front, "S", "S.a", "x", Default::default()),
            )
        })
        .collect();
    for (seq, (front, number)) in (1..).zip(sent) {
        assert_eq!(harness.recorder.outcome(number).await.unwrap().seq, seq);
        assert_eq!(harness.recorder.notified_front(number), Some(front));
    }
}

#[tokio::test]
async fn no_ack_applies_only_to_nats_publishers() {
    let harness = Harness::new().await;
    harness.create_stream("S", |config| config.no_ack = true).await;
    let silent = harness.send("S", "S.a", "x", Default::default());
    let mqtt = harness.send_from(FrontId::MQTT, "S", "S.a", "x", Default::default());
    assert_eq!(harness.recorder.outcome(mqtt).await.unwrap().seq, 2);
    assert_eq!(harness.recorder.notified_front(silent), None);
}

#[tokio::test]
async fn unknown_outcome_is_reported_to_mqtt_but_not_nats() {
    let gate = OnceLock::new();
    let harness =
        Harness::simulated(|log| Arc::clone(gate.get_or_init(|| GatedLog::new(log))) as Arc<dyn LogStore>);
    let harness = harness.await;
    harness.create_stream("S", |_| {}).await;
    harness.publish("S", "S.a", "x").await.unwrap();
    gate.get().unwrap().fail();
    let nats = harness.send("S", "S.a", "y", Default::default());
    let mqtt = harness.send_from(FrontId::MQTT, "S", "S.a", "y", Default::default());
    assert_eq!(harness.recorder.outcome(mqtt).await, Err(Error::OutcomeUnknown));
    // The next publish is refused. By then, all earlier outcomes have been reported.
    let refused = harness.publish("S", "S.a", "z").await;
    assert_eq!(refused, Err(Error::NotAvailable));
    assert_eq!(harness.recorder.notified_front(nats), None);
}
