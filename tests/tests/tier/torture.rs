//! Kills nodes and SeaweedFS under a producer, while a Kafka consumer and a NATS consumer read its topic from the start again and
//! again. `TORTURE_MINUTES` and `TORTURE_SEED` set the duration and the order of the kills.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use mainstem_tests::bucket::SeaweedFs;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::jetstream::Api;
use mainstem_tests::protocols::numbered::{Topic, number_of};
use mainstem_tests::protocols::{block_on, pause, retry};
use mainstem_tests::random::Random;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use mainstem_tests::watch;
use parking_lot::Mutex;
use serde_json::json;

use super::support::{
    MIB, TIERED, await_remote_bytes, config, kill, print_logs, start_again, start_cluster, topic_metric,
};
use crate::torture::env_or;

const STEP_RECORDS: u64 = 32;
/// The pause between a client's steps, passes or attempts.
const PACE: Duration = Duration::from_millis(50);
/// The records that must be acknowledged while a node is down, and again after it has returned.
const PROGRESS_RECORDS: u64 = 1000;
/// The time after which the NATS consumer takes a silent node for dead.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Run {
    /// The number of acknowledged records.
    acknowledged: AtomicU64,
    is_over: AtomicBool,
    /// These change when a node restarts.
    nats_addresses: Mutex<Vec<SocketAddr>>,
    nats_consumers: AtomicU64,
}

impl Run {
    fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    fn repeat(&self, mut step: impl FnMut() -> Result<()>) -> Result<()> {
        while !self.is_over.load(Ordering::SeqCst) {
            step()?;
            pause(PACE);
        }
        Ok(())
    }

    fn produce(&self, topic: &mut Topic) -> Result<()> {
        let first = self.acknowledged();
        topic.produce(first..first + STEP_RECORDS)?;
        self.acknowledged.store(first + STEP_RECORDS, Ordering::SeqCst);
        Ok(())
    }

    fn await_progress(&self) -> Result<()> {
        let wanted = self.acknowledged() + PROGRESS_RECORDS;
        retry(WAIT_TIMEOUT, || {
            ensure!(self.acknowledged() >= wanted, "the producer is stuck");
            Ok(())
        })
    }

    fn learn_addresses(&self, nodes: &[Server]) -> Result<()> {
        *self.nats_addresses.lock() = nodes.iter().map(Server::nats_address).collect::<Result<_>>()?;
        Ok(())
    }

    /// Reads the acknowledged messages from the start. Like a client's ordered consumer, it continues with a new consumer after a
    /// lost connection or delivery.
    fn check_with_nats(&self) -> Result<()> {
        let end = self.acknowledged();
        let mut next = 0;
        let mut deadline = Deadline::start();
        loop {
            let before = next;
            let Err(error) = self.consume(&mut next, end) else {
                return Ok(());
            };
            if next > before {
                deadline = Deadline::start();
            }
            ensure!(
                deadline.check().is_ok(),
                "the NATS consumer is stuck at {next}: {error:#}"
            );
            pause(PACE);
        }
    }

    /// Advances `next` to `end` with one consumer. Panics if that consumer skips, repeats or changes a message.
    fn consume(&self, next: &mut u64, end: u64) -> Result<()> {
        let number = self.nats_consumers.fetch_add(1, Ordering::SeqCst);
        let address = self.nats_addresses.lock()[number as usize % 3];
        let name = format!("c{number}");
        let config =
            json!({"ack_policy": "none", "deliver_policy": "by_start_sequence", "opt_start_seq": *next + 1});
        let mut api = block_on(RESPONSE_TIMEOUT, Api::login_at(address, ""))?;
        block_on(RESPONSE_TIMEOUT, api.consumer("t", &name, config))?;
        let mut deliveries = 0;
        while *next < end {
            let request = json!({"batch": (end - *next).min(500), "expires": 2_000_000_000_u64});
            let (messages, status) = block_on(RESPONSE_TIMEOUT, api.fetch("t", &name, request))?;
            ensure!(!messages.is_empty(), "status {status}");
            for message in messages {
                deliveries += 1;
                ensure!(message.ack_subject_field(4)? == deliveries, "a delivery was lost");
                assert_eq!(message.ack_subject_field(3)?, *next + 1, "the stream sequence");
                assert_eq!(number_of(&message.payload).ok(), Some(*next), "the payload");
                *next += 1;
            }
        }
        Ok(())
    }

    /// Kills one node at a time. SeaweedFS dies with it if it has taken objects since its last restart.
    fn inject_faults(&self, nodes: &mut [Server], store: &mut SeaweedFs) -> Result<()> {
        let end = Instant::now() + Duration::from_secs_f64(60.0 * env_or("TORTURE_MINUTES", 1.0_f64)?);
        let mut random = Random::new(env_or("TORTURE_SEED", 1_u64)?);
        await_remote_bytes(nodes, "t", MIB)?;
        let mut next_outage_bytes = 0;
        while Instant::now() < end {
            let victim = random.within(0..3) as usize;
            let remote_bytes = topic_metric(nodes, "remote_bytes", "t");
            let has_outage = remote_bytes >= next_outage_bytes;
            println!("killing n{victim}; SeaweedFS too: {has_outage}; {remote_bytes} bytes are remote");
            if has_outage {
                store.kill()?;
                next_outage_bytes = remote_bytes + 4 * MIB;
            }
            kill(&mut nodes[victim])?;
            self.await_progress()?;
            if has_outage {
                store.start_again()?;
            }
            start_again(&mut nodes[victim])?;
            self.learn_addresses(nodes)?;
            retry(WAIT_TIMEOUT, || watch::get_text(&nodes[victim], "/healthz"))?;
            self.await_progress()?;
        }
        Ok(())
    }
}

fn torture(nodes: &mut [Server], store: &mut SeaweedFs) -> Result<()> {
    let mut producer = Topic::create(nodes, "t", TIERED)?;
    let mut consumer = Topic::open(nodes, "t")?;
    let run = Run::default();
    run.learn_addresses(nodes)?;
    thread::scope(|scope| {
        let clients = [
            scope.spawn(|| run.repeat(|| run.produce(&mut producer))),
            scope.spawn(|| run.repeat(|| consumer.check(0..run.acknowledged()))),
            scope.spawn(|| run.repeat(|| run.check_with_nats())),
        ];
        let injected = run.inject_faults(nodes, store);
        run.is_over.store(true, Ordering::SeqCst);
        for client in clients {
            client.join().map_err(|_| anyhow!("a client panicked"))??;
        }
        injected
    })?;

    // The last pass reads almost everything from the bucket, through nodes with empty caches.
    let records = run.acknowledged();
    retry(3 * WAIT_TIMEOUT, || {
        await_remote_bytes(nodes, "t", (records * 1024).saturating_sub(3 * MIB))
    })?;
    for node in nodes.iter_mut() {
        kill(node)?;
        start_again(node)?;
    }
    run.learn_addresses(nodes)?;
    consumer.check(0..records)?;
    run.check_with_nats()?;
    println!("both consumers got all {records} records in order");
    Ok(())
}

#[test]
#[ignore = "needs SeaweedFS: make test-tier"]
fn consumers_get_every_acknowledged_record_while_nodes_and_the_bucket_are_killed() -> Result<()> {
    let mut store = SeaweedFs::start()?;
    let overrides = json!({"object_size": "1MiB", "memory": "32MiB"});
    let mut nodes = start_cluster(&config(store.settings(), overrides))?;
    torture(&mut nodes, &mut store).inspect_err(|_| print_logs(&nodes))
}
