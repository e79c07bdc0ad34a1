//! History of sent, acknowledged and received messages, with the checkers for loss, duplicates and stalls.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_tests::protocols::{Message, Protocol};

use crate::torture::run_state::{Findings, Violation};
use crate::torture::timeline::ClientRow;

/// Writers whose messages must reach each destination exactly once: Kafka (through `mainstem.to`) and JetStream.
const EXACTLY_ONCE_WRITERS: [Protocol; 2] = [Protocol::Kafka, Protocol::Nats];

/// Identifies a message by the protocol that wrote it and that writer's message number.
type MessageId = (Protocol, u64);

pub struct CrossingHistory {
    writers: BTreeMap<Protocol, WriterHistory>,
    pub readers: BTreeMap<Protocol, ReaderHistory>,
}

#[derive(Default)]
struct WriterHistory {
    last: u64,
    /// Number and acknowledgement time (ms) of each acknowledged message.
    acknowledged: Vec<(u64, u64)>,
    is_stopped: bool,
}

#[derive(Default)]
pub struct ReaderHistory {
    /// Time of each message's first arrival, in ms.
    arrivals: BTreeMap<MessageId, u64>,
    on_this_connection: BTreeSet<MessageId>,
    duplicates: Vec<MessageId>,
    unknown: Vec<String>,
    /// The error that disconnected the reader; `None` while it is connected.
    error: Option<String>,
}

/// Snapshot of each writer's last sent message number, against which later progress is measured.
pub struct ProgressMark {
    at_ms: u64,
    last: Vec<MessageId>,
}

fn parse(body: &str) -> Option<MessageId> {
    let (name, number) = body.split_once(' ')?;
    let writer = Protocol::ALL_VERSIONS
        .into_iter()
        .find(|protocol| protocol.to_string() == name)?;
    Some((writer, number.parse().ok()?))
}

impl ReaderHistory {
    pub fn add(&mut self, message: &Message, now_ms: u64) {
        let Some(id) = parse(&message.body) else {
            return self.unknown.push(message.body.clone());
        };
        self.arrivals.entry(id).or_insert(now_ms);
        if !self.on_this_connection.insert(id) && !message.redelivered && EXACTLY_ONCE_WRITERS.contains(&id.0)
        {
            self.duplicates.push(id);
        }
    }

    /// Starts a new connection, on which earlier messages may be redelivered.
    pub fn reconnect(&mut self) {
        self.on_this_connection.clear();
    }

    pub fn check_duplicates(&self, name: &str, findings: &Findings) {
        if let [first, ..] = self.duplicates[..] {
            let count = self.duplicates.len();
            findings.add(
                Violation::Twice,
                format!("{name} has {count} duplicates; the first is {first:?}"),
            );
        }
    }

    fn has_later(&self, (writer, number): MessageId) -> bool {
        self.arrivals
            .range((writer, number + 1)..=(writer, u64::MAX))
            .next()
            .is_some()
    }
}

impl CrossingHistory {
    pub fn new(protocols: &[Protocol]) -> Self {
        Self {
            writers: protocols
                .iter()
                .map(|&protocol| (protocol, WriterHistory::default()))
                .collect(),
            readers: protocols
                .iter()
                .map(|&protocol| (protocol, ReaderHistory::default()))
                .collect(),
        }
    }

    /// Returns the body of the writer's next message.
    pub fn next_body(&mut self, writer: Protocol) -> String {
        let sent = self.writers.entry(writer).or_default();
        sent.last += 1;
        format!("{writer} {}", sent.last)
    }

    /// Records the acknowledgement of the writer's last message.
    pub fn acknowledge(&mut self, writer: Protocol, now_ms: u64) {
        let sent = self.writers.entry(writer).or_default();
        sent.acknowledged.push((sent.last, now_ms));
    }

    pub fn stop(&mut self, writer: Protocol) {
        self.writers.entry(writer).or_default().is_stopped = true;
    }

    pub fn is_stopped(&self) -> bool {
        self.writers.values().all(|sent| sent.is_stopped)
    }

    /// Records a successful poll, which shows that the reader is connected even if no message arrived.
    pub fn record_poll(&mut self, reader: Protocol, message: Option<&Message>, now_ms: u64) {
        let received = self.readers.entry(reader).or_default();
        received.error = None;
        if let Some(message) = message {
            received.add(message, now_ms);
        }
    }

    pub fn disconnect(&mut self, reader: Protocol, error: String) {
        let received = self.readers.entry(reader).or_default();
        received.error = Some(error);
        received.reconnect();
    }

    pub fn acknowledged_count(&self) -> u64 {
        self.writers
            .values()
            .map(|sent| sent.acknowledged.len() as u64)
            .sum()
    }

    /// Returns the acknowledged messages of `writer` that `received` lacks, newest first, as number and acknowledgement time.
    fn missing(&self, writer: Protocol, received: &ReaderHistory) -> impl Iterator<Item = (u64, u64)> {
        let acknowledged_count = self.writers[&writer].acknowledged.iter().rev().copied();
        acknowledged_count.filter(move |(number, _)| !received.arrivals.contains_key(&(writer, *number)))
    }

    pub fn is_complete(&self, received: &ReaderHistory) -> bool {
        self.writers
            .keys()
            .all(|&writer| self.missing(writer, received).next().is_none())
    }

    pub fn check_delivery(&self, name: &str, received: &ReaderHistory, findings: &Findings) {
        for (&writer, sent) in &self.writers {
            if let Some((first, at_ms)) = self.missing(writer, received).last() {
                let lost = self.missing(writer, received).count();
                let all = sent.acknowledged.len();
                let description = format!(
                    "{writer} to {name}: {lost} of {all}; the first is {first}, acknowledged at {at_ms} ms"
                );
                findings.add(Violation::Lost, description);
            }
            findings.check(
                !received.has_later((writer, sent.last)),
                Violation::Invented,
                || format!("{name} has more messages than {writer} sent"),
            );
        }
        if let Some(body) = received.unknown.first() {
            findings.add(Violation::Invented, format!("{name} has {body:?}"));
        }
    }

    pub fn mark(&self, at_ms: u64) -> ProgressMark {
        let last = self.writers.iter().map(|(&writer, sent)| (writer, sent.last));
        ProgressMark {
            at_ms,
            last: last.collect(),
        }
    }

    /// Returns a finding for each writer with no acknowledgement since the mark, and for each reader that has received nothing
    /// new from a writer that did get one.
    pub fn find_stalls(&self, ProgressMark { at_ms, last }: &ProgressMark) -> Vec<(Violation, String)> {
        let (working, stuck): (Vec<MessageId>, Vec<MessageId>) = last.iter().partition(|(writer, last)| {
            self.writers[writer]
                .acknowledged
                .last()
                .is_some_and(|(number, _)| number > last)
        });
        let mut findings = Vec::new();
        for (writer, _) in stuck {
            findings.push((
                Violation::Stuck,
                format!("{at_ms} ms: the {writer} writer gets no acknowledgement"),
            ));
        }
        for (reader, received) in &self.readers {
            let silent: Vec<_> = working
                .iter()
                .filter(|id| !received.has_later(**id))
                .map(|id| id.0)
                .collect();
            match &received.error {
                _ if silent.is_empty() => {}
                Some(error) => findings.push((
                    Violation::Stuck,
                    format!("{at_ms} ms: the {reader} reader: {error}"),
                )),
                None => {
                    let description = format!(
                        "{at_ms} ms: the {reader} reader is connected, and gets nothing from {silent:?}"
                    );
                    findings.push((Violation::Stalled, description));
                }
            }
        }
        findings
    }

    pub fn timeline_rows(&self) -> Vec<ClientRow> {
        let writers = self.writers.iter().map(|(writer, sent)| ClientRow {
            name: format!("{writer} writer: acknowledged"),
            events_ms: sent.acknowledged.iter().map(|(_, at_ms)| *at_ms).collect(),
            lost_ms: Vec::new(),
        });
        let readers = self.readers.iter().map(|(reader, received)| {
            let lost = self
                .writers
                .keys()
                .flat_map(|&writer| self.missing(writer, received));
            ClientRow {
                name: format!("{reader} reader: received"),
                events_ms: received.arrivals.values().copied().collect(),
                lost_ms: lost.map(|(_, at_ms)| at_ms).collect(),
            }
        });
        writers.chain(readers).collect()
    }
}

#[cfg(test)]
mod tests {
    use Protocol::{Kafka, Mqtt};

    use super::*;

    fn store(history: &mut CrossingHistory, writer: Protocol) -> Message {
        let body = history.next_body(writer);
        history.acknowledge(writer, 7);
        Message::new(body)
    }

    fn check(history: &CrossingHistory, messages: &[&Message]) -> Vec<Violation> {
        let mut received = ReaderHistory::default();
        let findings = Findings::default();
        messages.iter().for_each(|message| received.add(message, 0));
        history.check_delivery("test", &received, &findings);
        received.check_duplicates("test", &findings);
        assert_eq!(
            history.is_complete(&received),
            findings.count_of(Violation::Lost) == 0
        );
        findings.kinds()
    }

    fn progress(history: &CrossingHistory, mark: &ProgressMark) -> Vec<Violation> {
        history
            .find_stalls(mark)
            .into_iter()
            .map(|(violation, _)| violation)
            .collect()
    }

    #[test]
    fn only_acknowledged_messages_must_arrive() {
        let mut history = CrossingHistory::new(&[Mqtt, Kafka]);
        let first = store(&mut history, Mqtt);
        let other = store(&mut history, Kafka);
        let unanswered = Message::new(history.next_body(Mqtt));
        let last = store(&mut history, Mqtt);
        assert_eq!(check(&history, &[&first, &other, &last]), []);
        assert_eq!(check(&history, &[&first, &other, &last, &unanswered]), []);
        assert_eq!(check(&history, &[&other, &unanswered, &last]), [Violation::Lost]);
        assert_eq!(history.timeline_rows()[2].lost_ms, [7; 3]);
    }

    #[test]
    fn messages_that_were_never_sent_are_found() {
        for body in ["MQTT 1", "garbage"] {
            assert_eq!(
                check(&CrossingHistory::new(&[Mqtt]), &[&Message::new(body)]),
                [Violation::Invented]
            );
        }
    }

    #[test]
    fn a_redelivery_is_no_duplicate() {
        let mut history = CrossingHistory::new(&[Kafka]);
        let record = store(&mut history, Kafka);
        let again = Message {
            redelivered: true,
            ..record.clone()
        };
        assert_eq!(check(&history, &[&record, &record]), [Violation::Twice]);
        assert_eq!(check(&history, &[&record, &again]), []);

        let mut received = ReaderHistory::default();
        received.add(&record, 0);
        received.reconnect();
        received.add(&record, 0);
        assert_eq!(received.duplicates, []);
    }

    #[test]
    fn a_connected_reader_must_receive_new_messages() {
        let mut history = CrossingHistory::new(&[Mqtt]);
        let old = store(&mut history, Mqtt);
        let mark = history.mark(0);
        assert_eq!(progress(&history, &mark), [Violation::Stuck], "the writer");
        let new = store(&mut history, Mqtt);
        history.disconnect(Mqtt, "refused".to_owned());
        assert_eq!(progress(&history, &mark), [Violation::Stuck], "the reader");
        history.record_poll(Mqtt, Some(&old), 0);
        assert_eq!(progress(&history, &mark), [Violation::Stalled]);
        history.record_poll(Mqtt, Some(&new), 0);
        assert_eq!(progress(&history, &mark), []);
    }

    #[test]
    fn one_writer_does_not_hide_the_stall_of_another() {
        let mut history = CrossingHistory::new(&[Mqtt, Kafka]);
        let mark = history.mark(0);
        let message = store(&mut history, Mqtt);
        let record = store(&mut history, Kafka);
        for (reader, message) in [(Mqtt, &message), (Kafka, &message), (Kafka, &record)] {
            history.record_poll(reader, Some(message), 0);
        }
        assert_eq!(progress(&history, &mark), [Violation::Stalled]);
    }
}
