//! The network abstraction under the transport. The default is TCP.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::http::Uri;
use tonic::codegen::{Service, StdError};

use crate::liveness::{MonitoredIo, ProgressCallback, configure_socket};
use crate::sniff::{FirstBytes, Sniffer};

/// An ordered, bidirectional byte stream between two nodes.
pub trait Wire: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Wire for T {}

/// A replacement for TCP, such as a simulated network.
pub trait Network: Debug + Send + Sync + 'static {
    /// Connects to `host:port`. The caller applies a timeout.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Wire>>>;
}

/// The connector through which tonic opens connections.
pub struct Connector {
    dialer: Dialer,
    /// Captures the first bytes that the peer sends.
    first_bytes: FirstBytes,
    progress: ProgressCallback,
}

enum Dialer {
    Tcp(HttpConnector),
    Custom(Arc<dyn Network>),
}

impl Connector {
    /// Uses TCP, with `connect_timeout`, if `network` is `None`.
    pub fn new(
        network: Option<Arc<dyn Network>>,
        connect_timeout: Duration,
        first_bytes: FirstBytes,
        progress: ProgressCallback,
    ) -> Connector {
        let tcp = || {
            let mut tcp = HttpConnector::new();
            tcp.enforce_http(false);

            tcp.set_connect_timeout(Some(connect_timeout));
            tcp
        };
        Connector {
            dialer: network.map_or_else(|| Dialer::Tcp(tcp()), Dialer::Custom),
            first_bytes,
            progress,
        }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<MonitoredIo<Sniffer>>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match &mut self.dialer {
            Dialer::Tcp(tcp) => tcp.poll_ready(cx).map_err(StdError::from),
            Dialer::Custom(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let first_bytes = self.first_bytes.clone();
        let progress = self.progress.clone();
        let wire: BoxFuture<'static, Result<Box<dyn Wire>, StdError>> = match &mut self.dialer {
            Dialer::Tcp(tcp) => {
                let connecting = tcp.call(uri);
                Box::pin(async move {
                    let stream = connecting.await?.into_inner();
                    configure_socket(&stream);
                    Ok(Box::new(stream) as Box<dyn Wire>)
                })
            }
            Dialer::Custom(network) => {
                let connecting = network.connect(uri.authority().map_or("", |authority| authority.as_str()));
                Box::pin(async move { Ok(connecting.await?) })
            }
        };
        Box::pin(async move {
            Ok(TokioIo::new(MonitoredIo::new(
                Sniffer::new(wire.await?, first_bytes),
                progress,
            )))
        })
    }
}
