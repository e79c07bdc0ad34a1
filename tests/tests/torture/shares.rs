//! Kafka share group workload: five members take numbered records from one topic. They accept most, release some, outlast
//! their locks and drop their connections. The client is `clients/python/kafka_share_load.py`, which prints these lines:
//!
//! | Line | Meaning |
//! |---|---|
//! | `stored NUMBER` | The producer got an acknowledgement |
//! | `delivered NUMBER TIME` | A fetch that began at `TIME` acquired the record |
//! | `accepting NUMBER` | A member is about to send an accept, which may take effect without a response |
//! | `accepted NUMBER TIME` | The broker had confirmed an accept by `TIME` |
//!
//! Times are microseconds since the client's start.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Result, bail};

use crate::torture::kafka_client::{KafkaClient, parse_line};
use crate::torture::run_state::{Findings, Violation};

pub struct ShareWorkload(KafkaClient);

impl ShareWorkload {
    pub fn begin(nodes: &[SocketAddr]) -> Result<Self> {
        KafkaClient::begin("kafka_share_load", nodes).map(Self)
    }

    /// Lets the members drain the topic, and checks the history. Returns the number of records with a confirmed accept.
    pub fn check(self, findings: &Findings) -> Result<u64> {
        let output = self.0.finish(findings)?;
        output.map_or(Ok(0), |output| check(&output, findings))
    }
}

/// What happened to a record that was stored or delivered.
#[derive(Default)]
struct Record {
    /// When the latest fetch that acquired it began.
    last_fetch: Option<u64>,
    is_accept_sent: bool,
    /// When an accept was first confirmed. Like Kafka, a broker may also confirm one for a record that is already finished.
    accepted_at: Option<u64>,
}

fn check(client_output: &str, findings: &Findings) -> Result<u64> {
    let mut records = BTreeMap::<u64, Record>::new();
    for line in client_output.lines().filter(|line| *line != "begun") {
        let (what, numbers) = parse_line(line)?;
        let record = records.entry(numbers[0]).or_default();
        match (what, &numbers[1..]) {
            ("stored", []) => {}
            ("delivered", &[began]) => record.last_fetch = record.last_fetch.max(Some(began)),
            ("accepting", []) => record.is_accept_sent = true,
            ("accepted", &[at]) => record.accepted_at = Some(at.min(record.accepted_at.unwrap_or(at))),
            _ => bail!("{line}"),
        }
    }
    for (number, record) in &records {
        let add = |violation, what: &str| findings.add(violation, format!("share group: {number} {what}"));
        match (record.last_fetch, record.accepted_at) {
            (None, _) => add(Violation::Lost, "was skipped"),
            (Some(began), Some(at)) if at < began => add(
                Violation::Twice,
                &format!("was accepted by {at} us, and came again in a fetch that began at {began} us"),
            ),
            (Some(began), _) if !record.is_accept_sent => add(
                Violation::Lost,
                &format!("was not accepted, and did not come again after {began} us"),
            ),
            _ => {}
        }
    }
    let accepted = records.values().filter_map(|record| record.accepted_at).count() as u64;
    findings.check(accepted > 0, Violation::Stuck, || {
        "share group: no accept was confirmed".to_owned()
    });
    Ok(accepted)
}

#[test]
fn each_kind_of_violation_is_found() -> Result<()> {
    let valid = "stored 0,delivered 0 10,accepting 0,accepted 0 20";
    for (extra, expected) in [
        // The response to an earlier fetch arrives late.
        ("delivered 0 5,accepting 0,accepted 0 30", None),
        ("delivered 0 21", Some(Violation::Twice)),
        ("delivered 0 21,delivered 0 5", Some(Violation::Twice)),
        ("delivered 0 25,accepting 0,accepted 0 30", Some(Violation::Twice)),
        ("stored 1", Some(Violation::Lost)),
        // A released record does not come again.
        ("stored 1,delivered 1 30", Some(Violation::Lost)),
        // An accept without a confirmation may have taken effect, or not.
        ("stored 1,delivered 1 30,accepting 1", None),
        ("stored 1,delivered 1 30,accepting 1,delivered 1 40", None),
        // So may a produce.
        ("delivered 1 30,accepting 1,accepted 1 40", None),
    ] {
        let findings = Findings::default();
        check(&format!("{valid},{extra}").replace(',', "\n"), &findings)?;
        assert_eq!(findings.kinds(), Vec::from_iter(expected), "{extra}");
    }
    Ok(())
}

#[test]
fn a_group_without_a_confirmed_accept_is_stuck() -> Result<()> {
    let findings = Findings::default();
    check("begun\nstored 0\ndelivered 0 10\naccepting 0", &findings)?;
    assert_eq!(findings.kinds(), [Violation::Stuck]);
    Ok(())
}
