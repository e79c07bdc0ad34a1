//! Listing, showing and deleting retained messages.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish};
use mainstem_tests::watch;

use super::{json_of, stderr_of, stdout_of};

#[tokio::test]
async fn the_cli_lists_and_deletes_retained_messages() -> Result<()> {
    let broker = Broker::start()?;
    let server = &broker.server;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    for (topic, payload) in [
        ("a/1", "one"),
        ("a/2", "two"),
        ("b", "\u{1b}[2J"),
        ("\u{9b}x", "wild"),
    ] {
        client
            .publish(&Publish::new(topic, payload).qos(1).retained())
            .await?;
    }
    let list = json_of(server, &["retained", "a/#"])?;
    assert_eq!(
        (&list[0]["topic"], &list[1]["bytes"]),
        (&"a/1".into(), &3.into()),
        "{list}"
    );
    let shown = stdout_of(server, &["retained", "--payload"])?;
    ensure!(
        shown.contains("a/2: two\n") && shown.contains(r"b: \u{1b}[2J"),
        "{shown}"
    );
    for text in [
        shown,
        stdout_of(server, &["retained"])?,
        stdout_of(server, &["retained", "--json"])?,
    ] {
        ensure!(!text.contains(['\u{1b}', '\u{9b}']), "{text:?}");
    }
    let refused = stderr_of(server, &["retained", "a/#", "--delete"])?;
    ensure!(refused.contains("--force"), "{refused}");
    let refused = stderr_of(server, &["retained", "a/#/b"])?;
    ensure!(refused.contains("not a valid topic filter"), "{refused}");
    let deleted = json_of(server, &["retained", "a/#", "--delete", "--force"])?;
    assert_eq!(deleted["deleted"], 2);
    client.subscribe("a/#", 1).await?;
    client.publish(&Publish::new("a/x", "end").qos(1)).await?;
    assert_eq!(client.receive_until("end").await?, [""; 0]);
    // A deletion by a client leaves no tombstone in the stream either.
    client.publish(&Publish::new("b", "").qos(1).retained()).await?;
    watch::until(server, "/jsz?acc=$G&streams=true", |jsz| {
        let streams = jsz["account_details"][0]["stream_detail"].as_array();
        let is_retained_stream = |stream: &&serde_json::Value| stream["name"] == "$MQTT_rmsgs";
        let found = streams.into_iter().flatten().find(is_retained_stream);
        found.is_some_and(|stream| stream["state"]["messages"] == 1)
    })
    .await?;
    Ok(())
}
