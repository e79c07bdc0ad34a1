//! Retained values converge after an outage.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::Publish;
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::watch::POLL_INTERVAL;

use crate::peer::{Pair, assert_forwarded, retained, send, subscriber, until_status};

const TOPICS: &str = "{filter: \"out/#\", direction: out, qos: 2}, {filter: \"in/#\", direction: in, qos: 2}, {filter: \"both/#\", qos: 2}";
/// Topic prefixes, each with the side that writes to it (0 local, 1 remote).
const WRITERS: [(&str, usize); 4] = [("out", 0), ("in", 1), ("both/here", 0), ("both/there", 1)];

struct Model {
    pair: Pair,
    values: BTreeMap<String, String>,
    /// Whether the bridge keeps a session at the peer. If so, the internal `$MQTT_bridges` stream holds one extra message with
    /// its filter list.
    has_session: bool,
}

impl Model {
    fn new(pair: Pair) -> Self {
        Self {
            pair,
            values: BTreeMap::new(),
            has_session: true,
        }
    }

    async fn set(&mut self, side: usize, topic: &str, payload: &str, qos: u8) -> Result<()> {
        self.values.insert(topic.to_owned(), payload.to_owned());
        self.values.retain(|_, payload| !payload.is_empty());
        send(
            self.pair.sides()?[side],
            [Publish::new(topic, payload).qos(qos).retained()],
        )
        .await
    }

    async fn set_for_all_writers(&mut self, name: &str, payload: &str, qos: u8) -> Result<()> {
        for (prefix, side) in WRITERS {
            self.set(side, &format!("{prefix}/{name}"), payload, qos).await?;
        }
        Ok(())
    }

    async fn converge(&self) -> Result<()> {
        let ([here, there], deadline) = (self.pair.sides()?, Instant::now() + WAIT_TIMEOUT);
        loop {
            let sides = [retained(here, "#").await?, retained(there, "#").await?];
            if sides.iter().all(|side| *side == self.values) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "{sides:?} instead of {:?}\n{}",
                self.values,
                self.pair.broker.server.log()
            );
            tokio::time::sleep(5 * POLL_INTERVAL).await;
        }
    }

    /// Waits until the bridge has persisted all earlier changes, by creating and deleting a marker topic three times. A deleted
    /// topic's entry leaves `$MQTT_bridges` only when the bridge checkpoints its state, and repairing a value takes three
    /// checkpoints.
    async fn checkpoint(&mut self) -> Result<()> {
        let mut api = Api::open(&self.pair.broker.server).await?;
        for payload in ["marker", ""].repeat(3) {
            self.set(0, "out/marker", payload, 1).await?;
            self.converge().await?;
            let rows = self
                .values
                .keys()
                .filter(|topic| !topic.starts_with("in/"))
                .count()
                + usize::from(self.has_session);
            api.until_state("$MQTT_bridges", |state| state["messages"] == rows)
                .await?;
        }
        Ok(())
    }
}

async fn assert_converges(keys: &str, crashes: bool) -> Result<()> {
    let mut model = Model::new(Pair::start(keys, TOPICS).await?);
    model.has_session = !keys.contains("clean_start");
    for name in [
        "same", "changed0", "changed1", "changed2", "deleted0", "deleted1", "deleted2",
    ] {
        model.set_for_all_writers(name, "old", 2).await?;
    }
    for (side, topic) in [
        (0, "both/a"),
        (0, "both/b"),
        (1, "both/c"),
        (1, "both/d"),
        (1, "both/conflict"),
    ] {
        model.set(side, topic, "old", 1).await?;
    }
    model.checkpoint().await?;
    model.pair.proxy.take_down().await;
    if crashes {
        model.pair.broker.crash()?;
    }
    for qos in 0..=2 {
        model
            .set_for_all_writers(&format!("changed{qos}"), "interim", 2)
            .await?;
        for (name, payload) in [("changed", "new"), ("added", "new"), ("deleted", "")] {
            model
                .set_for_all_writers(&format!("{name}{qos}"), payload, qos)
                .await?;
        }
    }
    for (side, name, payload) in [
        (1, "a", "new"),
        (1, "b", ""),
        (0, "c", "new"),
        (0, "d", ""),
        (1, "conflict", "theirs"),
        (0, "conflict", "ours"),
    ] {
        model.set(side, &format!("both/{name}"), payload, 0).await?;
    }
    let mut watchers = Vec::new();
    for (prefix, side) in WRITERS {
        let mut watcher = subscriber(model.pair.sides()?[1 - side], &format!("{prefix}/same")).await?;
        watcher.take().await?;
        watchers.push(watcher);
    }
    model.pair.proxy.restore();
    model.checkpoint().await?;
    for mut watcher in watchers.into_iter().filter(|_| !keys.contains("clean_start")) {
        assert_eq!(
            watcher.round_trip().await?,
            [],
            "an unchanged value was published again"
        );
    }
    Ok(())
}

#[tokio::test]
async fn changes_and_deletions_converge_with_mqtt_5() -> Result<()> {
    assert_converges("", false).await
}

#[tokio::test]
async fn changes_and_deletions_converge_with_mqtt_3_across_a_crash() -> Result<()> {
    assert_converges("version: 3.1.1,", true).await
}

#[tokio::test]
async fn changes_and_deletions_converge_without_a_remote_session() -> Result<()> {
    assert_converges("clean_start: true,", false).await
}

#[tokio::test]
async fn retained_values_are_restored_to_a_peer_that_lost_its_state() -> Result<()> {
    let mut model = Model::new(Pair::with_peer("persistence false", "", TOPICS).await?);
    model.set_for_all_writers("a", "old", 1).await?;
    model.checkpoint().await?;
    model.pair.mosquitto.stop()?;
    model.pair.mosquitto.start_again()?;
    until_status(&model.pair.broker, "/connections", 2).await?;
    model.values.remove("in/a");
    model.checkpoint().await
}

#[tokio::test]
async fn values_that_the_peer_hides_or_truncates_are_not_deleted() -> Result<()> {
    let rules = tempfile::NamedTempFile::new()?;
    std::fs::write(
        rules.path(),
        "topic #\nuser site\ntopic write #\ntopic read in/#\n",
    )?;
    let lines = format!("max_queued_messages 70\nacl_file {}", rules.path().display());
    let mut model = Model::new(Pair::with_peer(&lines, "version: 3.1.1, user: site,", TOPICS).await?);
    model.set(0, "both/hidden", "kept", 1).await?;
    let mut reader = subscriber(model.pair.broker.address()?, "in/#").await?;
    for number in 0..120 {
        model.set(1, &format!("in/{number}"), "kept", 1).await?;
        reader.take().await?;
    }
    model.checkpoint().await?;
    model.pair.proxy.take_down().await;
    model.set(1, "in/7", "", 0).await?;
    let mut watcher = subscriber(model.pair.mosquitto.address(), "both/hidden").await?;
    watcher.take().await?;
    model.pair.proxy.restore();
    model.checkpoint().await?;
    assert_eq!(
        watcher.round_trip().await?,
        [],
        "a write-only value was sent again"
    );
    Ok(())
}

#[tokio::test]
async fn a_peer_that_crashed_does_not_bring_back_an_older_local_value() -> Result<()> {
    for keys in ["", "version: 3.1.1, resend_retained: true,"] {
        let mut model = Model::new(Pair::start(keys, TOPICS).await?);
        model.set(0, "both/a", "saved", 1).await?;
        model.checkpoint().await?;
        model.pair.mosquitto.stop()?;
        model.pair.mosquitto.start_again()?;
        model.set(0, "both/a", "unsaved", 1).await?;
        model.checkpoint().await?;
        let mut reader = subscriber(model.pair.broker.address()?, "both/a").await?;
        model.pair.mosquitto.crash()?;
        model.converge().await?;
        model.set(1, "both/a", "end", 1).await?;
        assert_eq!(reader.take_until("end").await?, ["unsaved"]);
    }
    Ok(())
}

#[tokio::test]
async fn resend_retained_restores_what_a_peer_lost_in_a_crash() -> Result<()> {
    for (version, restarts) in [("5", true), ("3.1.1", false)] {
        let keys = format!("version: {version}, resend_retained: true,");
        let mut model = Model::new(Pair::start(&keys, TOPICS).await?);
        model.set_for_all_writers("a", "saved", 1).await?;
        model.set(0, "both/command", "saved", 1).await?;
        model.converge().await?;
        model.pair.mosquitto.stop()?;
        model.pair.mosquitto.start_again()?;
        for topic in ["out/a", "out/new", "both/here/a", "both/here/new"] {
            model.set(0, topic, "unsaved", 1).await?;
        }
        model.checkpoint().await?;
        model.pair.proxy.take_down().await;
        model.pair.mosquitto.crash()?;
        if restarts {
            model.pair.broker.crash()?;
        }
        // Changes that remote clients make during the outage must still apply locally: those that the peer queued, and any
        // change to a value that a remote client wrote.
        model.set(1, "both/command", "", 1).await?;
        model.set(1, "both/there/a", "changed", 0).await?;
        model.pair.proxy.restore();
        model.converge().await?;
    }
    Ok(())
}

#[tokio::test]
async fn values_that_close_the_connection_are_not_repaired_forever() -> Result<()> {
    let pair = Pair::with_peer("max_packet_size 1000", "version: 3.1.1,", TOPICS).await?;
    let [here, there] = pair.sides()?;
    send(here, [Publish::new("out/small", "m").qos(1).retained()]).await?;
    assert_forwarded(here, "out/a", there).await?;
    pair.proxy.take_down().await;
    send(
        here,
        ["both/1", "both/2", "out/3"].map(|topic| Publish::new(topic, [0; 2_000]).retained()),
    )
    .await?;
    pair.proxy.restore();
    until_status(&pair.broker, "/out/undeliverable", 3).await?;
    assert_forwarded(here, "out/a", there).await?;
    until_status(&pair.broker, "/out/undeliverable", 3).await
}
