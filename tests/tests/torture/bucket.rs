//! Key-value workload: clients on all nodes read keys and update them with compare-and-set.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use mainstem_tests::jetstream::Api;
use mainstem_tests::random::Random;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::cas::History;
use crate::world::{World, login, within};

pub const STREAM: &str = "KV_torture";
const KEYS: u64 = 4;
const PATIENCE: Duration = Duration::from_secs(8);
/// Error code for `wrong last sequence`: another client updated the key first.
const CONFLICT: u64 = 10071;
const NOTHING_THERE: u64 = 10037;

/// The API used to read a key.
#[derive(Clone, Copy, Debug)]
enum Way {
    /// Direct get, served by the client's own node.
    Direct,
    /// `STREAM.MSG.GET`, served by the leader.
    Leader,
}

/// The bucket, shared by its clients.
#[derive(Clone)]
pub struct Bucket {
    history: Arc<Mutex<History>>,
    world: Arc<World>,
}

impl Bucket {
    pub fn new(world: &Arc<World>) -> Bucket {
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

    /// Runs one client against one node until the run ends. Returns the number of successful steps.
    pub async fn run(self, client: String, address: SocketAddr, mut random: Random) -> u64 {
        let (mut number, mut answers) = (0, 0);
        while !self.world.is_over() {
            if let Ok(mut api) = login(address).await {
                // Ignore the error: operations without a response keep an unknown outcome.
                while !self.world.is_over()
                    && let Ok(()) = self.step(&client, &mut number, &mut api, &mut random).await
                {
                    answers += 1;
                }
            }
            self.world.pause().await;
        }
        answers
    }

    /// Reads a random key, then updates it half of the time.
    async fn step(&self, client: &str, number: &mut u64, api: &mut Api, random: &mut Random) -> Result<()> {
        let key = format!("$KV.torture.key{}", random.within(0..KEYS));
        let way = if random.chance(20) {
            Way::Leader
        } else {
            Way::Direct
        };
        let (begun, begun_ms) = (self.history().begin(&key), self.world.now_ms());
        let (revision, value) = within(PATIENCE, last(api, &key, way)).await?;
        let now_ms = self.world.now_ms();
        let how = format!("{client}'s read ({way:?}, {begun_ms} to {now_ms} ms)");
        self.history().read(begun, &key, revision, &value, &how);
        if random.chance(50) {
            *number += 1;
            let value = format!("{client}.{number} {revision}");
            within(PATIENCE, self.set(api, &key, revision, &value)).await?;
        }
        tokio::time::sleep(Duration::from_millis(random.within(0..6))).await;
        Ok(())
    }

    async fn set(&self, api: &mut Api, key: &str, expected: u64, value: &str) -> Result<()> {
        let begun = self.history().send(key, value);
        let revision = expected.to_string();
        let headers = [("Nats-Expected-Last-Subject-Sequence", revision.as_str())];
        let answer = api.request(key, &headers, value.as_bytes()).await?;
        if answer.status().is_some() {
            self.history().refuse(begun, key, expected, value, None);
            bail!("nobody took it");
        }
        let answer: Value = serde_json::from_slice(&answer.payload)?;
        let error = &answer["error"];
        if error.is_null() {
            let revision = answer["seq"].as_u64().context("a revision")?;
            self.history().set(begun, key, revision, value);
            return Ok(());
        }
        let actual = match error["err_code"] == CONFLICT {
            true => error["description"]
                .as_str()
                .and_then(|text| text.rsplit(' ').next()?.parse().ok()),
            false => None,
        };
        self.history().refuse(begun, key, expected, value, actual);
        Ok(())
    }
}

/// Returns a key's latest revision and value, or revision 0 if the key does not exist.
async fn last(api: &mut Api, key: &str, way: Way) -> Result<(u64, String)> {
    match way {
        Way::Direct => last_direct(api, key).await,
        Way::Leader => last_of_leader(api, key).await,
    }
}

async fn last_direct(api: &mut Api, key: &str) -> Result<(u64, String)> {
    let subject = format!("$JS.API.DIRECT.GET.{STREAM}.{key}");
    let answer = api.request(&subject, &[], b"").await?;
    match answer.status() {
        None => {
            let revision = answer.header("Nats-Sequence").context("a revision")?.parse()?;
            Ok((revision, answer.text()))
        }
        Some(404) => Ok((0, String::new())),
        Some(status) => bail!("status {status}"),
    }
}

async fn last_of_leader(api: &mut Api, key: &str) -> Result<(u64, String)> {
    let subject = format!("STREAM.MSG.GET.{STREAM}");
    let answer = api.call(&subject, &json!({"last_by_subj": key})).await?;
    if answer["error"]["err_code"] == NOTHING_THERE {
        return Ok((0, String::new()));
    }
    let Some(revision) = answer["message"]["seq"].as_u64() else {
        bail!("{answer}")
    };
    let data = answer["message"]["data"].as_str().unwrap_or_default();
    let value = data_encoding::BASE64.decode(data.as_bytes()).context("a value")?;
    Ok((revision, String::from_utf8(value)?))
}
