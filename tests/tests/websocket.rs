//! NATS over WebSocket, using raw frames.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::server::{Launch, Server, WAIT_TIMEOUT};

const UPGRADE_REQUEST: &str = "GET / HTTP/1.1\r\nHost: here\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
/// First byte of a binary WebSocket frame: the FIN bit and the opcode.
const BINARY_FRAME: u8 = 0x82;
/// First byte of a close frame: the FIN bit and the opcode.
const CLOSE_FRAME: u8 = 0x88;
/// Clients must mask their frames (RFC 6455, 5.2). An all-zero mask leaves the payload unchanged.
const MASKED: u8 = 0x80;
const ZERO_MASK: [u8; 4] = [0; 4];
/// The longest payload whose length fits in one byte. Longer ones in these tests fit in two.
const MAX_SHORT_PAYLOAD: u8 = 125;

fn connect(server: &Server) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(server.address("websocket")?)?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    stream.write_all(UPGRADE_REQUEST.as_bytes())?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(read_byte(&mut stream)?);
    }
    ensure!(head.starts_with(b"HTTP/1.1 101 "), "not upgraded");
    Ok(stream)
}

fn read_byte(stream: &mut TcpStream) -> Result<u8> {
    let mut one = [0];
    stream.read_exact(&mut one)?;
    Ok(one[0])
}

fn send(stream: &mut TcpStream, text: &str) -> Result<()> {
    let len = u8::try_from(text.len())
        .ok()
        .filter(|len| *len <= MAX_SHORT_PAYLOAD);
    stream.write_all(&[BINARY_FRAME, MASKED | len.context("a short message")?])?;
    stream.write_all(&ZERO_MASK)?;
    Ok(stream.write_all(text.as_bytes())?)
}

fn receive(stream: &mut TcpStream) -> Result<String> {
    ensure!(read_byte(stream)? == BINARY_FRAME, "not a binary message");
    let len = match read_byte(stream)? {
        short @ ..=MAX_SHORT_PAYLOAD => u16::from(short),
        _ => u16::from_be_bytes([read_byte(stream)?, read_byte(stream)?]),
    };
    let mut payload = vec![0; len.into()];
    stream.read_exact(&mut payload)?;
    Ok(String::from_utf8(payload)?)
}

/// A new connection's socket is not yet known to be writable. INFO must be sent as soon as it is, rather than with the next
/// write (the server's first PING).
#[test]
fn info_does_not_wait_for_the_first_ping() -> Result<()> {
    let config = "websocket { listen: \"127.0.0.1:-1\", no_tls: true }";
    let server = Launch::nats_server(&binaries::broker()?, config)?.start()?;
    let mut stream = connect(&server)?;
    ensure!(receive(&mut stream)?.starts_with("INFO {"));
    send(&mut stream, "CONNECT {\"verbose\":false}\r\nPING\r\n")?;
    assert_eq!(receive(&mut stream)?, "PONG\r\n");
    Ok(())
}

#[test]
fn a_client_refused_mid_payload_receives_the_error() -> Result<()> {
    let config = "max_payload: 1000\nwebsocket { listen: \"127.0.0.1:-1\", no_tls: true }";
    let server = Launch::nats_server(&binaries::broker()?, config)?.start()?;
    let mut stream = connect(&server)?;
    ensure!(receive(&mut stream)?.starts_with("INFO {"));
    send(&mut stream, "CONNECT {\"verbose\":false}\r\nPUB a 100000\r\n")?;
    server.await_log("maximum payload exceeded")?;
    for _ in 0..1000 {
        send(&mut stream, &"x".repeat(100))?;
    }
    assert_eq!(receive(&mut stream)?, "-ERR 'Maximum Payload Violation'\r\n");
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest)?;
    ensure!(rest.starts_with(&[CLOSE_FRAME]), "no close frame: {rest:?}");
    Ok(())
}
