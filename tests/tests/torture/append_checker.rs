//! Checker for the invariants of the append workload's stream.

use std::collections::HashMap;

use anyhow::{Context, Result, ensure};

use crate::torture::append::{self, Producer, PublishOutcome};
use crate::torture::run_state::{Findings, Violation};

/// A message read back from the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedMessage {
    pub sequence: u64,
    pub producer: u64,
    pub connection: u64,
    pub n: u64,
    pub filler: usize,
}

impl AppendedMessage {
    /// Parses a message. Fails unless it matches the producer's payload byte for byte.
    pub fn parse(sequence: u64, subject: &str, payload: &[u8]) -> Result<AppendedMessage> {
        let text = std::str::from_utf8(payload)?;
        let mut words = text.split(' ');
        let mut word = || -> Result<u64> { Ok(words.next().context("a number")?.parse()?) };
        let row = AppendedMessage {
            sequence,
            producer: word()?,
            connection: word()?,
            n: word()?,
            filler: word()? as usize,
        };
        let is_intact = row.filler <= payload.len()
            && text == append::payload(row.producer, row.connection, row.n, row.filler);
        ensure!(
            is_intact && subject == append::subject(row.producer),
            "{row:?} has other bytes, or came by {subject}"
        );
        Ok(row)
    }
}

/// Checks that every stored message was sent, and that the stream matches each producer's outcomes.
pub fn check_producers(producers: &[Producer], rows: &[AppendedMessage], findings: &Findings) {
    let sent: HashMap<u64, u64> = producers
        .iter()
        .map(|producer| (producer.id, producer.outcomes.len() as u64))
        .collect();
    for row in rows {
        let is_sent = sent
            .get(&row.producer)
            .is_some_and(|count| (1..=*count).contains(&row.n));
        findings.check(is_sent, Violation::Invented, || format!("{row:?}"));
    }
    for producer in producers {
        check_producer(producer, rows, findings);
    }
}

/// Checks that acknowledged messages are stored, refused ones are not, none is duplicated, and each connection's messages are in
/// order.
fn check_producer(producer: &Producer, rows: &[AppendedMessage], findings: &Findings) {
    let id = producer.id;
    let mut sequences: HashMap<u64, u64> = HashMap::new();
    let mut last_by_connection: HashMap<u64, u64> = HashMap::new();
    for row in rows.iter().filter(|row| row.producer == id) {
        let before = sequences.insert(row.n, row.sequence);
        findings.check(before.is_none(), Violation::Twice, || {
            format!(
                "{} of producer {id} is at {before:?} and at {}",
                row.n, row.sequence
            )
        });
        // Each connection's messages must be stored in increasing order. This holds for resends too, because a new connection
        // sends them first.
        let last = last_by_connection.insert(row.connection, row.n).unwrap_or(0);
        findings.check(row.n > last, Violation::Disorder, || {
            format!(
                "{} of producer {id} comes after {last}, at {}",
                row.n, row.sequence
            )
        });
    }
    for (n, outcome) in (1u64..).zip(&producer.outcomes) {
        let stored_at = sequences.get(&n);
        match outcome {
            PublishOutcome::Acknowledged(sequence) => {
                findings.check(stored_at == Some(sequence), Violation::Lost, || {
                    format!("{n} of producer {id}, acknowledged at {sequence}, is at {stored_at:?}")
                })
            }
            PublishOutcome::Refused => findings.check(stored_at.is_none(), Violation::TookEffect, || {
                format!("{n} of producer {id} was refused, and is at {stored_at:?}")
            }),
            PublishOutcome::Unknown => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::torture::append::ProducerKind;

    fn row(sequence: u64, n: u64) -> AppendedMessage {
        AppendedMessage {
            sequence,
            producer: 7,
            connection: 1,
            n,
            filler: 0,
        }
    }

    fn violations(outcomes: &[PublishOutcome], rows: &[AppendedMessage]) -> Vec<Violation> {
        let findings = Findings::default();
        let mut producer = Producer::new(7, ProducerKind::Retrying);
        producer.outcomes = outcomes.to_vec();
        check_producers(&[producer], rows, &findings);
        findings.kinds()
    }

    const ACKED: [PublishOutcome; 2] = [PublishOutcome::Acknowledged(1), PublishOutcome::Acknowledged(2)];

    #[test]
    fn a_valid_history_passes() {
        assert_eq!(violations(&ACKED, &[row(1, 1), row(2, 2)]), []);
        assert_eq!(violations(&[PublishOutcome::Unknown], &[]), []);
        assert_eq!(violations(&[PublishOutcome::Unknown], &[row(1, 1)]), []);
        assert_eq!(violations(&[PublishOutcome::Refused], &[]), []);
    }

    #[test]
    fn a_lost_or_moved_message_is_found() {
        assert_eq!(violations(&ACKED, &[row(1, 1)]), [Violation::Lost]);
        assert_eq!(violations(&ACKED, &[row(1, 1), row(3, 2)]), [Violation::Lost]);
    }

    #[test]
    fn a_duplicate_is_found() {
        let rows = [row(1, 1), row(2, 2), row(3, 2)];
        assert!(violations(&ACKED, &rows).contains(&Violation::Twice));
    }

    #[test]
    fn reordering_is_found() {
        let outcomes = [PublishOutcome::Acknowledged(2), PublishOutcome::Acknowledged(1)];
        assert_eq!(
            violations(&outcomes, &[row(1, 2), row(2, 1)]),
            [Violation::Disorder]
        );
    }

    #[test]
    fn a_refusal_that_took_effect_is_found() {
        assert_eq!(
            violations(&[PublishOutcome::Refused], &[row(1, 1)]),
            [Violation::TookEffect]
        );
    }

    #[test]
    fn a_message_that_was_never_sent_is_found() {
        let foreign = AppendedMessage {
            producer: 8,
            ..row(3, 1)
        };
        let rows = [row(1, 1), row(2, 2), foreign, row(4, 3)];
        assert_eq!(
            violations(&ACKED, &rows),
            [Violation::Invented, Violation::Invented]
        );
    }

    #[test]
    fn a_corrupted_message_is_found() {
        let payload = append::payload(7, 1, 3, 9);
        let parse = |subject, payload: &str| AppendedMessage::parse(1, subject, payload.as_bytes());
        assert!(parse("log.7", &payload).is_ok());
        assert!(parse("log.8", &payload).is_err());
        assert!(parse("log.7", &payload[..payload.len() - 1]).is_err());
        assert!(parse("log.7", &payload.replace("xx", "xy")).is_err());
    }
}
