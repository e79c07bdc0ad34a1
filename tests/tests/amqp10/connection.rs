//! Handshakes, timeouts, and the frames that end a connection or a session.

use anyhow::Result;
use mainstem_tests::amqp10::Client;
use mainstem_tests::server::Signal;
use mainstem_tests::stomp::start;
use wire_amqp10::{AMQP_HEADER, Attach, Begin, Flow, Open, Performative, SASL_HEADER, Value};

use super::{assert_contains, assert_fails, connect, send_all, texts};

const USERS: &str = "
auth:
  accounts: [{name: shop}, {name: books}]
  users: [{name: app, password: secret, account: shop}]
";

#[test]
fn open_announces_what_rabbitmq_clients_require_and_our_name() -> Result<()> {
    let server = start("")?;
    let mut client = Client::open(server.address("amqp")?)?;
    // The header can arrive in pieces, although it decides which version serves the connection.
    client.send_raw(&SASL_HEADER[..5])?;
    assert_eq!(client.exchange_headers(&SASL_HEADER[5..])?, SASL_HEADER);

    let answer = Client::open(server.address("amqp")?)?.begin(&Open::default())?;
    let Performative::Open(open) = answer.performative()? else {
        panic!("not an open");
    };
    let announced = ["product", "version", "server"].map(|name| open.properties.get(name).text());
    assert_eq!(announced, ["RabbitMQ", "4.2.0", "Mainstem"].map(Some));
    assert!(open.offered_capabilities.contains("ANONYMOUS-RELAY"));
    Ok(())
}

#[test]
fn a_login_is_required_and_reaches_only_its_own_account() -> Result<()> {
    let server = start(USERS)?;
    let open = || Client::open(server.address("amqp")?);
    assert_eq!(open()?.exchange_headers(AMQP_HEADER)?, SASL_HEADER);
    assert_fails(open()?.log_in("app", "wrong"), "code: 1");
    let enter = |hostname| {
        let mut client = open()?;
        client.log_in("app", "secret")?;
        client.begin(&Open {
            hostname: Some(hostname),
            ..Open::default()
        })
    };
    enter("broker.example")?;
    enter("vhost:shop")?;
    assert_fails(enter("vhost:books"), "close: amqp:not-allowed");
    Ok(())
}

#[test]
fn both_sides_have_an_idle_timeout() -> Result<()> {
    let server = start("amqp: {heartbeat: 1s}")?;
    let mut client = Client::open(server.address("amqp")?)?;
    client.begin(&Open {
        idle_time_out: Some(200),
        ..Open::default()
    })?;
    assert!(
        client.read_frame()?.performative().is_err(),
        "a heartbeat is an empty frame"
    );
    assert_contains(&client.ending(None), "within the idle timeout");
    Ok(())
}

#[test]
fn malformed_frames_close_only_their_own_connection() -> Result<()> {
    let server = start("")?;
    let mut bystander = connect(&server)?;
    let frame = |body: &[u8]| [&(body.len() as u32 + 8).to_be_bytes()[..], b"\x02\0\0\0", body].concat();
    for (bytes, expected) in [
        (b"\xff\xff\xff\xff\x02\0\0\0".to_vec(), "framing-error"),
        (frame(b"\0\x53\x7f\x45"), "decode-error"),
        // Descriptors, nested far beyond the depth limit.
        (frame(&[0; 60_000]), "decode-error"),
        // An `open` whose second field is an array of four billion nulls.
        (
            frame(b"\0\x53\x10\xc0\x0d\x02\xa1\0\xf0\0\0\0\x05\xff\xff\xff\xff\x40"),
            "decode-error",
        ),
    ] {
        let mut client = connect(&server)?;
        client.send_raw(&bytes)?;
        assert_contains(&client.ending(None), expected);
    }
    send_all(&mut bystander, "q", &["unharmed"])
}

#[test]
fn protocol_errors_name_their_cause() -> Result<()> {
    let server = start("")?;
    let mut client = connect(&server)?;
    client.flow(Flow {
        handle: Some(7),
        ..Flow::default()
    })?;
    assert_contains(&client.ending(None), "end: amqp:session:unattached-handle");

    let mut client = connect(&server)?;
    let handle = client.sender(None)?;
    client.send(&Attach {
        handle,
        ..Attach::default()
    })?;
    assert_contains(&client.ending(None), "end: amqp:session:handle-in-use");

    let mut client = connect(&server)?;
    client.send(&Begin::default())?;
    assert_contains(&client.ending(None), "close: amqp:illegal-state");
    Ok(())
}

#[test]
fn a_container_id_can_be_exclusive() -> Result<()> {
    let server = start("")?;
    let open = || {
        let mut client = Client::open(server.address("amqp")?)?;
        client.begin(&Open {
            container_id: "billing.* >",
            desired_capabilities: Value::Symbol("sole-connection-for-container"),
            ..Open::default()
        })?;
        anyhow::Ok(client)
    };
    let first = open()?;
    assert_fails(open(), "another connection has this container ID");
    drop(first);
    open().map(drop)
}

#[test]
fn a_shutdown_is_announced_and_accepted_messages_survive_a_kill() -> Result<()> {
    let mut server = start("")?;
    send_all(&mut connect(&server)?, "q", &["a", "b"])?;
    server.restart(Signal::KILL)?;
    let mut client = connect(&server)?;
    let receiver = client.receiver("/queues/q")?;
    assert_eq!(texts(&client.drain(receiver, 5)?)?, ["a", "b"]);
    server.signal(Signal::TERM)?;
    assert_contains(&client.ending(None), "close: amqp:connection:forced");
    Ok(())
}
