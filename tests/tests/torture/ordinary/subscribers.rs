//! Subscribers that come and go. They are owed nothing, but must not disturb the publishers or receive the past.

use std::thread::Scope;
use std::time::{Duration, Instant};

use anyhow::Result;
use mainstem_tests::protocols::{Endpoint, Protocol};
use mainstem_tests::random::Random;

use super::Run;

pub fn start<'scope>(scope: &'scope Scope<'scope, '_>, run: &'scope Run) {
    for protocol in [Protocol::Mqtt, Protocol::Stomp, Protocol::Amqp10] {
        run.spawn(scope, format!("{protocol} subscriber"), move |node, random| {
            visit(run, node, protocol, random)
        });
    }
}

fn visit(run: &Run, node: &Endpoint, protocol: Protocol, random: &mut Random) -> Result<()> {
    let mut client = node.connect(protocol)?;
    let subscribed_at = Instant::now();
    client.subscribe("work.>")?;
    let stay = Duration::from_millis(random.within(200..2000));
    while subscribed_at.elapsed() < stay {
        let Some(message) = client.poll(stay)? else { break };
        let mut ledger = run.ledger.lock();
        // A live message can arrive after its acknowledgement, and so can a Kafka record, which is forwarded later.
        let is_past = ledger
            .accepted_before(&message.body, subscribed_at)
            .is_some_and(|publisher| publisher != Protocol::Kafka.to_string());
        if is_past && protocol == Protocol::Mqtt {
            ledger.report("an MQTT subscription got a message that was acknowledged before it".to_owned());
        }
    }
    Ok(())
}
