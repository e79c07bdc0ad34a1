//! AMQP workload: each queue has one publisher and one reader, which move between nodes. Confirmed messages must arrive in
//! order, and a message acknowledged in a committed transaction must never be redelivered.
//!
//! The first queue's messages are also routed to a queue in which they expire immediately. Each of them must end up as a dead
//! letter.

use std::collections::{BTreeSet, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use mainstem_tests::amqp::{Client, Event, Login};
use mainstem_tests::random::Random;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpStream;

use crate::torture::run_state::{Findings, RunState, Violation, with_timeout};

const EXPIRING_QUEUE: &str = "dying";
const DEAD_LETTER_QUEUE: &str = "dead";
const QUEUE_COUNT: u64 = 3;
const LONG_LIVED_READER_QUEUE: usize = 2;
/// Maximum number of unconfirmed messages per publisher.
const MAX_UNCONFIRMED: u64 = 20;
const PREFETCH: u16 = 50;
/// Timeout for a response. The broker may wait several seconds for a new leader.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Idle time after which a reader acknowledges the messages that it holds.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for draining a queue.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// History of one queue, as observed by its clients.
#[derive(Debug, Default)]
pub struct QueueHistory {
    pub last_sent: u64,
    pub confirmed: BTreeSet<u64>,
    pub seen: HashSet<u64>,
    /// Messages acknowledged in a transaction whose commit was confirmed.
    pub acked: HashSet<u64>,
    /// First deliveries, in order of arrival, for each connection.
    pub first_deliveries: Vec<Vec<u64>>,
}

#[derive(Clone)]
pub struct AmqpWorkload {
    nodes: Arc<[SocketAddr]>,
    world: Arc<RunState>,
    histories: Arc<Vec<Mutex<QueueHistory>>>,
}

async fn connect(address: SocketAddr) -> Result<Client> {
    Client::login(TcpStream::connect(address).await?, Login::Plain("a", "a")).await
}

fn queue_name(queue: usize) -> String {
    format!("torture.{queue}")
}

impl AmqpWorkload {
    pub async fn begin(nodes: Arc<[SocketAddr]>, world: &Arc<RunState>) -> Result<AmqpWorkload> {
        let queues = AmqpWorkload {
            nodes,
            world: Arc::clone(world),
            histories: Arc::new((0..QUEUE_COUNT).map(|_| Mutex::default()).collect()),
        };
        let mut client = connect(queues.nodes[0]).await?;
        for queue in 0..queues.histories.len() {
            client.declare(&queue_name(queue)).await?;
        }
        client.declare(DEAD_LETTER_QUEUE).await?;
        let arguments = [
            ("x-message-ttl", "1"),
            ("x-dead-letter-exchange", ""),
            ("x-dead-letter-routing-key", DEAD_LETTER_QUEUE),
        ];
        client.declare_with(EXPIRING_QUEUE, &arguments).await?;
        client.bind(EXPIRING_QUEUE, &queue_name(0)).await?;
        client.bind(&queue_name(0), &queue_name(0)).await?;
        Ok(queues)
    }

    /// Returns each client's name and future. A future runs until the run ends, and yields the client's number of responses.
    pub fn clients(&self, random: &mut Random) -> Vec<(String, impl Future<Output = u64> + Send + use<>)> {
        let all = (0..self.histories.len()).flat_map(|queue| [(queue, true), (queue, false)]);
        all.map(|(queue, publishes)| {
            let role = if publishes { "publisher" } else { "reader" };
            let working = self.clone().run(queue, publishes, random.split());
            (format!("the AMQP {role} of queue {queue}"), working)
        })
        .collect()
    }

    fn history(&self, queue: usize) -> MutexGuard<'_, QueueHistory> {
        self.histories[queue].lock()
    }

    async fn run(self, queue: usize, publishes: bool, mut random: Random) -> u64 {
        let mut responses = 0;
        while !self.world.is_over() {
            let address = self.nodes[random.within(0..self.nodes.len() as u64) as usize];
            // Ignore the cause of the error: the next connection continues from the same state.
            let ended = if publishes {
                self.publish(queue, address, &mut random, &mut responses).await
            } else {
                self.read(queue, address, &mut random, &mut responses).await
            };
            if ended.is_err() {
                self.world.sleep_before_retry().await;
            }
        }
        responses
    }

    /// Publishes over one connection. Unconfirmed messages are not resent, so they may or may not be stored.
    async fn publish(
        &self,
        queue: usize,
        address: SocketAddr,
        random: &mut Random,
        responses: &mut u64,
    ) -> Result<()> {
        let mut client = with_timeout(RESPONSE_TIMEOUT, connect(address)).await?;
        with_timeout(RESPONSE_TIMEOUT, client.enable_confirms()).await?;
        let first = self.history(queue).last_sent + 1;
        let confirmed_count = random.within(20..400);
        // Delivery tags that await a confirm.
        let mut unconfirmed: BTreeSet<u64> = BTreeSet::new();
        let mut sent = 0;
        while sent < confirmed_count && !self.world.is_over() || !unconfirmed.is_empty() {
            while sent < confirmed_count
                && (unconfirmed.len() as u64) < MAX_UNCONFIRMED
                && !self.world.is_over()
            {
                let number = first + sent;
                self.history(queue).last_sent = number;
                let exchange = if queue == 0 { "amq.direct" } else { "" };
                client
                    .publish_to_exchange(exchange, &queue_name(queue), &number.to_string())
                    .await?;
                sent += 1;
                unconfirmed.insert(sent);
            }
            match with_timeout(RESPONSE_TIMEOUT, client.next()).await? {
                Event::Confirm {
                    tag,
                    multiple,
                    is_stored,
                } => {
                    let lowest = if multiple { 0 } else { tag };
                    let settled_tags: Vec<u64> = unconfirmed.range(lowest..=tag).copied().collect();
                    for tag in settled_tags {
                        unconfirmed.remove(&tag);
                        if is_stored {
                            self.history(queue).confirmed.insert(first + tag - 1);
                            self.world.record_ack();
                            *responses += 1;
                        }
                    }
                }
                Event::Blocked(_) | Event::Unblocked => {}
                other => bail!("{other:?}"),
            }
        }
        Ok(())
    }

    async fn read(
        &self,
        queue: usize,
        address: SocketAddr,
        random: &mut Random,
        responses: &mut u64,
    ) -> Result<()> {
        let mut open_reader = with_timeout(RESPONSE_TIMEOUT, self.open_reader(queue, address)).await?;
        // One reader keeps its connection as long as possible, so that it receives any late deliveries from a former leader.
        let rounds = if queue == LONG_LIVED_READER_QUEUE {
            u64::MAX
        } else {
            random.within(2..40)
        };
        for _ in 0..rounds {
            if self.world.is_over() {
                break;
            }
            *responses += self
                .receive_and_commit(&mut open_reader, random.within(1..PREFETCH.into()))
                .await?;
        }
        Ok(())
    }

    async fn open_reader(&self, queue: usize, address: SocketAddr) -> Result<Reader> {
        let mut client = connect(address).await?;
        client.begin().await?;
        client.consume(&queue_name(queue), PREFETCH).await?;
        self.history(queue).first_deliveries.push(Vec::new());
        Ok(Reader {
            queue,
            client,
            unacked: Vec::new(),
            last_tag: 0,
        })
    }

    /// Receives up to `max` messages and acknowledges them in one transaction. Returns their count.
    async fn receive_and_commit(&self, open_reader: &mut Reader, max: u64) -> Result<u64> {
        while (open_reader.unacked.len() as u64) < max && !open_reader.client.is_silent(IDLE_TIMEOUT).await? {
            self.record_delivery(open_reader).await?;
        }
        if open_reader.unacked.is_empty() {
            return Ok(0);
        }
        open_reader.client.ack(open_reader.last_tag, true).await?;
        with_timeout(RESPONSE_TIMEOUT, open_reader.client.commit()).await?;
        let acked = std::mem::take(&mut open_reader.unacked);
        // Deliveries that arrived before Commit-Ok may predate the commit, so record them first.
        for _ in 0..open_reader.client.buffered_events() {
            self.record_delivery(open_reader).await?;
        }
        self.history(open_reader.queue).acked.extend(&acked);
        Ok(acked.len() as u64)
    }

    async fn record_delivery(&self, open_reader: &mut Reader) -> Result<()> {
        let delivery = open_reader.client.next_delivery().await?;
        let received = (&*delivery.body, delivery.redelivered);
        let number = self.history(open_reader.queue).record_delivery(
            open_reader.queue,
            received,
            &self.world.findings,
        )?;
        open_reader.unacked.push(number);
        open_reader.last_tag = delivery.tag;
        Ok(())
    }

    /// Drains the queues, and compares the received messages with the confirmed ones.
    pub async fn check(&self) {
        for queue in 0..self.histories.len() {
            let deadline = Instant::now() + DRAIN_TIMEOUT;
            while let Err(error) = with_timeout(DRAIN_TIMEOUT, self.drain(queue)).await {
                if Instant::now() > deadline {
                    let description = format!("queue {queue} does not come to an end: {error:#}");
                    return self.world.findings.add(Violation::Stuck, description);
                }
                self.world.sleep_before_retry().await;
            }
            self.history(queue).check(queue, &self.world.findings);
        }
        let mut missing = self.history(0).confirmed.clone();
        if let Err(error) = self.find_dead_letters(&mut missing).await {
            let description = format!(
                "{} dead letters never came, from {:?} on: {error:#}",
                missing.len(),
                missing.first()
            );
            self.world.findings.add(Violation::Lost, description);
        }
    }

    async fn find_dead_letters(&self, missing: &mut BTreeSet<u64>) -> Result<()> {
        let mut client = connect(self.nodes[0]).await?;
        client.consume(DEAD_LETTER_QUEUE, 1000).await?;
        while !missing.is_empty() {
            let letter = with_timeout(RESPONSE_TIMEOUT, client.next_delivery()).await?;
            missing.remove(&letter.body.parse()?);
            client.ack(letter.tag, false).await?;
        }
        Ok(())
    }

    async fn drain(&self, queue: usize) -> Result<()> {
        let mut open_reader = self.open_reader(queue, self.nodes[0]).await?;
        loop {
            let taken = self.receive_and_commit(&mut open_reader, PREFETCH.into()).await?;
            if taken == 0
                && open_reader.client.declare(&queue_name(queue)).await? == 0
                && open_reader.client.buffered_events() == 0
            {
                return Ok(());
            }
        }
    }

    /// Returns the number of confirmed messages.
    pub fn confirmed_count(&self) -> u64 {
        let all = 0..self.histories.len();
        all.map(|queue| self.history(queue).confirmed.len() as u64).sum()
    }
}

struct Reader {
    queue: usize,
    client: Client,
    /// Messages received but not yet acknowledged.
    unacked: Vec<u64>,
    last_tag: u64,
}

impl QueueHistory {
    /// Records a delivery, and returns its message number.
    pub fn record_delivery(
        &mut self,
        queue: usize,
        (body, redelivered): (&str, bool),
        findings: &Findings,
    ) -> Result<u64> {
        // A non-numeric body becomes 0, which is reported as never sent.
        let number = body.parse().unwrap_or(0);
        findings.check(
            (1..=self.last_sent).contains(&number),
            Violation::Invented,
            || format!("queue {queue}: {body:?}"),
        );
        findings.check(!self.acked.contains(&number), Violation::Twice, || {
            format!("queue {queue}: {number} came again after its commit was answered")
        });
        let is_new = self.seen.insert(number);
        if is_new && !redelivered {
            self.first_deliveries
                .last_mut()
                .context("a connection")?
                .push(number);
        }
        Ok(number)
    }

    pub fn check(&self, queue: usize, findings: &Findings) {
        let missing = self.confirmed.iter().find(|number| !self.seen.contains(number));
        findings.check(missing.is_none(), Violation::Lost, || {
            format!("queue {queue}: {missing:?} was confirmed and never came")
        });
        for numbers in &self.first_deliveries {
            // Check the order of confirmed messages only: unconfirmed ones may have been stored late.
            let confirmed: Vec<u64> = numbers
                .iter()
                .filter(|number| self.confirmed.contains(number))
                .copied()
                .collect();
            let reordered = confirmed.windows(2).find(|pair| pair[0] > pair[1]);
            findings.check(reordered.is_none(), Violation::Disorder, || {
                format!("queue {queue}: {reordered:?} came in this order")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_and_reordering_are_found() {
        let history = |seen: &[u64], first: &[u64]| QueueHistory {
            last_sent: 4,
            confirmed: [1, 2, 4].into(),
            seen: seen.iter().copied().collect(),
            first_deliveries: vec![first.to_vec()],
            ..QueueHistory::default()
        };
        for (history, expected) in [
            (history(&[1, 2, 4], &[1, 2, 4]), vec![]),
            // Message 3 was not confirmed, so its position does not matter.
            (history(&[1, 2, 3, 4], &[1, 3, 2, 4]), vec![]),
            (history(&[1, 4], &[1, 4]), vec![Violation::Lost]),
            (history(&[1, 2, 4], &[2, 1, 4]), vec![Violation::Disorder]),
        ] {
            let findings = Findings::default();
            history.check(0, &findings);
            assert_eq!(findings.kinds(), expected);
        }
    }
}
