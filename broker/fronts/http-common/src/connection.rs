//! One HTTP/1 connection, and the checks that its requests pass before they are routed.

use std::convert::Infallible;
use std::error::Error as _;
use std::fmt::Display;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_ENCODING, RETRY_AFTER, WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderValue, Method, StatusCode, Uri, request};
use axum::response::Response;
use front_common::responses::{RETRY_DELAY, WritePace};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use mainstem_core::OutputBudget;
use mainstem_core::auth::AuthError;
use mainstem_core::budget::Charge;
use mainstem_core::limits::Limit;
use mainstem_net::{Accepted, disconnects};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::app::{App, Rejection};
use crate::caller::Caller;
use crate::config::{Api, HttpConfig};
use crate::event_stream::EventStreamRequest;
use crate::front::Front;
use crate::login::Client;
use crate::parsed::charge_json;
use crate::socket::Socket;
use crate::{administration, body, origin};

/// Bounds a request head, and hyper's read and write buffers.
const BUFFER_BYTES: usize = 64 << 10;
/// How long a read waits for the output budget: long enough for stalled readers to be closed.
const OUTPUT_ROOM_TIMEOUT: Duration = Duration::from_secs(10);
/// Time allowed for the current response once its connection must close, except during a drain.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long a closing connection waits for a first request that is still in transit, or to write a final status.
const FINAL_IO_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a request that consumes no messages may run on a half-closed connection before a probe write checks whether the
/// client is still there.
const PROBE_DELAY: Duration = Duration::from_secs(2);

pub(crate) fn spawn(front: &Arc<Front>, mut accepted: Accepted<()>) {
    let client = Client {
        front: Arc::clone(front),
        peer: accepted.peer,
        registration: Arc::new(
            front
                .registry
                .register(&front.node, accepted.peer, accepted.tls.is_some()),
        ),
        tls: accepted.tls.take().map(Box::new),
        lifecycle: front.lifecycle(),
        connected: Mutex::default(),
        expiry_changed: Notify::new(),
        user_changed: Notify::new(),
    };
    let config = front.config.load();
    let mut open = front.connections.subscribe();
    let is_excess = (1..front.connections.receiver_count()).contains(&config.max_connections);
    let Ok(socket) = Socket::new(
        accepted,
        Arc::clone(&client.registration),
        Duration::from_millis(config.write_deadline_ms),
        WritePace::new(front.node.output_budget()),
    ) else {
        return;
    };
    tokio::spawn(async move {
        if let Err(error) = serve(&client, &socket, &mut open, is_excess).await {
            log_error(&client, &error);
        }
        drop((client, open));
        socket.close().await;
    });
}

fn log_disconnect(client: &Client, reason: impl Display) {
    let api = client.front.config.load().api.section();
    disconnects::log(format_args!("{} - {api}", client.peer), reason);
}

/// Logs the error that ended a connection. A client's departure and the expiry of an idle connection are routine in HTTP.
fn log_error(client: &Client, error: &hyper::Error) {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    match cause {
        Some(cause) if cause.kind() == io::ErrorKind::TimedOut => {
            log_disconnect(client, "write timed out (write_deadline)")
        }
        Some(cause) if cause.kind() == io::ErrorKind::InvalidData => log_disconnect(client, cause),
        _ if error.is_parse() => log_disconnect(client, error),
        _ => tracing::debug!(peer = %client.peer, "HTTP connection ended: {error}"),
    }
}

async fn serve(
    client: &Client,
    socket: &Socket,
    drain_end: &mut watch::Receiver<()>,
    is_excess: bool,
) -> hyper::Result<()> {
    let config = client.front.config.load_full();
    if is_excess {
        log_disconnect(client, "connection limit reached (max_connections)");
    }
    let has_request = AtomicBool::new(false);
    let cutoff = &Notify::new();
    let service = service_fn(|request: Request<Incoming>| {
        has_request.store(true, Relaxed);
        // Boxed, so that its memory is freed while a response streams.
        Box::pin(async move {
            Ok::<_, Infallible>(respond(client, socket, cutoff, request.map(Body::new), is_excess).await)
        })
    });
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(Duration::from_millis(config.idle_timeout_ms))
            .half_close(true)
            .max_header_size(BUFFER_BYTES)
            .max_buf_size(BUFFER_BYTES)
            .keep_alive(!is_excess)
            .serve_connection(TokioIo::new(socket.clone()), service)
    );
    let first_request = if is_excess {
        GRACE_PERIOD
    } else {
        Duration::from_millis(config.read_timeout_ms)
    };
    let mut lifecycle = client.lifecycle.clone();
    let mut generation = client.front.access.generation();
    let serving = async {
        loop {
            tokio::select! {
                biased;
                reloaded = lifecycle.reloaded() => if reloaded.is_err() {
                    log_disconnect(client, "the listener is closing");
                    break;
                } else if !client.recheck() {
                    log_disconnect(client, "a reload revoked its access");
                    break;
                },
                () = client.wait_for_revocation(&mut generation) => {
                    log_disconnect(client, "a reload revoked its access");
                    break;
                }
                ended = connection.as_mut() => return ended,
                () = client.wait_for_expiry() => {
                    log_disconnect(client, AuthError::Expired);
                    break;
                }
                () = sleep(first_request), if !has_request.load(Relaxed) => if !has_request.load(Relaxed) {
                    log_disconnect(client, "timed out waiting for a request (read_timeout)");
                    return Ok(());
                },
            }
        }
        let is_draining = client.front.is_draining();
        if is_draining
            && !has_request.load(Relaxed)
            && let Ok(ended) = timeout(FINAL_IO_TIMEOUT, connection.as_mut()).await
        {
            return ended;
        }
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            biased;
            _ = drain_end.changed() => {}
            () = sleep(GRACE_PERIOD), if !is_draining => {}
            ended = connection.as_mut() => return ended,
        }
        cutoff.notify_one();
        timeout(FINAL_IO_TIMEOUT, connection.as_mut())
            .await
            .unwrap_or(Ok(()))
    };
    tokio::select! {
        biased;
        () = client.registration.kicked() => {
            log_disconnect(client, "closed by an operator");
            Ok(())
        }
        ended = serving => ended,
        () = socket.wait_for_reset() => Ok(()),
    }
}

/// Handles one request. `cutoff` is notified when the connection is about to close, and forces an immediate response.
async fn respond(
    client: &Client,
    socket: &Socket,
    cutoff: &Notify,
    request: Request,
    is_excess: bool,
) -> Response {
    let front = &client.front;
    let started = Instant::now();
    let config = front.config.load_full();
    let app = front.app.load_full();
    let origin = origin::allowed_origin(&config, request.headers());
    let has_body = !request.body().is_end_stream();
    let events = EventStreamRequest::from_request(&request).filter(|_| config.api == Api::Gateway);
    let is_safe = request.method().is_safe();
    let probe_delay = (!(app.consumes_messages)(&request)).then_some(PROBE_DELAY);
    let handling = async {
        if is_excess {
            let detail = format!("{} - maximum connections exceeded", client.peer);
            config.api.connection_limit().report(detail);
            Err(Rejection::unavailable(format!(
                "connection limit reached ({}.max_connections is {})",
                config.api.section(),
                config.max_connections
            )))
        } else if config.api.is_administrative() {
            Box::pin(administration::handle(client, &config, &app, request)).await
        } else {
            handle(client, &config, &app, request).await
        }
    };
    let handled = tokio::select! {
        biased;
        handled = handling => handled,
        () = cutoff.notified() => Err(interrupted_rejection(is_safe)),
        never = socket.probe_on_half_close(probe_delay) => match never {},
    };
    let is_unread = has_body && handled.is_err();
    let mut response = handled.unwrap_or_else(app.render_error);
    let status = response.status();
    if status == StatusCode::TOO_MANY_REQUESTS {
        let seconds = client.quota_debt().as_secs() + 1;
        response
            .headers_mut()
            .entry(RETRY_AFTER)
            .or_insert(seconds.into());
    }
    let mut default = |name, value| {
        response
            .headers_mut()
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    };
    default(X_CONTENT_TYPE_OPTIONS, "nosniff");
    default(CACHE_CONTROL, "no-store");
    if config.api.is_administrative() {
        for (name, value) in administration::SECURITY_HEADERS {
            default(name, value);
        }
    }
    match status {
        // A Basic challenge would open the browser's own login dialog.
        StatusCode::UNAUTHORIZED if config.api == Api::Console => {
            default(WWW_AUTHENTICATE, r#"Bearer realm="mainstem""#)
        }
        StatusCode::UNAUTHORIZED => default(WWW_AUTHENTICATE, r#"Basic realm="mainstem", charset="UTF-8""#),
        StatusCode::SERVICE_UNAVAILABLE => default(RETRY_AFTER, "1"),
        _ => {}
    }
    if is_unread {
        default(CONNECTION, "close");
    }
    if let Some(origin) = origin {
        origin::add_cors_headers(response.headers_mut(), origin);
    }
    if let Some(events) = events {
        response = events.adapt_response(response, socket);
    }
    front.counts.record(status, started.elapsed());
    client.registration.count_traffic(|traffic| {
        traffic.in_msgs += 1;
        traffic.out_msgs += 1;
    });
    response
}

fn interrupted_rejection(is_safe: bool) -> Rejection {
    const REASON: &str = "a shutdown, a reload or an expired token interrupted the request";
    if is_safe {
        Rejection::unavailable(format!("{REASON}: retry it"))
    } else {
        Rejection::new(
            StatusCode::GATEWAY_TIMEOUT,
            format!("{REASON}; the outcome is unknown"),
        )
    }
}

async fn handle(
    client: &Client,
    config: &HttpConfig,
    app: &App,
    request: Request,
) -> Result<Response, Rejection> {
    let (mut head, body) = request.into_parts();
    if client.tls.is_none() && client.front.access.users().admits_anonymous() {
        origin::check_host(config, &head.headers)?;
    }
    origin::check_site(config, &head.headers)?;
    if let Some(response) = origin::preflight_response(&head) {
        return Ok(response);
    }
    if config.api != Api::Gateway
        && let Some(uri) = without_trailing_slash(&head.uri)
    {
        head.uri = uri;
    }
    let authorization = head.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes);
    if app.public_paths.contains(&head.uri.path()) {
        return Ok(app.call(Request::from_parts(head, Body::empty())).await);
    }
    let mut caller = client.authenticate(config, authorization).await?;
    let mut charge = caller.charge();
    let body = buffer_body(&mut caller, config, app, &head, body, &mut charge).await?;
    tokio::select! {
        biased;
        response = dispatch(app, caller, Request::from_parts(head, body)) => response,
        error = std::future::poll_fn(|cx| charge.poll_paused_overdraft(cx)) => Err(Rejection::unavailable(error)),
    }
}

/// Reads the body, unless the handler streams it.
pub(crate) async fn buffer_body(
    caller: &mut Caller,
    config: &HttpConfig,
    app: &App,
    head: &request::Parts,
    mut body: Body,
    charge: &mut Charge,
) -> Result<Body, Rejection> {
    // The gateway treats bodies as opaque payloads.
    if config.api != Api::Gateway
        && head
            .headers
            .get(CONTENT_ENCODING)
            .is_some_and(|coding| coding != "identity")
    {
        return Err(Rejection::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "compressed request bodies are not supported",
        ));
    }
    if head.method == Method::GET {
        // A response cannot be refused once it has consumed messages, so check the output budget beforehand.
        await_output_room(caller.output_budget()).await?;
    }
    if !body.is_end_stream() && !(app.streams_body)(head) {
        let bytes = body::read(body, config, charge).await?;
        // Only administration APIs are charged here for parsed JSON. The others parse into bounded types, or charge for their
        // unbounded parts themselves.
        if config.api.is_administrative() {
            charge_json(charge, &bytes)?;
        }
        body = bytes.into();
        caller.refresh()?;
    }
    Ok(body)
}

async fn await_output_room(budget: &OutputBudget) -> Result<(), Rejection> {
    let deadline = tokio::time::Instant::now() + OUTPUT_ROOM_TIMEOUT;
    while budget.is_exhausted() {
        if tokio::time::Instant::now() >= deadline {
            Limit::OutputBudget.report("refused an HTTP request");
            return Err(Rejection::unavailable(
                "the node's output memory is exhausted (limits.output_budget)",
            ));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Ok(())
}

/// Runs the handler, and counts a large response against the output budget.
pub(crate) async fn dispatch(app: &App, caller: Caller, mut request: Request) -> Result<Response, Rejection> {
    let budget = Arc::clone(caller.output_budget());
    request.extensions_mut().insert(caller);
    let (head, mut body) = app.call(request).await.into_parts();
    if body
        .size_hint()
        .exact()
        .is_some_and(|length| length > BUFFER_BYTES as u64)
    {
        let bytes = axum::body::to_bytes(body, usize::MAX)
            .await
            .map_err(Rejection::unavailable)?;
        body = body::reserve_output(bytes, &budget).into();
    }
    Ok(Response::from_parts(head, body))
}

pub(crate) fn without_trailing_slash(uri: &Uri) -> Option<Uri> {
    let path = uri.path().strip_suffix('/').filter(|path| !path.is_empty())?;
    uri.query()
        .map_or_else(|| path.parse(), |query| format!("{path}?{query}").parse())
        .ok()
}
