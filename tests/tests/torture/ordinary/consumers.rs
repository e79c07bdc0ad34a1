//! The destinations of `resources.yaml`, and the readers of those without a delivery limit. The others have [`workers`].

use std::thread::Scope;
use std::time::{Duration, Instant};

use anyhow::Result;
use mainstem_tests::protocols::{Endpoint, Protocol};
use mainstem_tests::random::Random;

use super::ledger::{Destination, Exit, Feed, Ledger};
use super::{Run, workers};

pub const PULL: &str = "pull";
pub const PUSH: &str = "push";
pub const AMQP: &str = "amqp";
pub const AMQP10: &str = "amqp10";
pub const STOMP: &str = "stomp";
pub const SHARE: &str = "share";
pub const MQTT: &str = "mqtt";
pub const UNCONFIRMED: &str = "unconfirmed";
/// A queue without consumers, whose messages expire or exceed its length limit.
const LIMITED: &str = "limited";
const SOURCED: &str = "sourced";
const TRANSFORMED: &str = "transformed";
const REPUBLISHED: &str = "republished";

pub const DESTINATIONS: [Destination; 12] = [
    work(PULL, Exit::MaxDeliver { attempts: 3 }),
    work(PUSH, Exit::MaxDeliver { attempts: 3 }),
    work(AMQP, Exit::DeadLetter { attempts: 2 }),
    work(AMQP10, Exit::DeadLetter { attempts: 2 }),
    work(STOMP, Exit::DeadLetter { attempts: 2 }),
    work(SHARE, Exit::DeadLetter { attempts: 2 }),
    work(LIMITED, Exit::DeadLetter { attempts: 0 }),
    work(MQTT, Exit::Never),
    work(SOURCED, Exit::Never),
    work(REPUBLISHED, Exit::Never),
    Destination {
        name: TRANSFORMED,
        feed: Feed::Transformed,
        exit: Exit::Never,
    },
    Destination {
        name: UNCONFIRMED,
        feed: Feed::Unconfirmed,
        exit: Exit::Never,
    },
];

const POLL_TIMEOUT: Duration = Duration::from_secs(1);

const fn work(name: &'static str, exit: Exit) -> Destination {
    let feed = Feed::Work;
    Destination { name, feed, exit }
}

pub fn start<'scope>(scope: &'scope Scope<'scope, '_>, run: &'scope Run) {
    workers::start(scope, run);
    for (destination, protocol) in [
        (MQTT, Protocol::Mqtt),
        (SOURCED, Protocol::Nats),
        (TRANSFORMED, Protocol::Nats),
        (REPUBLISHED, Protocol::Amqp10),
        (UNCONFIRMED, Protocol::Amqp),
    ] {
        run.spawn(scope, format!("{destination} reader"), move |node, random| {
            let record = |ledger: &mut Ledger, body: &str| ledger.settle(destination, body);
            read(run, node, protocol, destination, random, record)
        });
    }
    for destination in [AMQP, AMQP10, STOMP, SHARE, LIMITED] {
        let name = format!("{destination}-dead");
        let protocol = if destination == SHARE {
            Protocol::Kafka
        } else {
            Protocol::Amqp
        };
        run.spawn(scope, format!("{name} reader"), move |node, random| {
            let record = |ledger: &mut Ledger, body: &str| ledger.dead_letter(destination, body);
            read(run, node, protocol, &name, random, record)
        });
    }
}

/// Reads and acknowledges for some seconds, and then drops the connection.
fn read(
    run: &Run,
    node: &Endpoint,
    protocol: Protocol,
    name: &str,
    random: &mut Random,
    record: impl Fn(&mut Ledger, &str),
) -> Result<()> {
    // Only the NATS client uses the filter, for the name of its consumer's stream.
    let filter = if name == SOURCED { "COPY.>" } else { "SALES.>" };
    let mut client = node.resume(protocol, name, filter)?;
    let leave_at = Instant::now() + Duration::from_secs(random.within(2..10));
    // The Kafka client stays, because a new one starts at offset 0.
    while !run.is_over() && (protocol == Protocol::Kafka || Instant::now() < leave_at) {
        if let Some(message) = client.poll(POLL_TIMEOUT)? {
            record(&mut run.ledger.lock(), &message.body);
        }
    }
    Ok(())
}
