//! A minimal AMQP broker for testing the generator, with fault injection.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use mainstem_load::Target;
use parking_lot::Mutex;
use wire_amqp::{
    BasicAck, BasicConsumeOk, BasicDeliver, BasicNack, BasicQosOk, ChannelOpenOk, ConfirmSelectOk,
    ConnectionClose, ConnectionOpenOk, ConnectionStart, ConnectionTune, ExchangeDeclareOk, ExchangeDeleteOk,
    FrameKind, Method, Parsed, QueueBindOk, QueueDeclareOk, QueueDeleteOk, ShortBytes, Table, encode, parse,
};

/// The fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    RefuseLogin,
    /// Consumers are disconnected at their first delivery.
    DisconnectConsumer,
    /// Publishes are answered with `basic.nack`.
    Nack,
}

/// Each queue's consumer and its delivery count. All writes to consumers happen under this lock.
type Queues = Arc<Mutex<HashMap<String, Option<(TcpStream, u64)>>>>;

/// Starts a broker that lives as long as the test's process.
pub fn start(fault: Fault) -> Target {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = listener.local_addr().unwrap().to_string();
    let queues = Queues::default();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let stream = stream.unwrap();
            let queues = Arc::clone(&queues);
            stream.set_nodelay(true).unwrap();
            let client = Client {
                stream,
                queues,
                fault,
                confirms: None,
                publish: Default::default(),
            };
            // `serve` fails when the client disconnects; ignore that.
            thread::spawn(move || client.serve());
        }
    });
    Target {
        addresses: vec![url.parse().unwrap()],
        server_pids: vec![std::process::id()],
    }
}

struct Client {
    stream: TcpStream,
    queues: Queues,
    fault: Fault,
    /// Number of publishes since `confirm.select`; `None` before it.
    confirms: Option<u64>,
    /// Exchange, routing key and remaining body bytes of the publish in progress.
    publish: (String, String, u64),
}

impl Client {
    fn serve(mut self) -> Option<()> {
        let mut header = [0; 8];
        self.stream.read_exact(&mut header).ok()?;
        assert_eq!(header, *wire_amqp::PROTOCOL_HEADER);
        let start = ConnectionStart {
            version_major: 0,
            version_minor: 9,
            server_properties: Table::default(),
            mechanisms: b"PLAIN",
            locales: b"en_US",
        };
        self.send_method(0, start)?;
        let mut data = Vec::new();
        let mut piece = [0; 4096];
        loop {
            while let Parsed::Frame(frame, len) = parse(&data, 1 << 20).unwrap() {
                match frame.kind {
                    FrameKind::Method => self.handle_method(&Method::parse(frame.payload).unwrap())?,
                    FrameKind::Header => {
                        self.publish.2 = u64::from_be_bytes(frame.payload[4..12].try_into().unwrap());
                    }
                    FrameKind::Body => {
                        self.publish.2 -= frame.payload.len() as u64;
                        if self.publish.2 == 0 {
                            self.publish()?;
                        }
                    }
                    FrameKind::HeartBeat => {}
                }
                data.drain(..len);
            }
            let count = self.stream.read(&mut piece).ok().filter(|&count| count > 0)?;
            data.extend_from_slice(&piece[..count]);
        }
    }

    fn send_method<'a>(&self, channel: u16, method: impl Into<Method<'a>>) -> Option<()> {
        let mut out = Vec::new();
        encode::method(&mut out, channel, method);
        (&self.stream).write_all(&out).ok()
    }

    fn handle_method(&mut self, method: &Method<'_>) -> Option<()> {
        let queues = Arc::clone(&self.queues);
        let mut queues = queues.lock();
        match method {
            Method::ConnectionStartOk(_) if self.fault == Fault::RefuseLogin => {
                let close = ConnectionClose {
                    reply_code: 403,
                    reply_text: "ACCESS_REFUSED",
                    class_id: 0,
                    method_id: 0,
                };
                self.send_method(0, close)
            }
            Method::ConnectionStartOk(_) => {
                let tune = ConnectionTune {
                    channel_max: 10,
                    frame_max: 131_072,
                    heartbeat: 60,
                };
                self.send_method(0, tune)
            }
            Method::ConnectionOpen(_) => self.send_method(0, ConnectionOpenOk { known_hosts: "" }),
            Method::ChannelOpen(_) => self.send_method(1, ChannelOpenOk { channel_id: b"" }),
            Method::ExchangeDeclare(_) => self.send_method(1, ExchangeDeclareOk {}),
            Method::ExchangeDelete(_) => self.send_method(1, ExchangeDeleteOk {}),
            Method::QueueBind(_) => self.send_method(1, QueueBindOk {}),
            Method::QueueDeclare(declare) => {
                queues.insert(declare.queue.to_owned(), None);
                let declared = QueueDeclareOk {
                    queue: declare.queue,
                    message_count: 0,
                    consumer_count: 0,
                };
                self.send_method(1, declared)
            }
            Method::QueueDelete(delete) => {
                assert!(
                    queues.remove(delete.queue).is_some(),
                    "{} is no queue",
                    delete.queue
                );
                self.send_method(1, QueueDeleteOk { message_count: 0 })
            }
            Method::BasicQos(_) => self.send_method(1, BasicQosOk {}),
            Method::BasicConsume(consume) => {
                let reader = self.stream.try_clone().ok()?;
                *queues.get_mut(consume.queue).unwrap() = Some((reader, 0));
                self.send_method(1, BasicConsumeOk { consumer_tag: "c" })
            }
            Method::ConfirmSelect(_) => {
                self.confirms = Some(0);
                self.send_method(1, ConfirmSelectOk {})
            }
            Method::BasicPublish(publish) => {
                let text = |bytes: &ShortBytes<'_>| String::from_utf8(bytes.0.to_vec()).unwrap();
                self.publish = (text(&publish.exchange), text(&publish.routing_key), 0);
                Some(())
            }
            _ => Some(()),
        }
    }

    /// Delivers to the queue named by the routing key or, for a named exchange, to all queues.
    fn publish(&mut self) -> Option<()> {
        let queues = Arc::clone(&self.queues);
        let mut queues = queues.lock();
        let (exchange, key, _) = &self.publish;
        for (name, reader) in queues.iter_mut() {
            if exchange.is_empty() && name != key {
                continue;
            }
            let Some((reader, delivered)) = reader else {
                continue;
            };
            *delivered += 1;
            let deliver = BasicDeliver {
                consumer_tag: "c",
                delivery_tag: *delivered,
                redelivered: false,
                exchange: ShortBytes(b""),
                routing_key: ShortBytes(key.as_bytes()),
            };
            let mut out = Vec::new();
            encode::content(&mut out, 1, deliver, b"\0\0", 1);
            for (head, piece) in encode::body(1, b"x", 0) {
                out.extend_from_slice(&[&head, piece, encode::END].concat());
            }
            // Errors only mean that the client has disconnected.
            if self.fault == Fault::DisconnectConsumer {
                let _ = reader.shutdown(Shutdown::Both);
            }
            let _ = reader.write_all(&out);
        }
        let Some(count) = &mut self.confirms else {
            return Some(());
        };
        *count += 1;
        let delivery_tag = *count;
        match self.fault {
            Fault::Nack => self.send_method(
                1,
                BasicNack {
                    delivery_tag,
                    multiple: false,
                    requeue: false,
                },
            ),
            _ => self.send_method(
                1,
                BasicAck {
                    delivery_tag,
                    multiple: delivery_tag.is_multiple_of(2),
                },
            ),
        }
    }
}
