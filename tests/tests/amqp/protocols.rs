//! AMQP queues and messages as seen by clients of other protocols.

use std::time::Duration;

use anyhow::bail;

use super::*;

#[test]
fn stomp_reads_what_pika_wrote() -> Result<()> {
    let server = start("")?;
    check_amqp(&amqp_url(&server)?, "store")?;
    let mut client = Client::connect(address(&server)?)?;
    client.subscribe("0", "/amq/queue/py.stored", "client-individual", &[])?;
    for number in 0..100 {
        let message = client.message()?;
        assert_eq!(message.body, number.to_string());
        assert_eq!(message.header("number"), message.body);
        assert_eq!(message.header("persistent"), "true");
    }
    // Messages that the STOMP client leaves unacknowledged remain available, unchanged.
    drop(client);
    check_amqp(&amqp_url(&server)?, "verify")
}

#[tokio::test]
async fn a_confirm_waits_for_the_stream_that_captures_the_key() -> Result<()> {
    let server = start("")?;
    let nats = async_nats::connect(server.nats_address()?.to_string()).await?;
    let config = async_nats::jetstream::stream::Config {
        name: "S".into(),
        subjects: vec!["py.*".into()],
        max_messages: 1,
        discard: async_nats::jetstream::stream::DiscardPolicy::New,
        ..Default::default()
    };
    let stream = async_nats::jetstream::new(nats).create_stream(config).await?;
    check_amqp(&amqp_url(&server)?, "captured")?;
    assert_eq!(stream.get_info().await?.state.messages, 1);
    Ok(())
}

/// Time to wait for a delivery before publishing again, up to `MAX_ATTEMPTS` times.
const DELIVERY_WAIT: Duration = Duration::from_millis(100);
const MAX_ATTEMPTS: usize = 100;

#[test]
fn keys_of_amq_topic_are_live_subjects() -> Result<()> {
    let server = start("")?;
    check_amqp(&amqp_url(&server)?, "bind")?;
    let mut reader = Client::connect(address(&server)?)?;
    let mut sender = Client::connect(address(&server)?)?;
    reader.subscribe("live", "/topic/py.live.a", "auto", &[])?;
    check_amqp(&amqp_url(&server)?, "live")?;
    assert_eq!(reader.message()?.body, "from pika");
    reader.subscribe("stored", "/amq/queue/py.live", "auto", &[])?;
    assert_eq!(reader.message()?.body, "from pika");
    // A binding captures other protocols' publishes only after a short delay, so retry.
    for _ in 0..MAX_ATTEMPTS {
        sender.put("/topic/py.live.b", "from stomp")?;
        if reader.expect_silence(DELIVERY_WAIT).is_err() {
            assert_eq!(reader.message()?.body, "from stomp");
            return Ok(());
        }
    }
    bail!("no message of another protocol came")
}
