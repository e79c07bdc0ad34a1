//! The HTTP client. It follows no redirects, so credentials go only to the requested URL. Callers set their own timeouts.

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{HeaderMap, Request, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::{self, ResponseFuture};
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;

/// A client's HTTP version and connection reuse. Idle connections run no timer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Http1,
    /// HTTP/1.1 with a new connection for each request.
    Http1Unpooled,
    Http2,
}

pub enum Client {
    /// A client that rejects `https` URLs.
    Plain(legacy::Client<HttpConnector, Full<Bytes>>),
    /// A client that rejects `http` URLs.
    Tls(legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>),
    /// A client that connects through a forward proxy, and rejects `http` URLs.
    Proxied(legacy::Client<HttpsConnector<Tunnel<HttpConnector>>, Full<Bytes>>),
}

impl Client {
    pub fn new(tls: Option<Arc<ClientConfig>>, mode: Mode) -> Self {
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.http2_only(mode == Mode::Http2);
        if mode == Mode::Http1Unpooled {
            builder.pool_max_idle_per_host(0);
        }
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        let Some(mut tls) = tls else {
            return Self::Plain(builder.build(tcp));
        };
        if mode == Mode::Http2 {
            Arc::make_mut(&mut tls).alpn_protocols = vec![b"h2".to_vec()];
        }
        tcp.enforce_http(false);
        let mut connector = HttpsConnector::from((tcp, tls));
        connector.enforce_https();
        Self::Tls(builder.build(connector))
    }

    /// An HTTPS client that opens a tunnel through `proxy` for each request. `headers` go only to the proxy, with CONNECT.
    pub fn proxied(tls: Arc<ClientConfig>, proxy: Uri, headers: HeaderMap) -> Self {
        let tunnel = Tunnel::new(proxy, HttpConnector::new()).with_headers(headers);
        let mut connector = HttpsConnector::from((tunnel, tls));
        connector.enforce_https();
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        Self::Proxied(builder.pool_max_idle_per_host(0).build(connector))
    }

    pub fn request(&self, request: Request<Full<Bytes>>) -> ResponseFuture {
        match self {
            Self::Plain(client) => client.request(request),
            Self::Tls(client) => client.request(request),
            Self::Proxied(client) => client.request(request),
        }
    }
}

/// Formats an error with all its causes. Hyper's outermost error says only at which step a request failed.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
