//! Tests the OTLP exporter: transports, TLS, environment variables, reloads, failing collectors, the span limit and metrics.

use std::fs;
use std::ops::Range;

use anyhow::{Context, Result};
use mainstem_tests::operator::until;
use mainstem_tests::otlp::{Mode, Receiver, Span, traceparent};
use mainstem_tests::server::{Launch, Server};
use mainstem_tests::wire::Wire;
use mainstem_tests::{binaries, watch};
use rustix::process::Signal;

use crate::certificates::CertificateAuthority;

const PARENT: &str = "00f067aa0ba902b7";
const EXPORTED: &str = "mainstem_spans_exported_total";

fn trace_id(number: u32) -> String {
    format!("{number:032x}")
}

fn of_trace(number: u32) -> impl Fn(&Span) -> bool {
    move |span| span.trace_id == trace_id(number)
}

fn yaml(endpoint: &str, keys: &str, traces: &str) -> String {
    format!(
        "streams: {{enabled: false}}\ntelemetry: {{endpoint: '{endpoint}', traces: {{batch_delay: 10ms, {traces}}}, {keys}}}\n"
    )
}

/// Returns each OTLP transport's name with the receiver's endpoint for it.
fn transports(receiver: &Receiver) -> [(&'static str, String); 2] {
    [
        ("grpc", receiver.grpc_endpoint()),
        ("http/protobuf", receiver.http_endpoint()),
    ]
}

/// Creates one span in each of `traces` by publishing a message without subscribers. Waits until the broker has processed all.
async fn publish_as(server: &Server, login: &str, traces: Range<u32>) -> Result<()> {
    let mut wire = Wire::login(server.nats_address()?, login).await?;
    let command = |number| {
        let headers = format!(
            "NATS/1.0\r\ntraceparent: {}\r\n\r\n",
            traceparent(&trace_id(number), PARENT)
        );
        format!("HPUB orders {0} {0}\r\n{headers}\r\n", headers.len())
    };
    wire.send(traces.map(command).collect::<String>()).await?;
    wire.round_trip().await.map(drop)
}

async fn publish(server: &Server, trace: u32) -> Result<()> {
    publish_as(server, "", trace..trace + 1).await
}

async fn reload(server: &Server, yaml: &str) -> Result<()> {
    let reloads = || server.log().matches("Reloaded server configuration").count();
    let before = reloads();
    fs::write(server.dir().join("mainstem.yaml"), yaml)?;
    server.signal(Signal::HUP)?;
    until("the reload is logged", async || {
        Ok((reloads() > before).then_some(()))
    })
    .await
}

fn dropped(reason: &str) -> String {
    format!("mainstem_spans_dropped_total{{reason=\"{reason}\"}}")
}

fn metric(server: &Server, name: &str) -> Result<u32> {
    let metrics = watch::get_text(server, "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(name));
    Ok(value.context("no such metric")?.trim().parse()?)
}

async fn until_metric(server: &Server, name: &str, value: u32) -> Result<()> {
    watch::until_metric(server, &format!("{name} {value}")).await
}

#[tokio::test]
async fn both_transports_use_mutual_tls_headers_and_gzip() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let [ca, cert, key] = ["ca.pem", "server.pem", "server.key"].map(|name| authority.path(name));
    let receiver = Receiver::start_tls(&cert, &key, Some(&ca))?;
    let headers = authority.path("headers");
    fs::write(&headers, "authorization=Bearer%20s3cret\n")?;
    let keys = |protocol: &str, tls: &str| {
        format!(
            "protocol: {protocol}, compression: gzip, retry_timeout: 0, headers: tenant=a, headers_file: {headers:?}, tls: {{{tls}}}"
        )
    };
    let identity = format!("cert_file: {cert:?}, key_file: {key:?}");
    let stranger = CertificateAuthority::new()?;
    let server = watch::start_with_yaml("streams: {enabled: false}")?;
    for (round, (protocol, endpoint)) in (1..).zip(transports(&receiver)) {
        // The broker does not trust the collector, and then the collector does not trust the broker.
        let bad_tls = [
            format!("ca_file: {:?}, {identity}", stranger.path("ca.pem")),
            format!("ca_file: {ca:?}"),
        ];
        for (failures, tls) in (2 * round - 1..).zip(bad_tls) {
            reload(&server, &yaml(&endpoint, &keys(protocol, &tls), "")).await?;
            publish(&server, 99).await?;
            until_metric(&server, &dropped("export_failed"), failures).await?;
        }
        let tls = format!("ca_file: {ca:?}, {identity}");
        reload(&server, &yaml(&endpoint, &keys(protocol, &tls), "")).await?;
        publish(&server, round).await?;
        let span = receiver.await_span(of_trace(round)).await?;
        assert_eq!((span.parent_id.as_str(), span.operation()), (PARENT, "receive"));
        assert_eq!(
            [span.text("service.name"), span.text("messaging.system")],
            ["mainstem"; 2]
        );
        let request = receiver.await_request(|_| true).await?;
        assert!(protocol.starts_with(request["transport"].as_str().unwrap()));
        assert_eq!(request["headers"]["authorization"], "Bearer s3cret");
        assert_eq!(request["headers"]["tenant"], "a");
        until_metric(&server, EXPORTED, round).await?;
    }
    assert_eq!(receiver.requests().len(), 2);
    assert_eq!(receiver.requests()[1]["headers"]["content-encoding"], "gzip");
    let log = server.log();
    assert!(
        log.contains("invalid peer certificate") && !log.contains("s3cret"),
        "{log}"
    );
    Ok(())
}

#[tokio::test]
async fn standard_variables_work_in_both_modes_and_shutdown_flushes() -> Result<()> {
    let receiver = Receiver::start()?;
    let broker = binaries::broker()?;
    let launches = [
        Launch::serve(&broker, "streams: {enabled: false}")?,
        Launch::nats_server(&broker, "")?,
    ];
    for (trace, launch) in (1..).zip(launches) {
        let mut server = launch
            .env("OTEL_EXPORTER_OTLP_ENDPOINT", receiver.grpc_endpoint())
            .env("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")
            .env("OTEL_EXPORTER_OTLP_TIMEOUT", "soon")
            .env("OTEL_SERVICE_NAME", "bus")
            .env("OTEL_RESOURCE_ATTRIBUTES", "service.name=other,region=eu%20west")
            .env("OTEL_BSP_SCHEDULE_DELAY", "3600000")
            .start()?;
        server.await_log("OTEL_EXPORTER_OTLP_TIMEOUT")?;
        publish(&server, trace).await?;
        assert!(!receiver.spans().iter().any(of_trace(trace)));
        server.signal(Signal::TERM)?;
        assert!(server.await_exit()?.success());
        let span = receiver.await_span(of_trace(trace)).await?;
        assert_eq!(
            [span.text("service.name"), span.text("region")],
            ["bus", "eu west"]
        );
        assert_ne!(span.text("service.instance.id"), "");
    }
    Ok(())
}

#[tokio::test]
async fn transient_failures_are_retried_and_rejections_are_counted() -> Result<()> {
    let mut receiver = Receiver::start()?;
    let server = watch::start_with_yaml("streams: {enabled: false}")?;
    for (round, (protocol, endpoint)) in (1..).zip(transports(&receiver)) {
        reload(
            &server,
            &yaml(&endpoint, &format!("protocol: {protocol}, retry_timeout: 1h"), ""),
        )
        .await?;
        let before = receiver.requests().len();
        receiver.set_mode(Mode::Refuse).await?;
        publish(&server, round).await?;
        until("the request is refused", async || {
            Ok((receiver.requests().len() > before).then_some(()))
        })
        .await?;
        receiver.set_mode(Mode::Accept).await?;
        until_metric(&server, EXPORTED, round).await?;

        for (mode, reason) in [(Mode::Reject, "export_failed"), (Mode::Partial, "rejected")] {
            receiver.set_mode(mode).await?;
            publish(&server, 99).await?;
            until_metric(&server, &dropped(reason), round).await?;
        }
    }
    assert_eq!((receiver.spans().len(), metric(&server, EXPORTED)?), (2, 2));
    server.await_log("one too many")?;
    Ok(())
}

#[tokio::test]
async fn a_refusals_reason_is_logged_and_a_pause_holds_back_all_batches_until_a_reload() -> Result<()> {
    let mut receiver = Receiver::start()?;
    for (protocol, endpoint) in transports(&receiver) {
        let keys = format!("protocol: {protocol}, retry_timeout: 400ms");
        let server = watch::start_with_yaml(&yaml(&endpoint, &keys, ""))?;
        // The third span would be exported if the broker sent it during the pause.
        for (count, mode) in (1..).zip([Mode::Reject, Mode::Throttle, Mode::Accept]) {
            receiver.set_mode(mode).await?;
            publish(&server, count).await?;
            until_metric(&server, &dropped("export_failed"), count).await?;
        }
        server.await_log("the tenant is missing")?;
        reload(&server, &yaml(&endpoint, &keys, "batch_size: 1")).await?;
        publish(&server, 4).await?;
        until_metric(&server, EXPORTED, 1).await?;
    }
    receiver.await_spans(2, of_trace(4)).await?;
    assert_eq!(receiver.requests().len(), 6);
    Ok(())
}

#[tokio::test]
async fn the_largest_batch_fits_a_grpc_servers_default_limit() -> Result<()> {
    const SPANS: u32 = 16_384;
    let mut receiver = Receiver::start()?;
    receiver.set_mode(Mode::Discard).await?;
    let traces = format!("batch_delay: 1h, batch_size: {SPANS}, max_spans_per_second: 100000");
    let endpoint = receiver.grpc_endpoint();
    let server = watch::start_with_yaml(&format!(
        "telemetry: {{endpoint: '{endpoint}', protocol: grpc, traces: {{{traces}}}}}"
    ))?;
    publish_as(&server, "", 1..SPANS + 1).await?;
    until_metric(&server, EXPORTED, SPANS).await?;
    until_metric(&server, "mainstem_spans_queued", 0).await?;
    until("the batch arrives in several requests", async || {
        Ok((receiver.requests().len() > 1).then_some(()))
    })
    .await
}

#[tokio::test]
async fn each_signal_has_its_own_variables() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let [ca, cert, key] = ["ca.pem", "server.pem", "server.key"].map(|name| authority.path(name));
    let secure = Receiver::start_tls(&cert, &key, Some(&ca))?;
    let plain = Receiver::start()?;
    let server = Launch::serve(&binaries::broker()?, "streams: {enabled: false}")?
        .env("OTEL_BSP_SCHEDULE_DELAY", "10")
        .env("OTEL_METRIC_EXPORT_INTERVAL", "200")
        .env("OTEL_EXPORTER_OTLP_CERTIFICATE", "missing.pem")
        .env(
            "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
            plain.grpc_endpoint().replace("http://", ""),
        )
        .env("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "grpc")
        .env("OTEL_EXPORTER_OTLP_TRACES_INSECURE", "true")
        .env(
            "OTEL_EXPORTER_OTLP_METRICS_ENDPOINT",
            secure.http_endpoint() + "/v1/metrics",
        )
        .env("OTEL_EXPORTER_OTLP_METRICS_COMPRESSION", "gzip")
        .env("OTEL_EXPORTER_OTLP_METRICS_CERTIFICATE", &ca)
        .env("OTEL_EXPORTER_OTLP_METRICS_CLIENT_CERTIFICATE", &cert)
        .env("OTEL_EXPORTER_OTLP_METRICS_CLIENT_KEY", &key)
        .start()?;
    publish(&server, 1).await?;
    plain.await_span(of_trace(1)).await?;
    let request = secure.await_request(|_| true).await?;
    assert_eq!(request["headers"]["content-encoding"], "gzip");
    Ok(())
}

#[tokio::test]
async fn a_stalled_collector_delays_neither_messages_nor_shutdown() -> Result<()> {
    let mut receiver = Receiver::start()?;
    receiver.set_mode(Mode::Stall).await?;
    let mut server =
        watch::start_with_yaml(&yaml(&receiver.http_endpoint(), "timeout: 1h", "queue_size: 100"))?;
    publish(&server, 1).await?;
    receiver.await_request(|_| true).await?;
    publish_as(&server, "", 2..1002).await?;
    assert_eq!(metric(&server, &dropped("queue_full"))?, 900);
    assert_eq!(metric(&server, "mainstem_spans_queued")?, 101);
    receiver.set_mode(Mode::Accept).await?;
    until_metric(&server, EXPORTED, 101).await?;
    server.await_log("telemetry.traces.queue_size")?;

    receiver.set_mode(Mode::Stall).await?;
    publish(&server, 1).await?;
    server.signal(Signal::TERM)?;
    assert!(server.await_exit()?.success());
    server.await_log("stopped before the collector had taken all telemetry")?;
    Ok(())
}

#[tokio::test]
async fn an_account_at_its_cap_does_not_affect_another() -> Result<()> {
    let receiver = Receiver::start()?;
    let auth = "auth: {accounts: [{name: A}, {name: B}], users: [{name: a, password: p, account: A}, {name: b, password: p, account: B}]}";
    let server =
        watch::start_with_yaml(&(yaml(&receiver.http_endpoint(), "", "max_spans_per_second: 5") + auth))?;
    publish_as(&server, r#""user":"a","pass":"p""#, 1..1001).await?;
    let capped = metric(&server, &dropped("rate_cap"))?;
    assert!((500..=995).contains(&capped), "{capped}");
    publish_as(&server, r#""user":"b","pass":"p""#, 2001..2006).await?;
    receiver
        .await_spans(5, |span| span.text("mainstem.account") == "B")
        .await?;
    until_metric(&server, EXPORTED, 1005 - capped).await?;
    server.await_log("telemetry.traces.max_spans_per_second")?;
    Ok(())
}

#[tokio::test]
async fn metrics_are_pushed_over_both_transports() -> Result<()> {
    let receiver = Receiver::start()?;
    let mut server = watch::start_with_yaml("")?;
    let config = |protocol: &str, endpoint: &str, interval: &str, service: &str| {
        format!(
            "telemetry: {{service_name: {service}, metrics: {{enabled: true, endpoint: '{endpoint}', protocol: {protocol}, interval: {interval}}}}}"
        )
    };
    let http = format!("{}/own/v1/metrics", receiver.http_endpoint());
    for (protocol, endpoint) in [("grpc", &receiver.grpc_endpoint()), ("http/protobuf", &http)] {
        reload(&server, &config(protocol, endpoint, "200ms", protocol)).await?;
        let named = async |name: &str| {
            receiver
                .await_metric(|point| point["name"] == name && point["resource"]["service.name"] == protocol)
                .await
        };
        let counter = named("mainstem_spans_dropped_total").await?;
        assert!(
            counter["type"] == "sum" && counter["monotonic"] == true && counter["temporality"] == 2,
            "{counter}"
        );
        assert!(counter["attributes"]["reason"].is_string(), "{counter}");
        let histogram = named("mainstem_log_batch_bytes").await?;
        let length = |field: &str| histogram["point"][field].as_array().unwrap().len();
        assert_eq!(length("bucket_counts"), length("explicit_bounds") + 1);
        let gauge = named("process_resident_memory_bytes").await?;
        assert!(
            gauge["type"] == "gauge" && gauge["value"].as_f64() > Some(0.0),
            "{gauge}"
        );
        let time = named("process_cpu_seconds_total").await?;
        assert_eq!(
            [&counter, &histogram, &gauge, &time].map(|point| &point["unit"]),
            ["", "By", "By", "s"]
        );
    }
    receiver
        .await_request(|request| request["path"] == "/own/v1/metrics")
        .await?;

    reload(&server, &config("http/protobuf", &http, "1h", "last")).await?;
    server.signal(Signal::TERM)?;
    assert!(server.await_exit()?.success());
    receiver
        .await_metric(|point| point["resource"]["service.name"] == "last")
        .await?;
    Ok(())
}

#[test]
fn a_failure_names_the_requested_url_and_a_likely_cause() -> Result<()> {
    use std::io::{Read as _, Write as _};

    /// An empty SETTINGS frame, with which an HTTP/2 server begins.
    const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
    let collector = std::net::TcpListener::bind("127.0.0.1:0")?;
    let endpoint = format!("http://{}", collector.local_addr()?);
    std::thread::spawn(move || {
        let (mut stream, _) = collector.accept()?;
        stream.read_exact(&mut [0])?;
        stream.write_all(SETTINGS)?;
        stream.read_to_end(&mut Vec::new())
    });
    let server = watch::start_with_yaml(&format!(
        "telemetry: {{endpoint: '{endpoint}', metrics: {{enabled: true, interval: 200ms}}}}"
    ))?;
    let log = server.await_log(&format!("cannot export metrics to {endpoint}/v1/metrics: "))?;
    assert!(log.contains("needs the protocol grpc"), "{log}");
    Ok(())
}
