//! Runs senders and receivers concurrently, for the MQTT and AMQP benchmarks.

use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::Target;
use crate::gauge::{Gauge, PATIENCE};
use crate::meter::Meter;
use crate::mqtt::rest::Rest;
use crate::poll::{Interest, Poll, nap};
use crate::progress::Progress;
use crate::receive::Received;
use crate::threads::{await_all, per_thread};

/// State shared by the threads of a run.
#[derive(Clone, Copy)]
pub struct Flowing<'a> {
    pub target: &'a Target,
    pub progress: &'a Progress,
    pub gauge: &'a Gauge,
}

impl Flowing<'_> {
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
        receive: impl Fn(&mut [R]) -> Result<Received> + Sync,
    ) -> Result<(Meter, Vec<u64>, Vec<Received>)> {
        let gauge = self.gauge;
        let per_receiver = per_thread(receivers.len());
        let show = || self.progress.at(gauge.delivered());
        let (send, receive) = (&send, &receive);
        thread::scope(|scope| {
            let receiving: Vec<_> = receivers
                .chunks_mut(per_receiver)
                .map(|some| scope.spawn(move || gauge.guard(receive(some))))
                .collect();
            let meter = gauge.guard(Meter::start(&self.target.server_pids))?;
            let sending: Vec<_> = senders
                .iter_mut()
                .map(|sender| scope.spawn(move || gauge.guard(send(sender))))
                .collect();
            let published = await_all(sending, show);
            gauge.expect(gauge.published() * gauge.fan());
            // Report a receiver's error first: a disconnected receiver also makes the senders fail.
            let received = await_all(receiving, show)?;
            Ok((meter, published?, received))
        })
    }
}

/// Maximum wait for outstanding deliveries after publishing has ended.
const LONGEST_END: Duration = Duration::from_secs(60);

/// Calls `read` for each readable client until everything has arrived or deliveries stall. `read` returns the number of messages
/// received, and `window` is each client's in-flight limit. The result counts messages per client.
///
/// # Errors
/// `read` fails, usually because the broker closed a connection. The error names the client by `role` and number.
pub fn take_all<C>(
    clients: &mut [C],
    (who, window): (&str, u64),
    gauge: &Gauge,
    stream: impl Fn(&C) -> &TcpStream,
    mut take: impl FnMut(&mut C) -> Result<u64>,
) -> Result<Received> {
    const STEP: Duration = Duration::from_millis(5);
    let count = clients.len();
    let mut poll = Poll::new()?;
    for (index, client) in clients.iter().enumerate() {
        poll.add(stream(client), index, Interest::Read)?;
    }
    let mut received = Received {
        each: vec![0; count],
        last_at: Instant::now(),
    };
    let mut rest = Rest::among(count);
    let mut all_sent_at = None;
    while !gauge.is_complete() && !gauge.is_aborted() {
        let (mut messages, mut sockets) = (0, 0);
        for ready in poll.wait(STEP)? {
            let taken = take(&mut clients[ready.index])
                .with_context(|| format!("{who} {} of {count}", ready.index + 1))?;
            received.each[ready.index] += taken;
            messages += taken;
            sockets += 1;
        }
        let now = Instant::now();
        if messages > 0 {
            received.last_at = now;
            gauge.add_delivered(messages);
        }
        if gauge.is_expected_known() {
            let is_too_long = now - *all_sent_at.get_or_insert(now) > LONGEST_END;
            if is_too_long || now - received.last_at > PATIENCE {
                break;
            }
        }
        if sockets > 0 {
            rest.adapt(messages, sockets, window);
            nap(rest.time);
        }
    }
    Ok(received)
}
