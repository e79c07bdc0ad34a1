//! A request, with its caller, parameters and body.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::http::{StatusCode, request};
use bytes::Bytes;
use front_clients::{Clients, Headers};
use front_http_common::{Caller, Rejection, charge_json, media_type};
use mainstem_core::auth::Principal;
use mainstem_core::budget::Charge;
use mainstem_core::telemetry::HttpContext;
use mainstem_text::units::parse_duration_ms;
use serde::de::DeserializeOwned;

use crate::Gateway;
use crate::error::{Error, Result};

/// The default content type of `curl -d`.
const FORM_CONTENT_TYPE: &str = "application/x-www-form-urlencoded";
pub(crate) const HEADER_PREFIX: &str = "x-header-";
/// Size limit of a JSON request body. It is small because such bodies hold only declarations and lists of handles.
const MAX_JSON_BYTES: usize = 256 << 10;

pub(crate) struct Call {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) caller: Caller,
    pub(crate) head: request::Parts,
    pub(crate) body: Bytes,
    /// Memory charged for the parsed body, held until the request ends.
    json_charge: OnceLock<Charge>,
}

impl FromRequest<Arc<Gateway>> for Call {
    type Rejection = Error;

    async fn from_request(request: Request, gateway: &Arc<Gateway>) -> Result<Self> {
        let (mut head, body) = request.into_parts();
        gateway.api.check(&head)?;
        let caller = Caller::from_request_parts(&mut head, gateway)
            .await
            .map_err(|status| Error::new(status, "authentication required"))?;
        // The server has already read the body and enforced its size limit.
        let body = axum::body::to_bytes(body, usize::MAX)
            .await
            .map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Self {
            gateway: Arc::clone(gateway),
            caller,
            head,
            body,
            json_charge: OnceLock::new(),
        })
    }
}

impl Call {
    pub(crate) fn clients(&self) -> &Arc<Clients> {
        &self.gateway.clients
    }

    pub(crate) fn principal(&self) -> &Principal {
        &self.caller.principal
    }

    pub(crate) fn query<T: DeserializeOwned>(&self) -> Result<T> {
        Query::try_from_uri(&self.head.uri)
            .map(|query| query.0)
            .map_err(|error| Error::invalid(error.body_text()))
    }

    /// The values of a query parameter that may be repeated.
    pub(crate) fn query_values(&self, name: &str) -> Vec<String> {
        let pairs = form_urlencoded::parse(self.head.uri.query().unwrap_or_default().as_bytes());
        pairs
            .filter(|(key, _)| key == name)
            .map(|(_, value)| value.into_owned())
            .collect()
    }

    pub(crate) fn header(&self, name: &str) -> Result<Option<&str>> {
        self.head
            .headers
            .get(name)
            .filter(|value| !value.is_empty())
            .map(|value| utf8(name, value.as_bytes()))
            .transpose()
    }

    /// Parses the body as JSON, charging it to the memory budget. An empty body counts as `{}`.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T> {
        if self.body.is_empty() {
            return Ok(front_http_common::parse_json(b"{}")?);
        }
        if media_type(&self.head.headers)
            .is_some_and(|kind| kind != "application/json" && kind != FORM_CONTENT_TYPE)
        {
            return Err(Error::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "the body must be application/json",
            ));
        }
        if self.body.len() > MAX_JSON_BYTES {
            return Err(Error::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("a JSON body is limited to {MAX_JSON_BYTES} bytes"),
            ));
        }
        let mut charge = self.caller.charge();
        charge_json(&mut charge, &self.body).map_err(Rejection::from)?;
        self.json_charge.get_or_init(|| charge);
        Ok(front_http_common::parse_json(&self.body)?)
    }

    /// The content type of the message in the body.
    pub(crate) fn content_type(&self) -> Result<Option<&str>> {
        Ok(self
            .header("content-type")?
            .filter(|kind| *kind != FORM_CONTENT_TYPE))
    }

    /// The message's own headers, from `header=NAME:VALUE` and `X-Header-NAME`.
    pub(crate) fn user_headers(&self) -> Result<Headers> {
        let mut headers = Headers::new();
        for header in self.query_values("header") {
            let (name, value) = header
                .split_once(':')
                .ok_or_else(|| Error::invalid(format!("header {header:?} is not NAME:VALUE")))?;
            headers.push((name.to_owned(), value.to_owned()));
        }
        for (name, value) in &self.head.headers {
            if let Some(name) = name.as_str().strip_prefix(HEADER_PREFIX) {
                headers.push((name.to_owned(), utf8(name, value.as_bytes())?.to_owned()));
            }
        }
        Ok(headers)
    }

    /// Returns the user headers plus `content-type`, for protocols that carry the content type as a header.
    pub(crate) fn headers_with_content_type(&self) -> Result<Headers> {
        let mut headers = self.user_headers()?;
        headers.extend(
            self.content_type()?
                .map(|kind| ("content-type".to_owned(), kind.to_owned())),
        );
        Ok(headers)
    }

    pub(crate) fn trace_context(&self) -> HttpContext {
        front_http_common::trace_context(&self.head.headers)
    }

    /// Whether `node` is another node of this cluster.
    pub(crate) fn is_peer(&self, node: u64) -> bool {
        node != self.gateway.node_id()
            && self
                .clients()
                .streams
                .load()
                .as_ref()
                .is_some_and(|streams| streams.cluster().node_ids().contains(&node))
    }

    /// Forwards this request to `node` and returns its response.
    pub(crate) async fn forward(&self, node: u64) -> Result {
        Ok(self
            .caller
            .forward(
                node,
                Request::from_parts(self.head.clone(), Body::from(self.body.clone())),
            )
            .await?)
    }
}

fn utf8<'a>(name: &str, value: &'a [u8]) -> Result<&'a str> {
    std::str::from_utf8(value).map_err(|_| Error::invalid(format!("header {name:?} is not UTF-8")))
}

/// Parses a duration parameter such as `500ms` or `2m`, up to `limit`. A bare number is seconds.
pub(crate) fn parse_duration_param(
    name: &str,
    text: Option<&str>,
    limit: Duration,
) -> Result<Option<Duration>> {
    let Some(text) = text else { return Ok(None) };
    let parsed = text
        .parse()
        .map(Duration::from_secs)
        .ok()
        .or_else(|| parse_duration_ms(text).ok().map(Duration::from_millis));
    let error = || {
        Error::invalid(format!(
            "invalid {name} {text:?}: expected a duration such as 500ms or 30s, up to {limit:?}"
        ))
    };
    parsed
        .filter(|duration| *duration <= limit)
        .map(Some)
        .ok_or_else(error)
}
