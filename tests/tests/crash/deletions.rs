//! Deletion workload: publishes, deletes and purges messages, and checks which ones remain after a crash.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use serde_json::{Value, json};

use crate::crash::findings::{Findings, Violation};
use crate::crash::stream;

const STREAM: &str = "scrap";
const MESSAGE_DELETE_FAILED: u64 = 10057;

pub struct DeletionWorkload {
    next_payload_number: u64,
    /// Payloads that must be present, by sequence.
    live: BTreeMap<u64, String>,
    deleted: BTreeSet<u64>,
    /// All sequences below this one are purged.
    purged_below: u64,
    /// The `maybe_` fields hold the request in flight, whose outcome is unknown after a crash.
    maybe_published: Option<String>,
    maybe_deleted: Option<u64>,
    maybe_purged_below: u64,
    pub deletes: u64,
    pub purges: u64,
    pub published: u64,
    findings: Findings,
}

impl DeletionWorkload {
    pub fn new(findings: Findings) -> DeletionWorkload {
        DeletionWorkload {
            next_payload_number: 1,
            live: BTreeMap::new(),
            deleted: BTreeSet::new(),
            purged_below: 0,
            maybe_published: None,
            maybe_deleted: None,
            maybe_purged_below: 0,
            deletes: 0,
            purges: 0,
            published: 0,
            findings,
        }
    }

    pub async fn create(api: &mut Api) -> Result<()> {
        api.stream(STREAM, json!({})).await?;
        Ok(())
    }

    /// Publishes, deletes and purges sequentially until the connection fails.
    pub async fn run(&mut self, api: &mut Api, random: &mut Random) -> Result<()> {
        loop {
            match random.within(0..100) {
                0..70 => self.publish(api, random).await?,
                70..98 => self.delete(api, random).await?,
                _ => self.purge(api, random).await?,
            }
        }
    }

    async fn publish(&mut self, api: &mut Api, random: &mut Random) -> Result<()> {
        let payload = format!(
            "{} {}",
            self.next_payload_number,
            "y".repeat(random.within(0..300) as usize)
        );
        self.next_payload_number += 1;
        self.maybe_published = Some(payload.clone());
        let response = api
            .put(&format!("{STREAM}.{}", random.within(0..10)), &[], &payload)
            .await?;
        self.maybe_published = None;
        match stream::acked_sequence(&response) {
            Some(sequence) => {
                self.published += 1;
                self.live.insert(sequence, payload);
            }
            None => self
                .findings
                .add(Violation::Refused, format!("publish: {response}")),
        }
        Ok(())
    }

    fn random_live_sequence(&self, random: &mut Random) -> Option<u64> {
        let at = random.within(0..self.live.len().max(1) as u64);
        self.live.keys().nth(at as usize).copied()
    }

    async fn delete(&mut self, api: &mut Api, random: &mut Random) -> Result<()> {
        let Some(sequence) = self.random_live_sequence(random) else {
            return Ok(());
        };
        self.maybe_deleted = Some(sequence);
        let body = json!({"seq": sequence, "no_erase": random.chance(50)});
        let response = api.call(&format!("STREAM.MSG.DELETE.{STREAM}"), &body).await?;
        self.maybe_deleted = None;
        let done = self.succeeded(&response);
        if done || response["error"]["err_code"] == MESSAGE_DELETE_FAILED {
            self.live.remove(&sequence);
            self.deleted.insert(sequence);
            self.deletes += 1;
        }
        Ok(())
    }

    async fn purge(&mut self, api: &mut Api, random: &mut Random) -> Result<()> {
        let Some(sequence) = self.random_live_sequence(random) else {
            return Ok(());
        };
        self.maybe_purged_below = sequence;
        let response = api
            .call(&format!("STREAM.PURGE.{STREAM}"), &json!({"seq": sequence}))
            .await?;
        self.maybe_purged_below = 0;
        if self.succeeded(&response) {
            self.purged_below = self.purged_below.max(sequence);
            self.live = self.live.split_off(&sequence);
            self.purges += 1;
        }
        Ok(())
    }

    fn succeeded(&self, response: &Value) -> bool {
        self.findings
            .check(response["error"].is_null(), Violation::Refused, || {
                response.to_string()
            });
        response["error"].is_null()
    }

    /// Checks the stream after a crash, then adopts its contents as the expected state.
    pub async fn check(&mut self, api: &mut Api) -> Result<()> {
        let found = stream::read_from(api, STREAM, 1).await?;
        for (sequence, payload) in &self.live {
            let may_be_deleted = self.maybe_deleted == Some(*sequence) || *sequence < self.maybe_purged_below;
            let stored = found.get(sequence);
            self.findings.check(
                stored == Some(payload) || may_be_deleted && stored.is_none(),
                Violation::Lost,
                || format!("scrap {sequence} is {stored:?}, and was {payload:?}"),
            );
        }
        for (sequence, payload) in &found {
            let is_known = self.live.contains_key(sequence);
            let is_new = self.maybe_published.as_ref() == Some(payload) && !is_known;
            let is_deleted = *sequence < self.purged_below || self.deleted.contains(sequence);
            self.findings
                .check((is_known || is_new) && !is_deleted, Violation::Twice, || {
                    format!("scrap {sequence} is there: {payload:?}")
                });
        }
        let purge_took_effect = self.maybe_purged_below > 0
            && found
                .keys()
                .next()
                .is_none_or(|first| *first >= self.maybe_purged_below);
        let some_left = found
            .keys()
            .next()
            .is_some_and(|first| *first < self.maybe_purged_below);
        let all_left = self
            .live
            .range(..self.maybe_purged_below)
            .all(|(sequence, _)| found.contains_key(sequence));
        self.findings.check(
            purge_took_effect || !some_left || all_left,
            Violation::Lost,
            || format!("a purge up to {} took effect in part", self.maybe_purged_below),
        );
        for sequence in self.live.keys() {
            if !found.contains_key(sequence) {
                self.deleted.insert(*sequence);
            }
        }
        self.live = found;
        (self.maybe_published, self.maybe_deleted, self.maybe_purged_below) = (None, None, 0);
        Ok(())
    }
}
