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

use crate::watched::{Progress, Watched, tune};
use crate::witness::{First, Witness};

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
    way: Way,
    /// Captures the first bytes that the peer sends.
    first: First,
    progress: Progress,
}

enum Way {
    Tcp(HttpConnector),
    Other(Arc<dyn Network>),
}

impl Connector {
    /// Uses TCP, with `connect_timeout`, if `network` is `None`.
    pub fn new(
        network: Option<Arc<dyn Network>>,
        patience: Duration,
        first: First,
        progress: Progress,
    ) -> Connector {
        let tcp = || {
            let mut tcp = HttpConnector::new();
            tcp.enforce_http(false);

            tcp.set_connect_timeout(Some(patience));
            tcp
        };
        Connector {
            way: network.map_or_else(|| Way::Tcp(tcp()), Way::Other),
            first,
            progress,
        }
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Watched<Witness>>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match &mut self.way {
            Way::Tcp(tcp) => tcp.poll_ready(cx).map_err(StdError::from),
            Way::Other(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (first, progress) = (self.first.clone(), self.progress.clone());
        let wire: BoxFuture<'static, Result<Box<dyn Wire>, StdError>> = match &mut self.way {
            Way::Tcp(tcp) => {
                let connecting = tcp.call(uri);
                Box::pin(async move {
                    let stream = connecting.await?.into_inner();
                    tune(&stream);
                    Ok(Box::new(stream) as Box<dyn Wire>)
                })
            }
            Way::Other(network) => {
                let connecting = network.connect(uri.authority().map_or("", |authority| authority.as_str()));
                Box::pin(async move { Ok(connecting.await?) })
            }
        };
        Box::pin(async move {
            Ok(TokioIo::new(Watched::new(
                Witness::new(wire.await?, first),
                progress,
            )))
        })
    }
}
