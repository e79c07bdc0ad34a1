//! Shared subscriptions at QoS 1 and 2: the group loses no messages when a member leaves.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Wire};

const SHARED_FILTER: &str = "$share/workers/jobs/#";

async fn publish(publisher: &mut Wire, numbers: std::ops::Range<u32>, qos: u8) -> Result<()> {
    for number in numbers {
        let job = Publish::new(&format!("jobs/{}", number % 3), number.to_string());
        publisher.publish(&job.qos(qos)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn unacknowledged_messages_are_redelivered_to_another_member() -> Result<()> {
    let broker = Broker::start()?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    let mut lazy = Login::v5("lazy").connect(broker.address()?).await?;
    lazy.subscribe(SHARED_FILTER, 1).await?;
    publish(&mut publisher, 0..10, 1).await?;
    for number in 0..10 {
        let got = lazy.message().await?;
        assert_eq!(got.payload_text(), number.to_string());
        if number == 4 {
            lazy.acknowledge(&got).await?;
        }
    }
    lazy.round_trip().await?;
    let mut other = Login::v5("other").connect(broker.address()?).await?;
    other.subscribe(SHARED_FILTER, 1).await?;
    drop(lazy);
    let mut rest = Vec::new();
    for _ in 0..9 {
        rest.push(other.receive_and_ack().await?.payload_text().to_owned());
    }
    assert_eq!(rest, ["0", "1", "2", "3", "5", "6", "7", "8", "9"]);
    Ok(())
}

#[tokio::test]
async fn a_group_queues_messages_while_all_members_are_offline() -> Result<()> {
    let mut broker = Broker::start()?;
    let login = Login::v5("m").persistent();
    let mut member = login.connect(broker.address()?).await?;
    member.subscribe(SHARED_FILTER, 2).await?;
    member.disconnect().await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publish(&mut publisher, 0..20, 2).await?;
    broker.kill_and_restart()?;
    let mut member = login.connect(broker.address()?).await?;
    ensure!(member.session_present, "no session");
    for number in 0..20 {
        assert_eq!(member.receive_and_ack().await?.payload_text(), number.to_string());
    }
    Ok(())
}

/// Once a QoS 2 delivery has started, the message belongs to that session, even while its client is offline.
#[tokio::test]
async fn an_in_flight_qos_2_delivery_stays_with_its_session() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("m").persistent();
    let mut member = login.connect(broker.address()?).await?;
    member.subscribe(SHARED_FILTER, 2).await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publish(&mut publisher, 0..1, 2).await?;
    let in_flight = member.message().await?;
    drop(member);
    let mut other = Login::v5("o").connect(broker.address()?).await?;
    other.subscribe(SHARED_FILTER, 2).await?;
    publish(&mut publisher, 1..2, 2).await?;
    assert_eq!(other.receive_and_ack().await?.payload_text(), "1");
    let mut member = login.connect(broker.address()?).await?;
    let again = member.receive_and_ack().await?;
    assert_eq!(
        (again.payload_text(), again.dup, again.packet_id),
        ("0", true, in_flight.packet_id)
    );
    Ok(())
}

#[tokio::test]
async fn an_unsubscribed_member_receives_no_more_messages() -> Result<()> {
    let broker = Broker::start()?;
    let mut member = Login::v5("m").connect(broker.address()?).await?;
    member.subscribe(SHARED_FILTER, 1).await?;
    member.subscribe("end", 1).await?;
    assert_eq!(member.unsubscribe(SHARED_FILTER).await?, 0);
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publish(&mut publisher, 0..5, 1).await?;
    publisher.publish(&Publish::new("end", "end").qos(1)).await?;
    assert_eq!(member.receive_until("end").await?, [""; 0]);
    member.subscribe(SHARED_FILTER, 1).await?;
    publish(&mut publisher, 5..6, 1).await?;
    // The group ended with its last member, so the messages in between are nobody's.
    assert_eq!(member.receive_and_ack().await?.payload_text(), "5");
    Ok(())
}
