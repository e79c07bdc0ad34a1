//! The monitoring server's sockets: binding, accepting, TLS and connection shutdown.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use mainstem_net::Listener;
use mainstem_net::config::ListenAddr;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower_service::Service as _;

use crate::config::AdminConfig;
use crate::error::AdminError;
use crate::limits::{self, HEAD_TIMEOUT, LINGER, MAX_CONNECTION_AGE, MAX_HEAD_BYTES, TLS_HANDSHAKE_TIMEOUT};
use crate::registry::Registry;
use crate::site;

/// Delay after a failed accept (such as for lack of file descriptors), so that the loop does not spin.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about failed accepts.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// A running monitoring server.
#[derive(Debug)]
pub struct MonitoringServer {
    /// The monitoring listener's address; `None` if it is off.
    pub addr: Option<SocketAddr>,
    /// The address of the separate metrics listener, if any.
    pub metrics_addr: Option<SocketAddr>,
    tasks: JoinSet<()>,
}

impl MonitoringServer {
    /// Waits until all listeners and connections have closed, after the `shutdown` future of [`serve`] has completed.
    pub async fn stopped(mut self) {
        while self.tasks.join_next().await.is_some() {}
    }
}

/// Binds the ports in `config`, and serves `registry` in background tasks until `shutdown` completes. The server then stops
/// accepting, and responses in progress get [`LINGER`] to finish. Each new connection uses the current value of `tls`.
///
/// Dropping the [`MonitoringServer`] stops the server immediately. With both ports off, it serves nothing, which is not an
/// error.
pub async fn serve<S>(
    config: &AdminConfig,
    tls: Option<watch::Receiver<Arc<rustls::ServerConfig>>>,
    registry: Registry,
    shutdown: S,
) -> Result<MonitoringServer, AdminError>
where
    S: Future<Output = ()> + Send + 'static,
{
    let tls = match (config.tls, tls) {
        (true, None) => return Err(AdminError::NoCertificate),
        (true, tls) => tls,
        (false, _) => None,
    };
    let monitoring = bind(config.bind_host(), config.port)?;
    let metrics = bind(config.bind_host(), config.metrics_port)?;
    let addr = monitoring.as_ref().map(|bound| bound.addr);
    let metrics_addr = metrics.as_ref().map(|bound| bound.addr);

    let sites = [
        (monitoring, site::monitoring_router(&registry, &config.base_path)),
        (metrics, site::metrics_router(&registry)),
    ];
    let (stop, stopping) = watch::channel(());
    let mut tasks = JoinSet::new();
    for (bound, site) in sites {
        if let Some(BoundListener { listener, .. }) = bound {
            let state = ListenerState {
                tls: tls.clone(),
                router: site,
                stopping: stopping.clone(),
            };
            tasks.spawn(accept(listener, state));
        }
    }
    tasks.spawn(async move {
        shutdown.await;
        drop(stop);
    });
    Ok(MonitoringServer {
        addr,
        metrics_addr,
        tasks,
    })
}

struct BoundListener {
    listener: TcpListener,
    /// The address as configured: a wildcard IPv4 address, although the socket also accepts IPv6.
    addr: SocketAddr,
}

fn bind(host: &str, port: Option<u16>) -> Result<Option<BoundListener>, AdminError> {
    let Some(port) = port else { return Ok(None) };
    let wanted = ListenAddr {
        host: host.to_owned(),
        port,
    };
    let bound = Listener::bind(&wanted).and_then(|listener| {
        Ok(BoundListener {
            addr: listener.local_addr(),
            listener: TcpListener::from_std(listener.into_socket())?,
        })
    });
    bound.map(Some).map_err(|source| AdminError::Bind {
        address: format!("{host}:{port}"),
        source,
    })
}

/// State shared by the connections of one listener.
#[derive(Clone)]
struct ListenerState {
    tls: Option<watch::Receiver<Arc<rustls::ServerConfig>>>,
    router: Router,
    /// Closed to signal shutdown.
    stopping: watch::Receiver<()>,
}

async fn accept(listener: TcpListener, state: ListenerState) {
    let permits = Arc::new(Semaphore::new(limits::max_connections()));
    let mut connections = JoinSet::new();
    let mut stopping = state.stopping.clone();
    let mut last_warning: Option<Instant> = None;
    loop {
        let permit = Arc::clone(&permits).acquire_owned();
        let accepted = async { (permit.await, listener.accept().await) };
        tokio::select! {
            () = stopped(&mut stopping) => break,
            Some(_) = connections.join_next() => {}
            (Ok(permit), accepted) = accepted => match accepted {
                Ok((stream, peer)) => {
                    let state = state.clone();
                    connections.spawn(async move {
                        handle_connection(stream, peer, state).await;
                        drop(permit);
                    });
                }
                Err(problem) => {
                    if last_warning.is_none_or(|last_warning| last_warning.elapsed() >= WARN_INTERVAL) {
                        last_warning = Some(Instant::now());
                        tracing::warn!("cannot accept monitoring connection: {problem}; retrying");
                    }
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn stopped(stopping: &mut watch::Receiver<()>) {
    // The channel carries no values. An error means that its sender was dropped.
    while stopping.changed().await.is_ok() {}
}

async fn handle_connection(stream: TcpStream, peer: SocketAddr, mut state: ListenerState) {
    // Failing to set this only costs latency.
    let _ = stream.set_nodelay(true);
    let acceptor = state
        .tls
        .as_ref()
        .map(|tls| TlsAcceptor::from(Arc::clone(&tls.borrow())));
    let ended = match acceptor {
        None => serve_http(stream, peer, state.router, &mut state.stopping).await,
        Some(tls) => match timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => serve_http(stream, peer, state.router, &mut state.stopping).await,
            Ok(Err(problem)) => Err(problem.into()),
            Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
        },
    };
    if let Err(problem) = ended {
        tracing::debug!("monitoring connection: {problem}");
    }
}

type ConnectionError = Box<dyn std::error::Error + Send + Sync>;

/// Serves requests until the client disconnects, the connection reaches its maximum age, or the server stops.
async fn serve_http<T>(
    stream: T,
    peer: SocketAddr,
    site: Router,
    stopping: &mut watch::Receiver<()>,
) -> Result<(), ConnectionError>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(peer);
        site.clone().call(request)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .half_close(true)
        .max_header_size(MAX_HEAD_BYTES)
        .max_buf_size(MAX_HEAD_BYTES);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        ended = connection.as_mut() => return Ok(ended?),
        () = stopped(stopping) => {}
        () = sleep(MAX_CONNECTION_AGE) => {}
    }
    connection.as_mut().graceful_shutdown();
    timeout(LINGER, connection).await??;
    Ok(())
}
