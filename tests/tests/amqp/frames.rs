//! Raw AMQP frame sequences that no client library would send.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::Result;
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::stomp::start;

/// Sends `input` to a new broker, and returns everything it writes until it closes the connection.
fn response_to(input: &[u8]) -> Result<Vec<u8>> {
    let server = start("")?;
    let mut stream = TcpStream::connect(server.address("amqp")?)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(input)?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(response)
}

fn contains(response: &[u8], text: &str) -> bool {
    response.windows(text.len()).any(|part| part == text.as_bytes())
}

#[test]
fn an_unsupported_protocol_header_gets_the_supported_one() -> Result<()> {
    assert_eq!(response_to(b"AMQP\x02\x01\0\0")?, b"AMQP\0\0\x09\x01");
    assert_eq!(response_to(b"GET / HTTP/1.1\r\n\r\n")?, b"AMQP\0\0\x09\x01");
    Ok(())
}

#[test]
fn protocol_errors_report_their_cause() -> Result<()> {
    let too_long = b"AMQP\0\0\x09\x01\x01\0\0\xff\0\0\0";
    assert!(contains(
        &response_to(too_long)?,
        "FRAME_ERROR - frame size exceeds frame-max"
    ));
    let too_early = b"AMQP\0\0\x09\x01\x01\0\x01\0\0\0\x05\0\x14\0\x0a\0\xce";
    assert!(contains(&response_to(too_early)?, "CHANNEL_ERROR"));
    Ok(())
}

fn frame(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    let mut frame = vec![kind];
    frame.extend(channel.to_be_bytes());
    frame.extend((payload.len() as u32).to_be_bytes());
    frame.extend(payload);
    frame.push(0xce);
    frame
}

/// `basic.publish` to queue `q` through the default exchange.
const PUBLISH_METHOD: &[u8] = b"\0\x3c\0\x28\0\0\0\x01q\0";

fn content_header_frame(channel: u16, body_bytes: u64) -> Vec<u8> {
    let payload = [&b"\0\x3c\0\0"[..], &body_bytes.to_be_bytes(), b"\0\0"].concat();
    frame(2, channel, &payload)
}

/// Encodes the client side of the handshake, from the protocol header to `connection.open`.
fn handshake_bytes() -> Vec<u8> {
    let mut input = b"AMQP\0\0\x09\x01".to_vec();
    let start_ok = b"\0\x0a\0\x0b\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US";
    let tune_ok = b"\0\x0a\0\x1f\x07\xff\0\x02\0\0\0\0";
    for method in [&start_ok[..], tune_ok, b"\0\x0a\0\x28\x01/\0\0"] {
        input.extend(frame(1, 0, method));
    }
    input
}

/// Starts a 16 MiB message on each of many channels and never sends the bodies.
#[test]
fn incomplete_messages_hit_the_connection_buffer_limit() -> Result<()> {
    let mut input = handshake_bytes();
    for channel in 1..=20 {
        input.extend(frame(1, channel, b"\0\x14\0\x0a\0"));
        input.extend(frame(1, channel, PUBLISH_METHOD));
        input.extend(content_header_frame(channel, 16 << 20));
    }
    let text = "RESOURCE_ERROR - connection buffer limit of";
    assert!(contains(&response_to(&input)?, text));
    Ok(())
}

/// `basic.get` and `tx.commit` each block later frames until the queue responds.
#[test]
fn pipelined_frames_all_get_responses() -> Result<()> {
    let mut input = handshake_bytes();
    let open = b"\0\x14\0\x0a\0";
    let select = b"\0\x5a\0\x0a";
    let commit = b"\0\x5a\0\x14";
    let declare = b"\0\x32\0\x0a\0\0\x01q\x02\0\0\0\0";
    let get = b"\0\x3c\0\x46\0\0\x01q\x01";
    for method in [&open[..], declare, select] {
        input.extend(frame(1, 1, method));
    }
    for body in ["first", "other"] {
        input.extend(frame(1, 1, PUBLISH_METHOD));
        input.extend(content_header_frame(1, body.len() as u64));
        input.extend(frame(3, 1, body.as_bytes()));
        input.extend(frame(1, 1, commit));
        input.extend(frame(1, 1, get));
    }
    input.extend(frame(1, 0, b"\0\x0a\0\x32\0\xc8\0\0\0\0\0"));
    let response = response_to(&input)?;
    assert!(contains(&response, "first") && contains(&response, "other"));
    assert!(response.ends_with(&frame(1, 0, b"\0\x0a\0\x33")), "close-ok");
    Ok(())
}
