//! Half-closed connections, drains and outages.

use std::net::Shutdown;

use anyhow::{Context, Result, ensure};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::http::{Client, Connection};
use mainstem_tests::protocols::retry;
use mainstem_tests::server::{Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::{kafka, watch};
use serde_json::{Value, json};

use crate::http::rest::{create_subscribed_instance, create_topic, produce};

/// Each HTTP port, with a path that supports GET.
pub const HTTP_PORTS: [(&str, &str); 6] = [
    ("http", "/v1/nats/idle?wait=50ms"),
    ("rest", "/topics"),
    ("registry", "/subjects"),
    ("console", "/api/v1/overview"),
    ("management", "/api/overview"),
    ("monitoring", "/varz"),
];

fn send_and_half_close(client: &Client, method: &str, path: &str, body: &[u8]) -> Result<Connection> {
    let connection = client.open(method, path, body)?;
    connection.0.get_ref().shutdown(Shutdown::Write)?;
    Ok(connection)
}

fn accepting_event_stream(client: &Client) -> Client {
    client.with_header("accept", "text/event-stream")
}

fn await_connections(server: &Server, api: &str, count: usize) -> Result<()> {
    let line = format!("mainstem_http_connections{{api=\"{api}\"}} {count}\n");
    retry(WAIT_TIMEOUT, || {
        ensure!(watch::get_text(server, "/metrics")?.contains(&line), "no {line}");
        Ok(())
    })
}

/// Reads the next message of a server-sent event stream.
fn next_message(stream: &mut Connection) -> Result<Value> {
    let deadline = Deadline::start();
    loop {
        deadline.check()?;
        let chunk = String::from_utf8(stream.read_chunk()?.context("the stream ended")?)?;
        if let Some((_, data)) = chunk.split_once("data: ") {
            return Ok(serde_json::from_str(data)?);
        }
    }
}

#[test]
fn a_half_closed_request_is_answered_on_every_port() -> Result<()> {
    let server = kafka::start("")?;
    for (port, path) in HTTP_PORTS {
        let response =
            send_and_half_close(&Client::for_api(&server, port)?, "GET", path, b"")?.read_response()?;
        response.ok().context(port)?;
    }
    let gateway = Client::for_api(&server, "http")?;
    for method in ["PUT", "POST"] {
        send_and_half_close(&gateway, method, "/v1/amqp/queues/q", b"{}")?
            .read_response()?
            .ok()?;
    }
    let truncated = gateway.with_header("content-length", "10");
    assert_eq!(
        send_and_half_close(&truncated, "POST", "/v1/amqp/queues/q", b"{}")?
            .read_response()?
            .status,
        400
    );
    Ok(())
}

#[test]
fn half_closed_reader_gets_its_message_and_closed_one_consumes_none() -> Result<()> {
    const QUEUE: &str = "/v1/amqp/queues/q";
    let server = kafka::start("")?;
    let gateway = Client::for_api(&server, "http")?;
    let read = format!("{QUEUE}?wait=10m&ack=auto&keep=0");
    gateway.send("PUT", QUEUE, b"")?.ok()?;
    let await_consumers = |count: usize| {
        let management = Client::for_api(&server, "management")?;
        retry(WAIT_TIMEOUT, || {
            let queue = management.get("/api/queues/%2F/q")?.ok()?;
            ensure!(queue["consumers"] == count, "{queue}");
            Ok(())
        })
    };
    let poll = gateway.open("GET", &read, b"")?;
    let mut stream = accepting_event_stream(&gateway).open("GET", &read, b"")?;
    // Read all pending data first, so that closing the socket sends no TCP reset.
    stream.read_head()?;
    stream.read_chunk()?;
    await_consumers(2)?;
    drop((poll, stream));
    await_consumers(0)?;

    let mut poll = send_and_half_close(&gateway, "GET", &read, b"")?;
    await_consumers(1)?;
    gateway.send("POST", QUEUE, b"1")?.ok()?;
    assert_eq!(poll.read_response()?.ok()?["messages"][0]["data"], "1");
    let mut stream = send_and_half_close(&accepting_event_stream(&gateway), "GET", &read, b"")?;
    stream.read_head()?;
    gateway.send("POST", QUEUE, b"2")?.ok()?;
    assert_eq!(next_message(&mut stream)?["data"], "2");

    let rest = Client::for_api(&server, "rest")?;
    create_topic(&rest, "t", 1)?;
    let records = format!(
        "{}/records?timeout=300000",
        create_subscribed_instance(&rest, "g", "t", json!({}))?
    );
    await_connections(&server, "rest", 0)?;
    let poll = rest.open("GET", &records, b"")?;
    await_connections(&server, "rest", 1)?;
    drop(poll);
    await_connections(&server, "rest", 0)?;
    let mut poll = send_and_half_close(&rest, "GET", &records, b"")?;
    produce(&rest, "t", &[json!(3)])?;
    assert_eq!(poll.read_response()?.ok()?[0]["value"], 3);
    Ok(())
}

#[test]
fn a_drain_lets_requests_finish_and_answers_those_that_do_not() -> Result<()> {
    let mut server = kafka::start("drain_timeout: 4s")?;
    let gateway = Client::for_api(&server, "http")?;
    let rest = Client::for_api(&server, "rest")?;
    gateway.send("PUT", "/v1/amqp/queues/q", b"")?.ok()?;
    let records = format!("{}/records", create_topic(&rest, "t", 1)?);
    // The `100 Continue` response proves that the request has arrived.
    let begin = |client: &Client, path: &str| -> Result<Connection> {
        let mut connection = client
            .with_header("content-type", "application/json")
            .with_header("content-length", "2")
            .with_header("expect", "100-continue")
            .open("POST", path, b"")?;
        ensure!(connection.read_head()?.status == 100);
        Ok(connection)
    };
    let uploads = [begin(&gateway, "/v1/amqp/queues/q")?, begin(&rest, &records)?];
    let mut stalled = begin(&gateway, "/v1/amqp/queues/q")?;
    let mut stream = accepting_event_stream(&gateway).open("GET", "/v1/nats/a", b"")?;
    stream.read_head()?;
    server.signal(Signal::TERM)?;
    assert_eq!(next_message(&mut stream)?["status"], 503);
    for mut upload in uploads {
        upload.write(b"{}")?;
        let response = upload.read_response()?;
        assert!(
            response.ok()?["error_code"]
                .as_u64()
                .is_none_or(|code| code == 200),
            "{}",
            response.text()
        );
    }
    assert_eq!(stalled.read_response()?.status, 504);
    ensure!(server.await_exit()?.success());
    Ok(())
}

#[test]
fn a_temporary_failure_reaches_an_event_source_as_an_event() -> Result<()> {
    let server = kafka::start("http: {max_connections: 1}")?;
    let gateway = Client::for_api(&server, "http")?;
    let mut first = accepting_event_stream(&gateway).open("GET", "/v1/amqp/queues/missing", b"")?;
    assert_eq!(
        first.read_response()?.status,
        404,
        "a permanent failure keeps its status"
    );
    assert_eq!(gateway.get("/v1/nats/a")?.status, 503);
    let response = accepting_event_stream(&gateway)
        .with_header("last-event-id", "7")
        .get("/v1/nats/a")?;
    assert_eq!(
        (response.status, response.header("content-type")),
        (200, Some("text/event-stream"))
    );
    let text = response.text();
    let error = text
        .strip_prefix("retry: 1000\nid: 7\nevent: error\ndata: ")
        .and_then(|rest| rest.strip_suffix("\n\n"))
        .with_context(|| text.clone())?;
    assert_eq!(serde_json::from_str::<Value>(error)?["status"], 503);
    Ok(())
}

#[test]
fn leaderless_queue_returns_a_retryable_status() -> Result<()> {
    let nodes = kafka::start_cluster()?;
    let gateway = Client::for_api(&nodes[0], "http")?;
    retry(WAIT_TIMEOUT, || {
        gateway.send("PUT", "/v1/amqp/queues/q", b"")?.ok()
    })?;
    for node in &nodes[1..] {
        node.signal(Signal::KILL)?;
    }
    // Each request needs a Raft commit, so it fails even if the node still considers itself the leader.
    let requests = [
        ("POST", "amqp/queues/q"),
        ("PUT", "amqp/queues/new"),
        ("DELETE", "amqp/queues/q"),
        ("POST", "stomp/queue/q"),
    ];
    let open = |(method, path)| gateway.open(method, &format!("/v1/{path}"), b"");
    for (request, connection) in requests.into_iter().zip(requests.map(open)) {
        let response = connection?.read_response()?;
        assert!(
            matches!(response.status, 503 | 504),
            "{request:?}: {}",
            response.text()
        );
    }
    Ok(())
}
