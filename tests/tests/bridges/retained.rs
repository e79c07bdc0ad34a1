//! Retained values converge after an outage.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Result, ensure};
use mainstem_tests::jetstream::Api;
use mainstem_tests::mqtt::Publish;
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::watch::POLL_INTERVAL;

use crate::bridges::peer::{
    BridgedPair, assert_forwarded, retained_messages, send, subscriber, until_status,
};

const TOPICS: &str = "{filter: \"out/#\", direction: out, qos: 2}, {filter: \"in/#\", direction: in, qos: 2}, {filter: \"both/#\", qos: 2}";
/// Topic prefixes, each with the side that writes to it (0 local, 1 remote).
const PREFIX_WRITERS: [(&str, usize); 4] = [("out", 0), ("in", 1), ("both/here", 0), ("both/there", 1)];

struct RetainedModel {
    pair: BridgedPair,
    expected_values: BTreeMap<String, String>,
    /// Whether the bridge keeps a session at the peer. If so, the internal `$MQTT_bridges` stream holds one extra message with
    /// its filter list.
    has_session: bool,
}

impl RetainedModel {
    fn new(pair: BridgedPair) -> Self {
        Self {
            pair,
            expected_values: BTreeMap::new(),
            has_session: true,
        }
    }

    async fn publish_retained(&mut self, side: usize, topic: &str, payload: &str, qos: u8) -> Result<()> {
        self.expected_values.insert(topic.to_owned(), payload.to_owned());
        self.expected_values.retain(|_, payload| !payload.is_empty());
        send(
            self.pair.local_and_remote_addresses()?[side],
            [Publish::new(topic, payload).qos(qos).retained()],
        )
        .await
    }

    async fn set_for_all_writers(&mut self, name: &str, payload: &str, qos: u8) -> Result<()> {
        for (prefix, side) in PREFIX_WRITERS {
            self.publish_retained(side, &format!("{prefix}/{name}"), payload, qos)
                .await?;
        }
        Ok(())
    }

    async fn await_convergence(&self) -> Result<()> {
        let [here, there] = self.pair.local_and_remote_addresses()?;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let sides = [
                retained_messages(here, "#").await?,
                retained_messages(there, "#").await?,
            ];
            if sides.iter().all(|side| *side == self.expected_values) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "{sides:?} instead of {:?}\n{}",
                self.expected_values,
                self.pair.broker.server.log()
            );
            tokio::time::sleep(5 * POLL_INTERVAL).await;
        }
    }

    /// Waits until the bridge has persisted all earlier changes, by creating and deleting a marker topic three times. A deleted
    /// topic's entry leaves `$MQTT_bridges` only when the bridge checkpoints its state, and repairing a value takes three
    /// checkpoints.
    async fn await_checkpoint(&mut self) -> Result<()> {
        let mut api = Api::open(&self.pair.broker.server).await?;
        for payload in ["marker", ""].repeat(3) {
            self.publish_retained(0, "out/marker", payload, 1).await?;
            self.await_convergence().await?;
            let rows = self
                .expected_values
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
    let mut model = RetainedModel::new(BridgedPair::start(keys, TOPICS).await?);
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
        model.publish_retained(side, topic, "old", 1).await?;
    }
    model.await_checkpoint().await?;
    model.pair.proxy.take_down().await;
    if crashes {
        model.pair.broker.kill_and_restart()?;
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
        model
            .publish_retained(side, &format!("both/{name}"), payload, 0)
            .await?;
    }
    let mut watchers = Vec::new();
    for (prefix, side) in PREFIX_WRITERS {
        let mut watcher = subscriber(
            model.pair.local_and_remote_addresses()?[1 - side],
            &format!("{prefix}/same"),
        )
        .await?;
        watcher.receive_and_ack().await?;
        watchers.push(watcher);
    }
    model.pair.proxy.restore();
    model.await_checkpoint().await?;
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
    let mut model = RetainedModel::new(BridgedPair::with_peer("persistence false", "", TOPICS).await?);
    model.set_for_all_writers("a", "old", 1).await?;
    model.await_checkpoint().await?;
    model.pair.mosquitto.stop()?;
    model.pair.mosquitto.start_again()?;
    until_status(&model.pair.broker, "/connections", 2).await?;
    model.expected_values.remove("in/a");
    model.await_checkpoint().await
}

#[tokio::test]
async fn values_that_the_peer_hides_or_truncates_are_not_deleted() -> Result<()> {
    let rules = tempfile::NamedTempFile::new()?;
    std::fs::write(
        rules.path(),
        "topic #\nuser site\ntopic write #\ntopic read in/#\n",
    )?;
    let lines = format!("max_queued_messages 70\nacl_file {}", rules.path().display());
    let mut model =
        RetainedModel::new(BridgedPair::with_peer(&lines, "version: 3.1.1, user: site,", TOPICS).await?);
    model.publish_retained(0, "both/hidden", "kept", 1).await?;
    let mut reader = subscriber(model.pair.broker.address()?, "in/#").await?;
    for number in 0..120 {
        model
            .publish_retained(1, &format!("in/{number}"), "kept", 1)
            .await?;
        reader.receive_and_ack().await?;
    }
    model.await_checkpoint().await?;
    model.pair.proxy.take_down().await;
    model.publish_retained(1, "in/7", "", 0).await?;
    let mut watcher = subscriber(model.pair.mosquitto.address(), "both/hidden").await?;
    watcher.receive_and_ack().await?;
    model.pair.proxy.restore();
    model.await_checkpoint().await?;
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
        let mut model = RetainedModel::new(BridgedPair::start(keys, TOPICS).await?);
        model.publish_retained(0, "both/a", "saved", 1).await?;
        model.await_checkpoint().await?;
        model.pair.mosquitto.stop()?;
        model.pair.mosquitto.start_again()?;
        model.publish_retained(0, "both/a", "unsaved", 1).await?;
        model.await_checkpoint().await?;
        let mut reader = subscriber(model.pair.broker.address()?, "both/a").await?;
        model.pair.mosquitto.kill_and_restart()?;
        model.await_convergence().await?;
        model.publish_retained(1, "both/a", "end", 1).await?;
        assert_eq!(reader.receive_until("end").await?, ["unsaved"]);
    }
    Ok(())
}

#[tokio::test]
async fn resend_retained_restores_what_a_peer_lost_in_a_crash() -> Result<()> {
    for (version, restarts) in [("5", true), ("3.1.1", false)] {
        let keys = format!("version: {version}, resend_retained: true,");
        let mut model = RetainedModel::new(BridgedPair::start(&keys, TOPICS).await?);
        model.set_for_all_writers("a", "saved", 1).await?;
        model.publish_retained(0, "both/command", "saved", 1).await?;
        model.await_convergence().await?;
        model.pair.mosquitto.stop()?;
        model.pair.mosquitto.start_again()?;
        for topic in ["out/a", "out/new", "both/here/a", "both/here/new"] {
            model.publish_retained(0, topic, "unsaved", 1).await?;
        }
        model.await_checkpoint().await?;
        model.pair.proxy.take_down().await;
        model.pair.mosquitto.kill_and_restart()?;
        if restarts {
            model.pair.broker.kill_and_restart()?;
        }
        // Changes that remote clients make during the outage must still apply locally: those that the peer queued, and any
        // change to a value that a remote client wrote.
        model.publish_retained(1, "both/command", "", 1).await?;
        model.publish_retained(1, "both/there/a", "changed", 0).await?;
        model.pair.proxy.restore();
        model.await_convergence().await?;
    }
    Ok(())
}

#[tokio::test]
async fn values_that_close_the_connection_are_not_repaired_forever() -> Result<()> {
    let pair = BridgedPair::with_peer("max_packet_size 1000", "version: 3.1.1,", TOPICS).await?;
    let [here, there] = pair.local_and_remote_addresses()?;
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
