//! The accept loop of the cluster port.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::incoming::AcceptedConnection;

/// Initial and maximum delay after a failed `accept`.
const ACCEPT_BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));
/// Minimum interval between log messages about failed or rejected connections.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the endless stream of accepted connections. Those beyond `max_connections` open ones are closed immediately.
pub fn connections(
    listener: TcpListener,
    max_connections: usize,
) -> impl Stream<Item = io::Result<AcceptedConnection>> {
    let acceptor = Acceptor {
        listener,
        max_connections,
        permits: Arc::new(Semaphore::new(max_connections)),
        logged_at: None,
    };
    stream::unfold(acceptor, |mut acceptor| async move {
        let connection = acceptor.accept().await;
        Some((Ok(connection), acceptor))
    })
}

struct Acceptor {
    listener: TcpListener,
    max_connections: usize,
    permits: Arc<Semaphore>,
    /// The time of the last log message.
    logged_at: Option<Instant>,
}

impl Acceptor {
    /// Accepts the next connection. Backs off after an error such as running out of file descriptors: the connection stays in
    /// the backlog, so retrying immediately would spin.
    async fn accept(&mut self) -> AcceptedConnection {
        let mut delay = ACCEPT_BACKOFF.0;
        loop {
            match self.listener.accept().await {
                Ok((stream, from)) => match Arc::clone(&self.permits).try_acquire_owned() {
                    Ok(permit) => {
                        crate::liveness::configure_socket(&stream);
                        return AcceptedConnection::new(stream, permit);
                    }
                    Err(_) => {
                        let from = from.ip().to_canonical();
                        let max_connections = self.max_connections;
                        self.log_throttled(format_args!(
                            "cluster connection from {from} rejected: connection limit reached ({max_connections})"
                        ));
                    }
                },
                Err(error) => {
                    self.log_throttled(format_args!(
                        "cannot accept cluster connection: {error}; retrying"
                    ));
                    tokio::time::sleep(delay).await;
                    delay = (delay * 2).min(ACCEPT_BACKOFF.1);
                }
            }
        }
    }

    fn log_throttled(&mut self, message: fmt::Arguments<'_>) {
        if self
            .logged_at
            .is_none_or(|logged_at| logged_at.elapsed() >= LOG_INTERVAL)
        {
            self.logged_at = Some(Instant::now());
            tracing::error!("{message}");
        }
    }
}
