//! Connection-level support for server-sent events.

use std::task::Poll;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use crate::content::negotiate;
use crate::socket::Socket;

pub const EVENT_STREAM: &str = "text/event-stream";

/// A request for an event stream.
pub(crate) struct EventStreamRequest {
    last_id: Option<HeaderValue>,
}

impl EventStreamRequest {
    pub(crate) fn from_request(request: &Request) -> Option<Self> {
        let headers = request.headers();
        let wants_events = request.method() == Method::GET
            && negotiate(headers, &["application/json", EVENT_STREAM]) == Some(EVENT_STREAM);
        wants_events.then(|| Self {
            last_id: headers.get("last-event-id").cloned(),
        })
    }

    pub(crate) fn adapt_response(self, response: Response, socket: &Socket) -> Response {
        match response.status() {
            StatusCode::OK
                if response
                    .headers()
                    .get(CONTENT_TYPE)
                    .is_some_and(|kind| kind == EVENT_STREAM) =>
            {
                response.map(|events| probe_on_half_close(events, socket.clone()))
            }
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => {
                self.error_event(response)
            }
            _ => response,
        }
    }

    /// Converts a temporary failure into an event stream with one `error` event, whose data is the error's single line of JSON.
    /// An `EventSource` stops permanently after any status but 200, whereas it reconnects when a stream ends.
    fn error_event(self, failure: Response) -> Response {
        let (mut head, error) = failure.into_parts();
        head.status = StatusCode::OK;
        head.headers.remove(CONTENT_LENGTH);
        head.headers
            .insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
        // An event without an ID makes some clients forget their position.
        let id = self
            .last_id
            .map(|id| [b"id: ", id.as_bytes(), b"\n"].concat())
            .unwrap_or_default();
        let start = Bytes::from([b"retry: 1000\n", &id[..], b"event: error\ndata: "].concat());
        let event = stream::iter([Ok(start)])
            .chain(error.into_data_stream())
            .chain(stream::iter([Ok(Bytes::from_static(b"\n\n"))]));
        Response::from_parts(head, Body::from_stream(event))
    }
}

/// Sends an SSE comment when the client half-closes; a disconnected client responds with a TCP reset. This is safe because each
/// chunk is a complete event.
fn probe_on_half_close(events: Body, socket: Socket) -> Body {
    let mut events = events.into_data_stream();
    let mut socket = Some(socket);
    Body::from_stream(stream::poll_fn(move |cx| {
        let next = events.poll_next_unpin(cx);
        if next.is_pending()
            && socket
                .take_if(|socket| socket.poll_input_end(cx).is_ready())
                .is_some()
        {
            return Poll::Ready(Some(Ok(Bytes::from_static(b":\n\n"))));
        }
        next
    }))
}
