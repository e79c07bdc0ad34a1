//! Tests writing through each protocol and reading through each other one. A cell is one writer and reader pair.
//!
//! Each cell has its own subjects, so its reader is the only destination besides a JetStream writer's stream. In a cluster,
//! writer and reader use different nodes.

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Amqp, Amqp10, Client, Endpoint, Message, Property, Protocol, retry};
use serde_json::json;

use crate::cross::brokers::{ADMIN, Brokers, in_parallel, user};

const KEY: &str = "device7";
const EXPIRY_MS: u64 = 3_600_000;
const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

/// Selects which side of a cell goes through the HTTP gateway.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HttpSide {
    Neither,
    Writer,
    Reader,
}

struct Cell {
    writer: Protocol,
    reader: Protocol,
    writer_node: Endpoint,
    reader_node: Endpoint,
    third_node: Endpoint,
    /// The cell's name, which is also the first token of its subjects.
    name: String,
    durable: String,
    subject: String,
    /// What the writer publishes to, which a mapping or an import may rename to `subject`.
    written: String,
    filter: String,
}

impl Cell {
    fn all(
        brokers: &Brokers,
        aspect: &str,
        http: &[HttpSide],
        writers: &[Protocol],
        readers: &[Protocol],
    ) -> Vec<Self> {
        let pairs = writers
            .iter()
            .flat_map(|writer| readers.iter().map(|reader| (*writer, *reader)));
        let pairs = pairs.flat_map(|(writer, reader)| http.iter().map(move |http| (writer, reader, *http)));
        let pairs = pairs.filter(|(writer, reader, http)| match http {
            HttpSide::Neither => true,
            HttpSide::Writer => Protocol::SUBJECT_BASED.contains(writer),
            HttpSide::Reader => Protocol::SUBJECT_BASED.contains(reader),
        });
        let cells = pairs.enumerate().map(|(number, (writer, reader, http))| {
            let via = |side| if http == side { "HTTP-" } else { "" };
            let name = format!(
                "{aspect}-{}{writer}-to-{}{reader}",
                via(HttpSide::Writer),
                via(HttpSide::Reader)
            );
            let endpoint = |node, side| Endpoint {
                gateway: (http == side).then(|| brokers.gateway_address(node)),
                ..brokers.endpoint(node, ADMIN)
            };
            Self {
                writer,
                reader,
                writer_node: endpoint(number, HttpSide::Writer),
                reader_node: endpoint(number + 1, HttpSide::Reader),
                third_node: brokers.endpoint(number + 2, ADMIN),
                durable: format!("{name}-reader"),
                subject: format!("{name}.{KEY}"),
                written: format!("{name}.{KEY}"),
                filter: format!("{name}.>"),
                name,
            }
        });
        cells.collect()
    }

    /// Gives the writer another namespace, and puts both sides in accounts that have a user of the same name.
    fn rename(&mut self, writer: &str, reader: &str) {
        self.written = format!("old-{}", self.subject);
        for (endpoint, account) in [
            (&mut self.writer_node, writer),
            (&mut self.reader_node, reader),
            (&mut self.third_node, reader),
        ] {
            account.clone_into(&mut endpoint.user);
            account.clone_into(&mut endpoint.password);
        }
    }

    fn written_namespace(&self) -> &str {
        self.written.split('.').next().unwrap_or_default()
    }

    /// Connects the writer and the reader, subscribes the reader without durable state, and returns them in that order.
    fn connect_live(&self) -> Result<(Box<dyn Client>, Box<dyn Client>)> {
        let mut writer = self.writer_node.connect(self.writer)?;
        if self.writer == Protocol::Kafka {
            writer.prepare(self.written_namespace())?;
        }
        let mut reader = self.reader_node.connect(self.reader)?;
        reader.subscribe(&self.filter)?;
        // A Kafka record is published by its partition's leader, which may be any node.
        self.reader_node.propagate_interest(&Endpoint {
            addresses: self.writer_node.addresses,
            ..self.reader_node.clone()
        })?;
        self.reader_node.propagate_interest(&self.third_node)?;
        Ok((writer, reader))
    }

    /// Creates the reader's durable destination and returns the writer. The writer connects first so that it can publish as soon
    /// as the destination is confirmed.
    fn create_durable(&self) -> Result<Box<dyn Client>> {
        let mut writer = self.writer_node.connect(self.writer)?;
        match self.writer {
            // The stream that acknowledges a publish captures its final subject.
            Protocol::Nats if self.written != self.subject => {
                self.third_node.connect(self.writer)?.prepare(&self.name)?;
            }
            _ => writer.prepare(self.written_namespace())?,
        }
        self.reader_node
            .connect(self.reader)?
            .create_durable(&self.durable, &self.filter)?;
        Ok(writer)
    }

    fn resume(&self) -> Result<Box<dyn Client>> {
        self.reader_node.resume(self.reader, &self.durable, &self.filter)
    }

    fn expect_message(&self, reader: &mut dyn Client, body: &str) -> Result<Message> {
        let message = reader.receive().with_context(|| format!("expected {body:?}"))?;
        // Leadership moves in a new cluster, which may redeliver an earlier message.
        if message.redelivered && message.body != body {
            return self.expect_message(reader, body);
        }
        let got = (&message.subject, &message.body[..]);
        let wanted = (&self.subject, body);
        ensure!(got == wanted, "expected {wanted:?}, got {got:?}");
        Ok(message)
    }

    fn both_among(&self, protocols: &[Protocol]) -> bool {
        protocols.contains(&self.writer) && protocols.contains(&self.reader)
    }

    /// Builds a message with every property that both protocols can express.
    fn message_with_properties(&self) -> Message {
        use Protocol::{Amqp, Amqp10, Kafka, Mqtt, Stomp};
        let is_binary = self.both_among(&[Mqtt, Amqp, Amqp10, Kafka])
            && self.writer_node.gateway.or(self.reader_node.gateway).is_none();
        let mut message = Message::new("{}")
            .with(Property::ContentType, "application/json")
            .with(
                Property::CorrelationId,
                if is_binary {
                    &b"\0\xff\r\n%41"[..]
                } else {
                    b"c-9%41"
                },
            )
            .with(Property::MessageId, "m-1")
            .with(Property::Key, KEY)
            .with_header("link", "/files/a%20b?at=12%3A30")
            .with_header(
                "traceparent",
                "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            )
            .with_header("tracestate", "congo=t61r%20cWkgMz, rojo@x=00f")
            .with_header("Mixed-Case", "two words");
        if self.both_among(&[Mqtt, Amqp, Amqp10, Stomp]) {
            message = message.with(Property::Expiry, EXPIRY_MS.to_string());
        }
        message
    }

    /// Builds a message whose user headers have names that the broker reserves. STOMP omits `expiration`, which is a native
    /// header there.
    fn message_with_reserved_names(&self) -> Message {
        let message = Message::new("names").with_header("MQTT-QoS", "1");
        match self.writer {
            Protocol::Stomp => message,
            _ => message.with_header("expiration", "0"),
        }
    }

    fn expect_properties(&self, reader: &mut dyn Client) -> Result<()> {
        let sent = self.message_with_properties();
        let got = self.expect_message(reader, &sent.body)?;
        let mut wrong = Vec::new();
        for (&property, value) in &sent.properties {
            let is_right = match (property, got.get(property)) {
                (Property::Expiry, Some(left)) => (EXPIRY_MS / 2..=EXPIRY_MS).contains(&left.parse()?),
                _ => got.properties.get(&property) == Some(value),
            };
            if !is_right {
                wrong.push(format!("{property:?} is {:?}", got.get(property)));
            }
        }
        let changed = sent.headers.iter().filter(|header| !got.headers.contains(header));
        wrong.extend(changed.map(|(name, _)| format!("header {name} is missing or changed")));
        ensure!(wrong.is_empty(), "{}", wrong.join(", "));
        self.expect_message(reader, "names").map(drop)
    }
}

fn check_live_delivery(cell: &Cell) -> Result<()> {
    let (mut writer, mut reader) = cell.connect_live()?;
    for body in ["1", "2", "3"] {
        writer.publish(&cell.written, &Message::new(body))?;
        cell.expect_message(&mut *reader, body)?;
    }
    Ok(())
}

fn check_live_properties(cell: &Cell) -> Result<()> {
    let (mut writer, mut reader) = cell.connect_live()?;
    writer.publish(&cell.subject, &cell.message_with_properties())?;
    writer.publish(&cell.subject, &cell.message_with_reserved_names())?;
    cell.expect_properties(&mut *reader)
}

fn check_stored_properties(cell: &Cell) -> Result<()> {
    let mut writer = cell.create_durable()?;
    writer.store(&cell.written, &cell.message_with_properties())?;
    writer.store(&cell.written, &cell.message_with_reserved_names())?;
    cell.expect_properties(&mut *cell.resume()?)
}

fn check_reply(cell: &Cell) -> Result<()> {
    let (mut requester, mut responder) = cell.connect_live()?;
    let inbox = requester.inbox()?;
    check_round_trip(cell, &mut *requester, &inbox, &mut *responder)
}

fn check_direct_reply(cell: &Cell) -> Result<()> {
    let (_, mut responder) = cell.connect_live()?;
    if cell.writer == Protocol::Amqp10 {
        let mut requester = Amqp10::connect(&cell.writer_node)?;
        let inbox = requester.listen_dynamic("rabbitmq:volatile-queue")?;
        return check_round_trip(cell, &mut requester, &inbox, &mut *responder);
    }
    let mut requester = Amqp::connect(&cell.writer_node)?;
    requester.consume(DIRECT_REPLY_TO)?;
    check_round_trip(cell, &mut requester, DIRECT_REPLY_TO, &mut *responder)
}

/// Checks request and reply under each protocol's convention: NATS clients use only reply subjects, and the others also copy the
/// correlation ID.
fn check_round_trip(
    cell: &Cell,
    requester: &mut dyn Client,
    inbox: &str,
    responder: &mut dyn Client,
) -> Result<()> {
    for id in ["first", "second"] {
        let mut request = Message::new(id).with(Property::ReplyTo, inbox);
        if cell.writer != Protocol::Nats {
            request = request.with(Property::CorrelationId, id);
        }
        requester.publish(&cell.written, &request)?;

        if (cell.writer, cell.reader) == (Protocol::Nats, Protocol::Amqp)
            && cell.reader_node.gateway.is_some()
        {
            // The HTTP reader has no consumer on its queue between two polls, so the requester may first get "no responders".
            // Discard that.
            requester.poll(std::time::Duration::from_secs(2))?;
        }
        let received = cell.expect_message(responder, id)?;
        let address = received.get(Property::ReplyTo).context("no reply address")?;
        let mut response = Message::new(format!("re {id}"));
        if let Some(id) = received
            .get(Property::CorrelationId)
            .filter(|_| cell.reader != Protocol::Nats)
        {
            response = response.with(Property::CorrelationId, id);
        }
        responder.send(&address, &response)?;

        let got = requester
            .receive()
            .with_context(|| format!("replied to {address}"))?;
        ensure!(got.body == response.body, "the reply is {:?}", got.body);
        let correlation = got.get(Property::CorrelationId);
        ensure!(
            correlation == request.get(Property::CorrelationId),
            "the correlation ID is {correlation:?}"
        );
    }
    Ok(())
}

fn write_before_crash(cell: &Cell) -> Result<()> {
    let mut writer = cell.create_durable()?;
    (0..10).try_for_each(|number| writer.store(&cell.subject, &Message::new(number.to_string())))
}

/// Checks that the messages from before the crash arrive once and in order, ahead of a new message.
fn read_after_crash(cell: &Cell) -> Result<()> {
    cell.writer_node
        .connect(cell.writer)?
        .store(&cell.subject, &Message::new("10"))?;
    let mut reader = cell.resume()?;
    (0..=10).try_for_each(|number| cell.expect_message(&mut *reader, &number.to_string()).map(drop))
}

/// Checks that the first publish acknowledged after a restart is delivered. Earlier, failed attempts may also be.
fn check_publish_right_after_restart(cell: &Cell) -> Result<()> {
    let mut attempt = 0;
    retry(2 * cell.writer_node.timeout, || {
        attempt += 1;
        cell.writer_node
            .connect(cell.writer)?
            .store(&cell.subject, &Message::new(attempt.to_string()))
    })?;
    let mut reader = retry(cell.reader_node.timeout, || cell.resume())?;
    // Leaders still move. A pull consumer's delivery that is lost on the way is repeated only after its ack wait of 30 s.
    let wait = 2 * cell.reader_node.timeout;
    while reader.poll(wait)?.context("no message arrived")?.body != attempt.to_string() {}
    Ok(())
}

fn run_cells(cells: &[Cell], check: fn(&Cell) -> Result<()>) -> Vec<(String, Result<()>)> {
    cells
        .iter()
        .map(|cell| cell.name.clone())
        .zip(in_parallel(cells, check))
        .collect()
}

fn check_all_pairs(nodes: usize, http: &[HttpSide]) -> Result<()> {
    let mut brokers = Brokers::start(nodes, &json!({"auth": {"users": [user(ADMIN)]}}))?;
    let pairs = |aspect| {
        Cell::all(
            &brokers,
            aspect,
            http,
            &Protocol::ALL_VERSIONS,
            &Protocol::ALL_VERSIONS,
        )
    };
    let mut results = run_cells(&pairs("live"), check_live_delivery);
    results.extend(run_cells(&pairs("live-properties"), check_live_properties));
    results.extend(run_cells(&pairs("stored-properties"), check_stored_properties));
    results.extend(run_cells(
        &Cell::all(
            &brokers,
            "reply",
            http,
            &Protocol::SUBJECT_BASED_VERSIONS,
            &Protocol::SUBJECT_BASED_VERSIONS,
        ),
        check_reply,
    ));
    results.extend(run_cells(
        &Cell::all(
            &brokers,
            "direct-reply",
            http,
            &[Protocol::Amqp, Protocol::Amqp10],
            &Protocol::SUBJECT_BASED_VERSIONS,
        ),
        check_direct_reply,
    ));

    let durable = pairs("durable");
    let restarted = pairs("restart");
    let mut setup = run_cells(&restarted, |cell| cell.create_durable().map(drop));
    setup.extend(run_cells(&durable, write_before_crash));
    brokers.crash()?;
    let mut checks = run_cells(&restarted, check_publish_right_after_restart);
    brokers.await_ready()?;
    checks.extend(run_cells(&durable, read_after_crash));
    results.extend(
        setup
            .into_iter()
            .zip(checks)
            .map(|((name, setup), (_, check))| (name, setup.and(check))),
    );
    brokers.report(results)
}

/// Checks stored messages through a mapping and a service import, live ones through a stream import, and requests to a service.
fn check_renamed_pairs(nodes: usize, http: &[HttpSide], readers: &[Protocol]) -> Result<()> {
    let brokers = Brokers::start(nodes, &json!({"auth": {"users": [user(ADMIN)]}}))?;
    let cells = |aspect, writers: &[Protocol], readers: &[Protocol], (writer, reader)| {
        let mut cells = Cell::all(&brokers, aspect, http, writers, readers);
        cells.iter_mut().for_each(|cell| cell.rename(writer, reader));
        cells
    };
    let responders: Vec<_> = Protocol::SUBJECT_BASED_VERSIONS
        .into_iter()
        .filter(|one| readers.contains(one))
        .collect();
    let mapped = cells("mapped", &Protocol::ALL_VERSIONS, readers, ("shop", "shop"));
    let streamed = cells("streamed", &Protocol::ALL_VERSIONS, readers, ("shop", "books"));
    let served = cells("served", &Protocol::ALL_VERSIONS, readers, ("books", "shop"));
    let asked = cells(
        "asked",
        &Protocol::SUBJECT_BASED_VERSIONS,
        &responders,
        ("books", "shop"),
    );
    let asked_directly = cells(
        "asked-directly",
        &[Protocol::Amqp, Protocol::Amqp10],
        &responders,
        ("books", "shop"),
    );

    let old = |cell: &Cell| format!("old-{}", cell.filter);
    let mappings = mapped
        .iter()
        .map(|cell| json!({"source": old(cell), "destination": cell.filter}));
    let mut exports = Vec::new();
    let mut imports = Vec::new();
    for cell in &streamed {
        exports.push(json!({"stream": old(cell)}));
        imports.push(json!({"stream": old(cell), "account": "shop", "to": cell.filter}));
    }
    for cell in served.iter().chain(&asked).chain(&asked_directly) {
        exports.push(json!({"service": cell.filter}));
        imports.push(json!({"service": cell.filter, "account": "shop", "to": old(cell)}));
    }
    let accounts = json!([
        {"name": "shop", "mappings": mappings.collect::<Vec<_>>(), "exports": exports},
        {"name": "books", "imports": imports},
    ]);
    let member = |name| json!({"name": name, "password": name, "account": name});
    brokers.reload(
        &json!({"auth": {"accounts": accounts, "users": [user(ADMIN), member("shop"), member("books")]}}),
    )?;

    let mut results = run_cells(&mapped, check_stored_properties);
    results.extend(run_cells(&streamed, check_live_delivery));
    results.extend(run_cells(&served, check_stored_properties));
    results.extend(run_cells(&asked, check_reply));
    results.extend(run_cells(&asked_directly, check_direct_reply));
    brokers.report(results)
}

#[test]
fn all_pairs_work_through_mappings_and_imports_on_three_nodes() -> Result<()> {
    check_renamed_pairs(3, &[HttpSide::Neither], &Protocol::ALL_VERSIONS)
}

#[test]
fn http_writers_work_through_mappings_and_imports() -> Result<()> {
    check_renamed_pairs(1, &[HttpSide::Writer], &[Protocol::Mqtt])
}

#[test]
fn all_pairs_work_on_one_node() -> Result<()> {
    check_all_pairs(1, &[HttpSide::Neither])
}

#[test]
fn all_pairs_work_on_three_nodes() -> Result<()> {
    check_all_pairs(3, &[HttpSide::Neither])
}

#[test]
fn all_pairs_work_over_http_on_one_node() -> Result<()> {
    check_all_pairs(1, &[HttpSide::Writer, HttpSide::Reader])
}

#[test]
fn all_pairs_work_over_http_on_three_nodes() -> Result<()> {
    check_all_pairs(3, &[HttpSide::Writer, HttpSide::Reader])
}
