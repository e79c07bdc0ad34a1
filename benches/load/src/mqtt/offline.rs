//! Offline sessions benchmark: one message is queued for many disconnected clients, which then reconnect.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::Target;
use crate::idle::{growth_per_item, total_resident_bytes};
use crate::meter::Meter;
use crate::mqtt::check_topic;
use crate::mqtt::client::{CONNECT_BATCH, Client, client_id};
use crate::mqtt::packets::{self, AckKind, DISCONNECT, Packet, Qos, Session};
use crate::poll::sleep_until;
use crate::progress::Progress;
use crate::report::{self, Report, Unit};
use crate::units::format_thousands;

const QOS: Qos = Qos::AtLeastOnce;
const PAYLOAD_BYTES: usize = 64;

/// Measures persistent sessions, each with two private filters and one filter common to all.
#[derive(Clone, Debug)]
pub struct Offline {
    pub sessions: usize,
    /// Time to wait after the publish. The broker's memory is then sampled, and all clients reconnect.
    pub duration: Duration,
    /// Topic prefix.
    pub topic: String,
}

impl Offline {
    /// Runs the benchmark once.
    ///
    /// # Errors
    /// The broker refuses a client, or a client does not get the message.
    pub fn run(&self, target: &Target, progress: &Progress) -> Result<Report> {
        check_topic(&self.topic)?;
        let done = self.measure(target, progress);
        progress.begin("removing sessions", Some(self.sessions as u64));
        let removed = self.for_each_session(target, progress, Session::Clean, |_, _| Ok(()), |_| Ok(()));
        done.and_then(|report| removed.map(|()| report))
    }

    fn measure(&self, target: &Target, progress: &Progress) -> Result<Report> {
        let before = total_resident_bytes(target)?;
        let sessions = self.sessions as u64;
        let mut report = Report {
            work: self.title(),
            payload_bytes: PAYLOAD_BYTES,
            unit: Unit::Session,
            ..Report::default()
        };
        progress.begin(&report.work, Some(sessions));
        let started = Instant::now();
        let subscribe = |client: &mut Client, index| client.write(&self.subscriptions(index).concat());
        let is_subscribed = |client: &mut Client| (0..3).try_for_each(|_| client.await_suback(QOS));
        self.for_each_session(target, progress, Session::Persistent, subscribe, is_subscribed)?;
        let open_seconds = started.elapsed().as_secs_f64();
        self.publish(target)?;
        progress.begin("holding", None);
        sleep_until(Instant::now() + self.duration);
        report.idle = Some(report::Idle {
            opened: sessions,
            held: sessions,
            open_seconds,
            resident_bytes_each: before
                .zip(total_resident_bytes(target)?)
                .map(|(before, after)| growth_per_item(before, after, sessions)),
        });
        progress.begin("reconnecting", Some(sessions));
        let meter = Meter::start(&target.server_pids)?;
        self.for_each_session(
            target,
            progress,
            Session::Persistent,
            |_, _| Ok(()),
            receive_and_ack,
        )?;
        meter.stop(Instant::now(), sessions, &mut report)?;
        Ok(report)
    }

    fn subscriptions(&self, index: usize) -> [Vec<u8>; 3] {
        let topic = &self.topic;
        let filters = [
            format!("{topic}/{index}/set"),
            format!("{topic}/{index}/config/+"),
            format!("{topic}/all/#"),
        ];
        filters.map(|filter| packets::subscribe(&filter, QOS))
    }

    fn publish(&self, target: &Target) -> Result<()> {
        let mut client = Client::open(target.address(0), &client_id("p", 0))?;
        let (mut message, id_at) = packets::publish(&format!("{}/all/news", self.topic), PAYLOAD_BYTES, QOS);
        message[id_at.context("the message has no packet id")? + 1] = 1;
        client.write(&message)?;
        client.await_packet("PUBACK", |packet| (packet == Packet::PubAck(1)).then_some(()))
    }

    /// Connects each session's client in batches, calls `send` and then `receive` on it, and disconnects.
    fn for_each_session(
        &self,
        target: &Target,
        progress: &Progress,
        session: Session,
        send: impl Fn(&mut Client, usize) -> Result<()>,
        receive: impl Fn(&mut Client) -> Result<()>,
    ) -> Result<()> {
        for first in (0..self.sessions).step_by(CONNECT_BATCH) {
            let indexes = first..self.sessions.min(first + CONNECT_BATCH);
            let connect =
                |index| Client::send_connect(target.address(index), &client_id("o", index), session);
            let mut clients = indexes.clone().map(connect).collect::<Result<Vec<_>>>()?;
            for (client, index) in clients.iter_mut().zip(indexes.clone()) {
                client.await_connack()?;
                send(client, index)?;
            }
            for (client, index) in clients.iter_mut().zip(indexes.clone()) {
                receive(client).with_context(|| format!("session {} of {}", index + 1, self.sessions))?;
                client.write(&DISCONNECT)?;
            }
            progress.set_position(indexes.end as u64);
        }
        Ok(())
    }

    /// Human-readable description of the benchmark.
    #[must_use]
    pub fn title(&self) -> String {
        format!("{} offline sessions", format_thousands(self.sessions as u64))
    }
}

fn receive_and_ack(client: &mut Client) -> Result<()> {
    let id = client.await_packet("the message", |packet| match packet {
        Packet::Publish(QOS, id) => Some(id),
        _ => None,
    })?;
    client.write(&packets::ack(AckKind::Ack, id))
}
