//! Publish outcomes go only to the frontend that published.

use std::sync::{Arc, OnceLock};

use mainstem_storage::LogStore;
use mainstem_streams::{Error, FrontId};

use crate::common::Bench;
use crate::common::gate::Gate;

#[tokio::test]
async fn each_front_is_told_of_its_own_publishes() {
    let bench = Bench::new().await;
    bench.stream("S", |_| {}).await;
    let fronts = [FrontId::NATS, FrontId::MQTT, FrontId::MQTT, FrontId::NATS];
    let sent: Vec<_> = fronts
        .iter()
        .cycle()
        .take(100)
        .map(|front| (*front, bench.send_of(*front, "S", "S.a", "x", Default::default())))
        .collect();
    for (seq, (front, number)) in (1..).zip(sent) {
        assert_eq!(bench.outlet.outcome(number).await.unwrap().seq, seq);
        assert_eq!(bench.outlet.told(number), Some(front));
    }
}

#[tokio::test]
async fn a_stream_without_acknowledgements_is_one_for_clients_of_nats_only() {
    let bench = Bench::new().await;
    bench.stream("S", |config| config.no_ack = true).await;
    let silent = bench.send("S", "S.a", "x", Default::default());
    let told = bench.send_of(FrontId::MQTT, "S", "S.a", "x", Default::default());
    assert_eq!(bench.outlet.outcome(told).await.unwrap().seq, 2);
    assert_eq!(bench.outlet.told(silent), None);
}

#[tokio::test]
async fn who_can_not_stop_waiting_is_told_that_nobody_knows() {
    let gate = OnceLock::new();
    let bench = Bench::simulated(|log| Arc::clone(gate.get_or_init(|| Gate::new(log))) as Arc<dyn LogStore>);
    let bench = bench.await;
    bench.stream("S", |_| {}).await;
    bench.publish("S", "S.a", "x").await.unwrap();
    gate.get().unwrap().fail();
    let left = bench.send("S", "S.a", "y", Default::default());
    let told = bench.send_of(FrontId::MQTT, "S", "S.a", "y", Default::default());
    assert_eq!(bench.outlet.outcome(told).await, Err(Error::OutcomeUnknown));
    // The next publish is refused. By then, all earlier outcomes have been reported.
    let refused = bench.publish("S", "S.a", "z").await;
    assert_eq!(refused, Err(Error::NotAvailable));
    assert_eq!(bench.outlet.told(left), None);
}
