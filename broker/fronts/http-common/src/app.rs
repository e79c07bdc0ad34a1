//! An API's routes and its error format.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{StatusCode, request};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use mainstem_core::auth::Right;
use mainstem_core::budget::ChargeError;
use tower_service::Service as _;

use crate::administration::Sessions;
use crate::content::media_type;

/// Longer error messages, which quote a client's input, are truncated.
const MAX_MESSAGE_CHARS: usize = 2048;

pub struct App {
    pub router: Router,
    /// Renders an error in the API's format.
    pub render_error: fn(Rejection) -> Response,
    /// Paths that need no authentication.
    pub public_paths: &'static [&'static str],
    /// Whether the handler reads and bounds this request's body itself. Other bodies are buffered before it runs.
    pub streams_body: fn(&request::Parts) -> bool,
    /// Whether the request consumes messages, which would be lost or delayed if the client has disconnected.
    pub consumes_messages: fn(&Request) -> bool,
    /// Administration APIs only: the right that a request needs before a large body is read.
    pub body_right: fn(&request::Parts) -> Right,
    /// Login sessions; administration APIs only.
    pub sessions: Option<Arc<dyn Sessions>>,
}

/// An error that [`App::render_error`] renders.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Rejection {
    pub status: StatusCode,
    pub message: String,
}

impl Rejection {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if let Some((end, _)) = message.char_indices().nth(MAX_MESSAGE_CHARS) {
            message = format!("{}...", &message[..end]);
        }
        Self { status, message }
    }

    pub(crate) fn unavailable(message: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message.to_string())
    }
}

impl From<ChargeError> for Rejection {
    fn from(error: ChargeError) -> Self {
        match error {
            ChargeError::Exhausted => Self::unavailable(error),
            ChargeError::TooLarge => Self::new(StatusCode::PAYLOAD_TOO_LARGE, error.to_string()),
        }
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        (self.status, self.message).into_response()
    }
}

impl App {
    pub fn new(router: Router, render_error: fn(Rejection) -> Response) -> Self {
        Self {
            // Without `with_state`, axum would rebuild a handler's service for each request.
            router: router.layer(DefaultBodyLimit::disable()).with_state(()),
            render_error,
            public_paths: &[],
            streams_body: |_| false,
            consumes_messages: |_| false,
            body_right: |_| Right::Messages,
            sessions: None,
        }
    }

    pub(crate) async fn call(&self, request: Request) -> Response {
        let response = match AssertUnwindSafe(self.router.clone().call(request))
            .catch_unwind()
            .await
        {
            Ok(Ok(response)) => response,
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        };
        let status = response.status();
        if status.as_u16() < 400 || media_type(response.headers()).is_some_and(|kind| kind != "text/plain") {
            return response;
        }
        // A plain-text error comes from a `Rejection` or from axum itself. Convert it to the API's format.
        let (mut head, body) = response.into_parts();
        let message = match axum::body::to_bytes(body, usize::MAX).await {
            Ok(text) if !text.is_empty() => String::from_utf8_lossy(&text).into_owned(),
            _ => format!("HTTP {status}"),
        };
        let mut response = (self.render_error)(Rejection::new(status, message));
        head.headers.remove(CONTENT_TYPE);
        head.headers.remove(CONTENT_LENGTH);
        response.headers_mut().extend(head.headers);
        response
    }
}
