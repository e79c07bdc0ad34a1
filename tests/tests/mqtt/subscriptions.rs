//! MQTT 5 subscription options, identifiers and shared subscriptions.

use anyhow::{Result, ensure};
use mainstem_tests::deadline::{Deadline, in_time};
use mainstem_tests::mqtt::{Broker, Login, Properties, Publish, Value, Version, id};
use tokio::sync::mpsc;

const NO_LOCAL: u8 = 1 << 2;

#[tokio::test]
async fn deliveries_carry_the_matching_subscription_identifiers() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    for (filter, number) in [("a/+", 1), ("a/#", 268_435_455), ("b", 200)] {
        let properties = Properties::default().with(id::SUBSCRIPTION_ID, number);
        client.subscribe_with(filter, 1, properties).await?;
    }
    client.subscribe("c", 1).await?;
    let mut numbers = async |topic: &str, copies: usize| {
        client.publish(&Publish::new(topic, "x").qos(1)).await?;
        let mut numbers = Vec::new();
        while numbers.len() < copies {
            let got = client.receive_and_ack().await?;
            for value in got.properties.all(id::SUBSCRIPTION_ID) {
                let Value::Number(number) = value else { continue };
                numbers.push(*number);
            }
            if copies == 0 {
                break;
            }
        }
        numbers.sort_unstable();
        anyhow::Ok(numbers)
    };
    // The broker may send one message with both identifiers, or one message for each.
    assert_eq!(numbers("a/x", 2).await?, [1, 268_435_455]);
    assert_eq!(numbers("b", 1).await?, [200]);
    assert_eq!(numbers("c", 0).await?, [0; 0]);
    Ok(())
}

#[tokio::test]
async fn no_local_excludes_the_clients_own_messages() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    let mut other = Login::v5("other").connect(broker.address()?).await?;
    for qos in 0..3 {
        client.subscribe("a", qos | NO_LOCAL).await?;
        client.publish(&Publish::new("a", "own").qos(qos)).await?;
        other.publish(&Publish::new("a", "end").qos(qos)).await?;
        assert_eq!(client.receive_until("end").await?, [""; 0], "QoS {qos}");
    }
    Ok(())
}

#[tokio::test]
async fn resubscribing_replaces_the_subscription() -> Result<()> {
    let broker = Broker::start()?;
    for version in Version::ALL {
        let mut client = Login::new(version, "c").connect(broker.address()?).await?;
        client.subscribe("a", 0).await?;
        client.subscribe("a", 1).await?;
        for payload in ["once", "end"] {
            client.publish(&Publish::new("a", payload).qos(1)).await?;
        }
        let got = client.receive_and_ack().await?;
        ensure!((got.payload_text(), got.qos) == ("once", 1), "{got:?}");
        assert_eq!(client.receive_and_ack().await?.payload_text(), "end");
        assert_eq!(client.unsubscribe("a").await?, 0);
        let wanted = if version == Version::V5 { 0x11 } else { 0 };
        assert_eq!(client.unsubscribe("a").await?, wanted);
    }
    Ok(())
}

#[tokio::test]
async fn a_shared_subscription_gives_each_message_to_one_member() -> Result<()> {
    const COUNT: usize = 60;
    let broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for qos in 0..3 {
        let (sender, mut results) = mpsc::channel(2 * COUNT);
        for number in 0..3 {
            let login = Login::v5(&format!("member-{qos}-{number}"));
            let mut member = login.connect(broker.address()?).await?;
            let filter = format!("$share/workers/jobs/{qos}/#");
            member.subscribe(&filter, qos).await?;
            let sender = sender.clone();
            tokio::spawn(async move {
                while let Ok(got) = member.receive_and_ack().await {
                    drop(sender.send((number, got.payload_text().to_owned())).await);
                }
            });
        }
        let mut wanted = Vec::new();
        for number in 0..COUNT {
            let message = Publish::new(&format!("jobs/{qos}/x"), format!("{number:02}")).qos(qos);
            publisher.publish(&message).await?;
            wanted.push(format!("{number:02}"));
        }
        let mut got = Vec::new();
        let mut members = Vec::new();
        while got.len() < COUNT {
            let (member, payload) = in_time(results.recv()).await?.expect("a member");
            got.push(payload);
            members.push(member);
        }
        got.sort();
        assert_eq!(got, wanted, "QoS {qos}");
        members.sort_unstable();
        members.dedup();
        ensure!(members.len() > 1, "one member got all");
    }
    Ok(())
}

#[tokio::test]
async fn a_shared_subscription_gets_no_retained_messages() -> Result<()> {
    let broker = Broker::start()?;
    let mut client = Login::v5("c").connect(broker.address()?).await?;
    client
        .publish(&Publish::new("jobs", "old").qos(1).retained())
        .await?;
    client.subscribe("$share/workers/jobs", 1).await?;
    client.publish(&Publish::new("jobs", "end").qos(1)).await?;
    assert_eq!(client.receive_until("end").await?, [""; 0]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resubscribing_loses_no_messages() -> Result<()> {
    const COUNT: usize = 500;
    let broker = Broker::start()?;
    let address = broker.address()?;
    let mut client = Login::v5("c").connect(address).await?;
    client.subscribe("a", 1).await?;
    let publishing = tokio::spawn(async move {
        let mut publisher = Login::v5("p").connect(address).await?;
        for number in 0..COUNT {
            let message = Publish::new("a", number.to_string()).qos(1);
            publisher.publish(&message).await?;
        }
        anyhow::Ok(())
    });
    let mut numbers = Vec::new();
    let deadline = Deadline::start();
    while numbers.last() != Some(&(COUNT - 1)) {
        deadline.check()?;
        client.subscribe("a", 1).await?;
        numbers.push(client.receive_and_ack().await?.payload_text().parse()?);
    }
    publishing.await??;
    numbers.sort_unstable();
    numbers.dedup();
    assert_eq!(numbers, (0..COUNT).collect::<Vec<_>>());
    Ok(())
}

#[tokio::test]
async fn a_subscription_added_during_a_backlog_keeps_its_start_when_the_session_resumes() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("c").persistent().with(id::RECEIVE_MAXIMUM, 1_u32);
    let mut client = login.connect(broker.address()?).await?;
    client.subscribe("old", 1).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for (topic, payload) in [("old", "1"), ("old", "2"), ("new", "past")] {
        publisher.publish(&Publish::new(topic, payload).qos(1)).await?;
    }
    // The unacknowledged message holds the session's cursor before the others.
    client.message().await?;
    client.subscribe("new", 1).await?;
    client.disconnect().await?;
    publisher.publish(&Publish::new("new", "end").qos(1)).await?;
    let mut client = login.connect(broker.address()?).await?;
    assert_eq!(client.receive_until("end").await?, ["1", "2"]);
    Ok(())
}
