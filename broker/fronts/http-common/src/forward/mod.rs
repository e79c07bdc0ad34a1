//! Runs a request on the node that owns its state.
//!
//! A call between nodes times out, and a response may take any time or never end. So the forwarding node pulls the response in
//! parts, one call each, which also applies the client's backpressure.

mod relay;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use mainstem_core::auth::Principal;
use mainstem_rpc::http::{ForwardRequest, ForwardResponse, Header, HttpRequest, Identity};
use mainstem_streams::Error;

pub use self::relay::Relay;
use crate::app::Rejection;
use crate::caller::Caller;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// The request had no effect.
    #[error("the node that handles this request is unreachable")]
    Unreachable,
    #[error("the node that handles this request stopped responding; the outcome is unknown")]
    OutcomeUnknown,
}

impl From<ForwardError> for Rejection {
    fn from(error: ForwardError) -> Self {
        match error {
            ForwardError::Unreachable => Self::unavailable(error),
            ForwardError::OutcomeUnknown => Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string()),
        }
    }
}

/// Encodes a principal's identity, which [`Relay::principal`] resolves on another node.
pub fn identity(principal: &Principal) -> Identity {
    Identity {
        account: principal.account().name.clone(),
        user: principal.owner().map(str::to_owned),
    }
}

impl Caller {
    /// Runs `request` through the same API on `node`, as the same user. Dropping the future or the response cancels the handler
    /// there.
    ///
    /// # Errors
    /// [`ForwardError::Unreachable`] also if the request was already forwarded once.
    #[crate::boxed]
    pub async fn forward(&self, node: u64, request: Request) -> Result<Response, ForwardError> {
        let relay = self
            .front
            .relay
            .load_full()
            .filter(|_| !self.is_forwarded)
            .ok_or(ForwardError::Unreachable)?;
        let config = self.config();
        let (mut head, body) = request.into_parts();
        head.headers.remove(AUTHORIZATION);
        let request = HttpRequest {
            api: config.api.section().into(),
            identity: Some(identity(&self.principal)),
            method: head.method.to_string(),
            uri: head.uri.to_string(),
            headers: encode_headers(&head.headers),
            body: axum::body::to_bytes(body, config.max_body_bytes)
                .await
                .map_err(|_| ForwardError::Unreachable)?,
            tls: self.is_tls,
        };
        let mut exchange = ForwardedExchange {
            relay,
            node,
            id: rand::random(),
            has_ended: false,
        };
        let mut first = exchange.pull(Some(request)).await?;
        while first.status == 0 {
            first = exchange.pull(None).await?;
        }
        let mut response = Response::new(if first.end {
            Body::from(first.body)
        } else {
            let rest = stream::try_unfold(exchange, |mut exchange| async move {
                if exchange.has_ended {
                    Ok::<_, ForwardError>(None)
                } else {
                    Ok(Some((exchange.pull(None).await?.body, exchange)))
                }
            });
            Body::from_stream(stream::iter([Ok(first.body)]).chain(rest))
        });
        *response.status_mut() =
            StatusCode::from_u16(first.status as u16).map_err(|_| ForwardError::OutcomeUnknown)?;
        *response.headers_mut() = decode_headers(first.headers);
        Ok(response)
    }
}

struct ForwardedExchange {
    relay: Arc<Relay>,
    node: u64,
    id: u64,
    has_ended: bool,
}

impl ForwardedExchange {
    async fn pull(&mut self, request: Option<HttpRequest>) -> Result<ForwardResponse, ForwardError> {
        let call = ForwardRequest {
            exchange: self.id,
            request,
            cancel: false,
        };
        match self.relay.streams.cluster().call(self.node, &call).await {
            Ok(part) => {
                self.has_ended = part.end;
                Ok(part)
            }
            Err(Error::NotAvailable) if call.request.is_some() => Err(ForwardError::Unreachable),
            Err(_) => Err(ForwardError::OutcomeUnknown),
        }
    }
}

impl Drop for ForwardedExchange {
    fn drop(&mut self) {
        if !self.has_ended {
            let streams = Arc::clone(&self.relay.streams);
            let node = self.node;
            let call = ForwardRequest {
                exchange: self.id,
                request: None,
                cancel: true,
            };
            self.relay
                .runtime
                .spawn(async move { streams.cluster().call(node, &call).await });
        }
    }
}

fn encode_headers(headers: &HeaderMap) -> Vec<Header> {
    headers
        .iter()
        .map(|(name, value)| Header {
            name: name.to_string(),
            value: value.as_bytes().to_vec().into(),
        })
        .collect()
}

fn decode_headers(headers: Vec<Header>) -> HeaderMap {
    let decode = |Header { name, value }| {
        Some((
            HeaderName::try_from(name).ok()?,
            HeaderValue::from_maybe_shared(value).ok()?,
        ))
    };
    headers.into_iter().filter_map(decode).collect()
}
