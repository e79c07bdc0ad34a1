//! Key-value workload: concurrent clients update keys by compare-and-set, and the resulting history is checked.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::crash::findings::{Findings, Violation};
use crate::crash::stream::acked_sequence;

const STREAM: &str = "KV_crash";
const KEY_COUNT: u64 = 5;
/// JetStream error code of a failed compare-and-set: another client updated the key first.
const WRONG_LAST_SEQUENCE: u64 = 10071;
const NO_MESSAGE_FOUND: u64 = 10037;

#[derive(Default)]
struct KeyHistory {
    /// Successful updates: maps the expected revision to the new revision and value.
    updates: BTreeMap<u64, (u64, String)>,
    /// Values of updates with an unknown outcome, and the revision that each expected.
    unconfirmed: BTreeMap<String, u64>,
    /// Highest revision acknowledged to any client.
    last_revision: u64,
}

/// Expected state of the bucket, shared by its clients.
#[derive(Clone)]
pub struct Bucket {
    keys: Arc<Mutex<BTreeMap<u64, KeyHistory>>>,
    findings: Findings,
}

impl Bucket {
    pub fn new(findings: Findings) -> Bucket {
        Bucket {
            keys: Arc::default(),
            findings,
        }
    }

    pub async fn create(api: &mut Api) -> Result<()> {
        let config = json!({
            "subjects": ["$KV.crash.>"], "max_msgs_per_subject": 8, "allow_rollup_hdrs": true, "deny_delete": true,
            "discard": "new", "allow_direct": true,
        });
        api.stream(STREAM, config).await?;
        Ok(())
    }

    fn keys(&self) -> MutexGuard<'_, BTreeMap<u64, KeyHistory>> {
        self.keys.lock()
    }

    pub fn acknowledged_updates(&self) -> u64 {
        self.keys().values().map(|key| key.updates.len() as u64).sum()
    }

    /// Updates random keys until the connection fails.
    pub async fn run(&self, client: u64, api: &mut Api, random: &mut Random) -> Result<()> {
        loop {
            let key = random.within(0..KEY_COUNT);
            let acknowledged = self.keys().entry(key).or_default().last_revision;
            let (revision, value) = read_key(api, key).await?;
            self.check_read(key, acknowledged, revision, &value);
            let value = format!("{client}.{}", random.number());
            self.keys()
                .entry(key)
                .or_default()
                .unconfirmed
                .insert(value.clone(), revision);
            let expected = revision.to_string();
            let mut headers = vec![("Nats-Expected-Last-Subject-Sequence", expected.as_str())];
            match random.within(0..10) {
                0 => headers.push(("KV-Operation", "DEL")),
                1 => headers.extend([("KV-Operation", "PURGE"), ("Nats-Rollup", "sub")]),
                _ => {}
            }
            let response = api.put(&subject(key), &headers, &value).await?;
            self.record_response(key, revision, &value, &response);
        }
    }

    fn record_response(&self, key: u64, expected: u64, value: &str, response: &Value) {
        let mut keys = self.keys();
        let history = keys.entry(key).or_default();
        if let Some(revision) = acked_sequence(response) {
            history.unconfirmed.remove(value);
            history.last_revision = history.last_revision.max(revision);
            let before = history.updates.insert(expected, (revision, value.to_owned()));
            self.findings.check(before.is_none(), Violation::Twice, || {
                format!("key {key}: revision {expected} was replaced by {before:?} and by {revision}")
            });
            self.findings
                .check(revision > expected, Violation::Backwards, || {
                    format!("key {key}: {revision} replaces {expected}")
                });
        } else if response["error"]["err_code"] == WRONG_LAST_SEQUENCE {
            history.unconfirmed.remove(value);
        } else {
            self.findings
                .add(Violation::Refused, format!("key {key}: {response}"));
        }
    }

    /// Checks a read against the updates that were acknowledged before it began.
    fn check_read(&self, key: u64, acknowledged: u64, revision: u64, value: &str) {
        let mut keys = self.keys();
        let history = keys.entry(key).or_default();
        self.findings
            .check(revision >= acknowledged, Violation::Lost, || {
                format!("key {key} is at {revision}, and {acknowledged} was acknowledged")
            });
        let update = history
            .updates
            .values()
            .find(|(new_revision, _)| *new_revision == revision);
        if let Some((_, set)) = update {
            self.findings.check(set == value, Violation::Lost, || {
                format!("key {key} at {revision} is {value}, and {set} was acknowledged")
            });
        } else if revision > 0 {
            // The value must come from an update whose outcome is unknown.
            let is_possible = history.unconfirmed.contains_key(value);
            self.findings.check(is_possible, Violation::Twice, || {
                format!("key {key}: nobody set {value}")
            });
        }
    }

    /// Checks all keys after a crash, while no client is writing.
    pub async fn check(&self, api: &mut Api) -> Result<()> {
        for key in 0..KEY_COUNT {
            let acknowledged = self.keys().entry(key).or_default().last_revision;
            let (revision, value) = read_key(api, key).await?;
            self.check_read(key, acknowledged, revision, &value);
            // Resolve unknown outcomes: an update that is not visible now must never take effect later.
            let mut keys = self.keys();
            let history = keys.entry(key).or_default();
            if let Some(expected) = history.unconfirmed.remove(&value) {
                history.updates.insert(expected, (revision, value));
                history.last_revision = history.last_revision.max(revision);
            }
            history.unconfirmed.clear();
        }
        Ok(())
    }
}

fn subject(key: u64) -> String {
    format!("$KV.crash.key{key}")
}

/// The last revision of a key and its value; 0 if there is none.
async fn read_key(api: &mut Api, key: u64) -> Result<(u64, String)> {
    let response = api
        .call(
            &format!("STREAM.MSG.GET.{STREAM}"),
            &json!({"last_by_subj": subject(key)}),
        )
        .await?;
    if response["error"]["err_code"] == NO_MESSAGE_FOUND {
        return Ok((0, String::new()));
    }
    let Some(revision) = response["message"]["seq"].as_u64() else {
        bail!("{response}")
    };
    let data = response["message"]["data"].as_str().unwrap_or_default();
    let value = data_encoding::BASE64.decode(data.as_bytes()).context("a value")?;
    Ok((revision, String::from_utf8(value)?))
}
