//! Key-value workload: clients on all nodes read keys and update them with compare-and-set.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::torture::cas::History;
use crate::torture::run_state::{RunState, login, with_timeout};

pub const STREAM: &str = "KV_torture";
const KEY_COUNT: u64 = 4;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// JetStream error code of a failed compare-and-set: another client updated the key first.
const WRONG_LAST_SEQUENCE: u64 = 10071;
const MESSAGE_NOT_FOUND: u64 = 10037;

/// The API used to read a key.
#[derive(Clone, Copy, Debug)]
enum ReadMode {
    /// Direct get, served by the client's own node.
    Direct,
    /// `STREAM.MSG.GET`, served by the leader.
    Leader,
}

/// The key-value workload: a handle to the history of operations, shared by all clients of the bucket.
#[derive(Clone)]
pub struct Bucket {
    history: Arc<Mutex<History>>,
    world: Arc<RunState>,
}

impl Bucket {
    pub fn new(world: &Arc<RunState>) -> Bucket {
        Bucket {
            history: Arc::new(Mutex::new(History::new(world.findings.clone()))),
            world: Arc::clone(world),
        }
    }

    pub async fn create(api: &mut Api, replicas: usize) -> Result<()> {
        let config = json!({
            "subjects": ["$KV.torture.>"], "num_replicas": replicas, "allow_rollup_hdrs": true, "deny_delete": true,
            "discard": "new", "allow_direct": true,
        });
        api.stream(STREAM, config).await?;
        Ok(())
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Runs one client against one node until the run ends. Returns the number of read-and-update rounds that completed.
    pub async fn run(self, client: String, address: SocketAddr, mut random: Random) -> u64 {
        let mut number = 0;
        let mut responses = 0;
        while !self.world.is_over() {
            if let Ok(mut api) = login(address).await {
                // Ignore the error: operations without a response keep an unknown outcome.
                while !self.world.is_over()
                    && let Ok(()) = self
                        .read_and_maybe_update(&client, &mut number, &mut api, &mut random)
                        .await
                {
                    responses += 1;
                }
            }
            self.world.sleep_before_retry().await;
        }
        responses
    }

    /// Reads a random key, then updates it half of the time.
    async fn read_and_maybe_update(
        &self,
        client: &str,
        number: &mut u64,
        api: &mut Api,
        random: &mut Random,
    ) -> Result<()> {
        let key = format!("$KV.torture.key{}", random.within(0..KEY_COUNT));
        let mode = if random.chance(20) {
            ReadMode::Leader
        } else {
            ReadMode::Direct
        };
        let min_revision = self.history().min_visible_revision(&key);
        let begun_ms = self.world.now_ms();
        let (revision, value) = with_timeout(RESPONSE_TIMEOUT, read_last(api, &key, mode)).await?;
        let now_ms = self.world.now_ms();
        let description = format!("{client}'s read ({mode:?}, {begun_ms} to {now_ms} ms)");
        self.history()
            .record_read(min_revision, &key, revision, &value, &description);
        if random.chance(50) {
            *number += 1;
            let value = format!("{client}.{number} {revision}");
            with_timeout(
                RESPONSE_TIMEOUT,
                self.compare_and_set(api, &key, revision, &value),
            )
            .await?;
        }
        tokio::time::sleep(Duration::from_millis(random.within(0..6))).await;
        Ok(())
    }

    async fn compare_and_set(&self, api: &mut Api, key: &str, expected: u64, value: &str) -> Result<()> {
        let min_revision = self.history().record_write_attempt(key, value);
        let revision = expected.to_string();
        let headers = [("Nats-Expected-Last-Subject-Sequence", revision.as_str())];
        let response = api.request(key, &headers, value.as_bytes()).await?;
        if response.status().is_some() {
            self.history()
                .record_refusal(min_revision, key, expected, value, None);
            bail!("nobody took it");
        }
        let response: Value = serde_json::from_slice(&response.payload)?;
        let error = &response["error"];
        if error.is_null() {
            let revision = response["seq"].as_u64().context("a revision")?;
            self.history().record_write(min_revision, key, revision, value);
            return Ok(());
        }
        let actual = if error["err_code"] == WRONG_LAST_SEQUENCE {
            error["description"]
                .as_str()
                .and_then(|text| text.rsplit(' ').next()?.parse().ok())
        } else {
            None
        };
        self.history()
            .record_refusal(min_revision, key, expected, value, actual);
        Ok(())
    }
}

/// Returns a key's latest revision and value, or revision 0 if the key does not exist.
async fn read_last(api: &mut Api, key: &str, mode: ReadMode) -> Result<(u64, String)> {
    match mode {
        ReadMode::Direct => read_last_direct(api, key).await,
        ReadMode::Leader => read_last_from_leader(api, key).await,
    }
}

async fn read_last_direct(api: &mut Api, key: &str) -> Result<(u64, String)> {
    let subject = format!("$JS.API.DIRECT.GET.{STREAM}.{key}");
    let response = api.request(&subject, &[], b"").await?;
    match response.status() {
        None => {
            let revision = response.header("Nats-Sequence").context("a revision")?.parse()?;
            Ok((revision, response.text()))
        }
        Some(404) => Ok((0, String::new())),
        Some(status) => bail!("status {status}"),
    }
}

async fn read_last_from_leader(api: &mut Api, key: &str) -> Result<(u64, String)> {
    let subject = format!("STREAM.MSG.GET.{STREAM}");
    let response = api.call(&subject, &json!({"last_by_subj": key})).await?;
    if response["error"]["err_code"] == MESSAGE_NOT_FOUND {
        return Ok((0, String::new()));
    }
    let Some(revision) = response["message"]["seq"].as_u64() else {
        bail!("{response}")
    };
    let data = response["message"]["data"].as_str().unwrap_or_default();
    let value = data_encoding::BASE64.decode(data.as_bytes()).context("a value")?;
    Ok((revision, String::from_utf8(value)?))
}
