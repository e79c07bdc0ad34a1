//! Queue groups whose members join and leave while messages are published, on two workers.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use mainstem_tests::deadline::in_time;
use mainstem_tests::server::Server;
use mainstem_tests::watch::start_with_yaml;
use mainstem_tests::wire::{Message, WAIT_TIMEOUT, Wire};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

const TWO_WORKERS: &str = "limits:\n  workers: 2\n";

/// Number of members that repeatedly join and leave; more than the number of workers.
const MEMBERS: u64 = 6;
const MESSAGES: u64 = 10_000;
/// Number of messages that the publisher sends between two PING/PONG round trips.
const MESSAGES_PER_ROUND_TRIP: u64 = 100;

/// The outcome of one published request, with the request's number.
#[derive(Debug)]
enum MemberOutcome {
    Delivered(u64),
    NoResponders(u64),
}

/// Reports the messages that a member received as delivered.
async fn report_delivered(outcomes: &mpsc::Sender<MemberOutcome>, messages: Vec<Message>) -> Result<()> {
    for message in messages {
        let number = String::from_utf8(message.payload)?.parse()?;
        outcomes.send(MemberOutcome::Delivered(number)).await?;
    }
    Ok(())
}

/// Repeatedly joins and leaves the group, on the same connection or a new one, and returns the number of cycles.
///
/// Messages that the server assigned to this member are sent before the PONG that follows its UNSUB.
async fn join_and_leave(
    address: SocketAddr,
    member: u64,
    outcomes: mpsc::Sender<MemberOutcome>,
    stop: Arc<AtomicBool>,
) -> Result<u64> {
    let mut wire = Wire::login(address, "").await?;
    let mut cycles = 0;
    while !stop.load(Ordering::Relaxed) {
        wire.send("SUB work group 1\r\n").await?;
        for _ in 0..=cycles % (member + 1) {
            report_delivered(&outcomes, wire.round_trip().await?).await?;
        }
        wire.send("UNSUB 1\r\n").await?;
        report_delivered(&outcomes, wire.round_trip().await?).await?;
        // A message still in flight from another worker arrives before a second PONG, or not at all.
        report_delivered(&outcomes, wire.round_trip().await?).await?;
        cycles += 1;
        if member.is_multiple_of(2) && cycles.is_multiple_of(8) {
            wire = Wire::login(address, "").await?;
        }
    }
    Ok(cycles)
}

/// Acts as a permanent member of the queue group, reporting each message that it receives until the test ends.
async fn stay_subscribed(mut wire: Wire<TcpStream>, outcomes: mpsc::Sender<MemberOutcome>) -> Result<()> {
    while let Ok(message) = wire.message().await {
        report_delivered(&outcomes, vec![message]).await?;
    }
    Ok(())
}

/// Publishes all messages with a reply subject, and reports those that get a no-responders reply.
async fn publish_requests(address: SocketAddr, outcomes: mpsc::Sender<MemberOutcome>) -> Result<()> {
    let mut wire = Wire::login(address, "").await?;
    wire.send("SUB answers.* 1\r\n").await?;
    for first in (0..MESSAGES).step_by(MESSAGES_PER_ROUND_TRIP as usize) {
        let batch: String = (first..first + MESSAGES_PER_ROUND_TRIP)
            .map(|number| {
                format!(
                    "PUB work answers.{number} {}\r\n{number}\r\n",
                    number.to_string().len()
                )
            })
            .collect();
        wire.send(batch).await?;
        for reply in wire.round_trip().await? {
            report_no_responders(&outcomes, &reply).await?;
        }
    }
    // Replies from the other worker may follow the last PONG. The test aborts this task once every message has an outcome.
    loop {
        report_no_responders(&outcomes, &wire.message().await?).await?;
    }
}

async fn report_no_responders(outcomes: &mpsc::Sender<MemberOutcome>, reply: &Message) -> Result<()> {
    ensure!(reply.headers.starts_with(b"NATS/1.0 503"), "{reply:?}");
    let number = reply.subject.strip_prefix("answers.").context("a number")?;
    Ok(outcomes
        .send(MemberOutcome::NoResponders(number.parse()?))
        .await?)
}

/// Waits until every message has an outcome, and returns the delivered and refused counts. Fails if a message has two outcomes.
async fn collect_outcomes(outcomes: &mut mpsc::Receiver<MemberOutcome>) -> Result<(u64, u64)> {
    let mut delivered = 0;
    let mut refused = 0;
    let mut known: HashMap<u64, MemberOutcome> = HashMap::new();
    while (known.len() as u64) < MESSAGES {
        let outcome = timeout(WAIT_TIMEOUT, outcomes.recv())
            .await
            .with_context(|| format!("{} of {MESSAGES} are accounted for", known.len()))?;
        let outcome = outcome.context("everybody left")?;
        let number = match outcome {
            MemberOutcome::Delivered(number) => {
                delivered += 1;
                number
            }
            MemberOutcome::NoResponders(number) => {
                refused += 1;
                number
            }
        };
        if let Some(other) = known.insert(number, outcome) {
            anyhow::bail!("message {number}: {other:?} and {:?}", known.get(&number));
        }
    }
    Ok((delivered, refused))
}

/// Runs the publisher while queue group members join and leave. Returns how many requests were delivered and how many got "no
/// responders".
async fn run_membership_churn(server: &Server, with_permanent_member: bool) -> Result<(u64, u64)> {
    let address = server.nats_address()?;
    let (sender, mut outcomes) = mpsc::channel(1024);
    let stop = Arc::new(AtomicBool::new(false));
    let mut others = JoinSet::new();
    if with_permanent_member {
        let mut wire = Wire::login(address, "").await?;
        wire.send("SUB work group 1\r\n").await?;
        wire.round_trip().await?;
        others.spawn(stay_subscribed(wire, sender.clone()));
    }
    let mut members = JoinSet::new();
    for member in 0..MEMBERS {
        members.spawn(join_and_leave(address, member, sender.clone(), Arc::clone(&stop)));
    }
    others.spawn(publish_requests(address, sender));
    let counts = collect_outcomes(&mut outcomes).await?;
    stop.store(true, Ordering::Relaxed);
    let mut cycles = 0;
    while let Some(member) = members.join_next().await {
        cycles += member??;
    }
    ensure!(cycles > MEMBERS, "nobody came and went");
    others.shutdown().await;
    let late = in_time(outcomes.recv()).await?;
    ensure!(late.is_none(), "after all: {late:?}");
    Ok(counts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_is_delivered_once_or_refused() -> Result<()> {
    let (delivered, refused) = run_membership_churn(&start_with_yaml(TWO_WORKERS)?, false).await?;
    assert_eq!(delivered + refused, MESSAGES);
    assert!(delivered > 0, "none delivered");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_one_member_stays_no_request_is_refused() -> Result<()> {
    let (delivered, refused) = run_membership_churn(&start_with_yaml(TWO_WORKERS)?, true).await?;
    assert_eq!((delivered, refused), (MESSAGES, 0));
    Ok(())
}
