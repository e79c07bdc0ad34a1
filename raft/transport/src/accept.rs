//! The accept loop of the cluster port.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::incoming::Incoming;

/// Initial and maximum delay after a failed `accept`.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));
/// Minimum interval between log messages about failed or rejected connections.
const SAY: Duration = Duration::from_secs(60);

/// Returns the endless stream of accepted connections. Those beyond `max_connections` open ones are closed immediately.
pub fn connections(listener: TcpListener, most: usize) -> impl Stream<Item = io::Result<Incoming>> {
    let door = Door {
        listener,
        most,
        places: Arc::new(Semaphore::new(most)),
        said: None,
    };
    stream::unfold(door, |mut door| async move {
        let taken = door.take().await;
        Some((Ok(taken), door))
    })
}

struct Door {
    listener: TcpListener,
    most: usize,
    places: Arc<Semaphore>,
    /// The time of the last log message.
    said: Option<Instant>,
}

impl Door {
    /// Accepts the next connection. Backs off after an error such as running out of file descriptors: the connection stays in
    /// the backlog, so retrying immediately would spin.
    async fn take(&mut self) -> Incoming {
        let mut pause = PAUSE.0;
        loop {
            match self.listener.accept().await {
                Ok((stream, from)) => match Arc::clone(&self.places).try_acquire_owned() {
                    Ok(place) => {
                        crate::watched::tune(&stream);
                        return Incoming::new(stream, place);
                    }
                    Err(_) => {
                        let (from, most) = (from.ip().to_canonical(), self.most);
                        self.complain(format_args!(
                            "cluster connection from {from} rejected: connection limit reached ({most})"
                        ));
                    }
                },
                Err(error) => {
                    self.complain(format_args!(
                        "cannot accept cluster connection: {error}; retrying"
                    ));
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(PAUSE.1);
                }
            }
        }
    }

    fn complain(&mut self, what: fmt::Arguments<'_>) {
        if self.said.is_none_or(|said| said.elapsed() >= SAY) {
            self.said = Some(Instant::now());
            tracing::error!("{what}");
        }
    }
}
