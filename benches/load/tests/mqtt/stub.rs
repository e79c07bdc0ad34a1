//! A minimal MQTT broker for testing the generator, with fault injection.

use std::collections::HashMap;
use std::io::{BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use mainstem_load::Target;
use parking_lot::Mutex;

/// The fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    /// CONNECT is answered with "not authorized".
    RefuseLogin,
    /// Subscribers are disconnected at their first delivery.
    DisconnectSubscriber,
}

/// Subscribers by topic. All writes to subscribers happen under this lock.
type Subscribers = Arc<Mutex<HashMap<Vec<u8>, Vec<TcpStream>>>>;

/// Starts a broker that lives as long as the test's process.
pub fn start(fault: Fault) -> Target {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = listener.local_addr().unwrap().to_string();
    let subscribers = Subscribers::default();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.unwrap();
            let subscribers = Arc::clone(&subscribers);
            stream.set_nodelay(true).unwrap();
            // `serve` fails when the client disconnects; ignore that.
            thread::spawn(move || serve(&stream, &subscribers, fault));
        }
    });
    Target {
        addresses: vec![url.parse().unwrap()],
        server_pids: vec![std::process::id()],
    }
}

fn serve(mut stream: &TcpStream, subscribers: &Subscribers, fault: Fault) -> Option<()> {
    let mut input = BufReader::new(stream);
    loop {
        let packet = read_packet(&mut input)?;
        let first = packet[0];
        let body = &packet[2..];
        let ack = |first| [first, 2, body[0], body[1]];
        match first >> 4 {
            1 if fault == Fault::RefuseLogin => stream.write_all(b"\x20\x02\x00\x05").ok()?,
            1 => stream.write_all(b"\x20\x02\x00\x00").ok()?,
            3 => {
                let (topic, rest) = body[2..].split_at(body[1].into());
                publish(subscribers, topic, &packet, fault);
                match first & 0x06 {
                    0 => {}
                    2 => stream.write_all(&[0x40, 2, rest[0], rest[1]]).ok()?,
                    _ => stream.write_all(&[0x50, 2, rest[0], rest[1]]).ok()?,
                }
            }
            5 => {
                let _lock = subscribers.lock();
                stream.write_all(&ack(0x62)).ok()?;
            }
            6 => stream.write_all(&ack(0x70)).ok()?,
            8 => {
                let (topic, qos) = body[4..].split_at(body[3].into());
                let mut subscribers = subscribers.lock();
                subscribers
                    .entry(topic.to_owned())
                    .or_default()
                    .push(stream.try_clone().ok()?);
                stream.write_all(&[0x90, 3, body[0], body[1], qos[0]]).ok()?;
            }
            _ => {}
        }
    }
}

/// Reads one packet, whose remaining length must be below 128.
fn read_packet(mut input: impl Read) -> Option<Vec<u8>> {
    let mut packet = vec![0; 2];
    input.read_exact(&mut packet).ok()?;
    assert!(packet[1] < 128, "the stub takes short packets only");
    packet.resize(2 + usize::from(packet[1]), 0);
    input.read_exact(&mut packet[2..]).ok()?;
    Some(packet)
}

fn publish(subscribers: &Subscribers, topic: &[u8], packet: &[u8], fault: Fault) {
    let subscribers = subscribers.lock();
    for mut stream in subscribers.get(topic).into_iter().flatten() {
        // Errors only mean that the client has disconnected.
        if fault == Fault::DisconnectSubscriber {
            let _ = stream.shutdown(Shutdown::Both);
        }
        let _ = stream.write_all(packet);
    }
}
