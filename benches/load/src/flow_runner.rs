//! Runs senders and receivers concurrently, for the MQTT and AMQP benchmarks.

use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::Target;
use crate::counters::{RunCounters, STALL_TIMEOUT};
use crate::meter::Meter;
use crate::mqtt::poll_delay::AckPollDelay;
use crate::poll::{Interest, Poll, sleep};
use crate::progress::Progress;
use crate::receive::ReceiverCounts;
use crate::threads::{join_all, sockets_per_thread};

/// State shared by the threads of a run.
#[derive(Clone, Copy)]
pub struct FlowRunner<'a> {
    pub target: &'a Target,
    pub progress: &'a Progress,
    pub counters: &'a RunCounters,
}

impl FlowRunner<'_> {
    /// Runs each sender on its own thread, and the receivers on a few more, until everything is delivered. Returns the meter,
    /// each sender's message count and each receiver thread's result.
    ///
    /// # Errors
    /// A thread fails, which stops the others.
    pub fn run<S: Send, R: Send>(
        &self,
        senders: &mut [S],
        receivers: &mut [R],
        send: impl Fn(&mut S) -> Result<u64> + Sync,
        receive: impl Fn(&mut [R]) -> Result<ReceiverCounts> + Sync,
    ) -> Result<(Meter, Vec<u64>, Vec<ReceiverCounts>)> {
        let counters = self.counters;
        let per_receiver = sockets_per_thread(receivers.len());
        let show = || self.progress.set_position(counters.delivered());
        let send = &send;
        let receive = &receive;
        thread::scope(|scope| {
            let receiving: Vec<_> = receivers
                .chunks_mut(per_receiver)
                .map(|chunk| scope.spawn(move || counters.abort_on_error(receive(chunk))))
                .collect();
            let meter = counters.abort_on_error(Meter::start(&self.target.server_pids))?;
            let sending: Vec<_> = senders
                .iter_mut()
                .map(|sender| scope.spawn(move || counters.abort_on_error(send(sender))))
                .collect();
            let published = join_all(sending, show);
            counters.set_expected(counters.published() * counters.fanout());
            // Report a receiver's error first: a disconnected receiver also makes the senders fail.
            let received = join_all(receiving, show)?;
            Ok((meter, published?, received))
        })
    }
}

/// Maximum wait for outstanding deliveries after publishing has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Calls `read` for each readable client until everything has arrived or deliveries stall. `read` returns the number of messages
/// received, and `window` is each client's in-flight limit. The result counts messages per client.
///
/// # Errors
/// `read` fails, usually because the broker closed a connection. The error names the client by `role` and number.
pub fn receive_all<C>(
    clients: &mut [C],
    (role, window): (&str, u64),
    counters: &RunCounters,
    stream: impl Fn(&C) -> &TcpStream,
    mut read: impl FnMut(&mut C) -> Result<u64>,
) -> Result<ReceiverCounts> {
    const POLL_INTERVAL: Duration = Duration::from_millis(5);
    let count = clients.len();
    let mut poll = Poll::new()?;
    for (index, client) in clients.iter().enumerate() {
        poll.add(stream(client), index, Interest::Read)?;
    }
    let mut received = ReceiverCounts {
        counts: vec![0; count],
        last_at: Instant::now(),
    };
    let mut delay = AckPollDelay::for_sockets(count);
    let mut all_sent_at = None;
    while !counters.is_complete() && !counters.is_aborted() {
        let mut messages = 0;
        let mut sockets = 0;
        for ready in poll.wait(POLL_INTERVAL)? {
            let delivered = read(&mut clients[ready.index])
                .with_context(|| format!("{role} {} of {count}", ready.index + 1))?;
            received.counts[ready.index] += delivered;
            messages += delivered;
            sockets += 1;
        }
        let now = Instant::now();
        if messages > 0 {
            received.last_at = now;
            counters.add_delivered(messages);
        }
        if counters.is_expected_known() {
            let is_too_long = now - *all_sent_at.get_or_insert(now) > DRAIN_TIMEOUT;
            if is_too_long || now - received.last_at > STALL_TIMEOUT {
                break;
            }
        }
        if sockets > 0 {
            delay.adapt(messages, sockets, window);
            sleep(delay.time);
        }
    }
    Ok(received)
}
