//! Streams the live view of published messages to an HTTP client as server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::Query;
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Response};
use front_http_common::{
    Caller, EVENT_STREAM, LoggedIn, Rejection, RequestActor, SESSION_COOKIE, Sessions as _, cookie,
};
use futures_util::stream;
use serde_json::json;
use tokio::time::{Instant, sleep};
use utoipa_axum::routes;

use super::{LiveBatch, LiveQuery, LiveView};
use crate::http::{Admin, Routes};
use crate::{Kind, Result};

const COLLECT_INTERVAL: Duration = Duration::from_millis(250);
/// An idle view sends an empty batch this often. Only a write reveals that the client has left.
const KEEP_ALIVE: Duration = Duration::from_secs(1);

pub(crate) fn routes() -> Routes {
    Routes::new().routes(routes!(watch_messages))
}

/// Watch messages as they are published
///
/// The data of each event is a batch; the first one says that the view is active. An `error` event ends the stream.
#[utoipa::path(get, path = "/api/v1/messages/live", tag = "messages",
    params(LiveQuery), responses((status = 200, body = LiveBatch, content_type = "text/event-stream")))]
async fn watch_messages(
    service: Admin,
    caller: Caller,
    RequestActor(actor): RequestActor,
    logged_in: Option<Extension<LoggedIn>>,
    headers: HeaderMap,
    Query(query): Query<LiveQuery>,
) -> Result<Response> {
    let viewer = Viewer {
        view: LiveView::open(&service, actor, &caller.principal, query).await?,
        session: logged_in.and(cookie(&headers, SESSION_COOKIE)).map(str::to_owned),
        caller,
        last_sent: None,
    };
    let events = stream::unfold(Some(viewer), |viewer| async {
        let mut viewer = viewer?;
        let (event, viewer) = match viewer.next().await {
            Ok(batch) => (format!("data: {}\n\n", json!(batch)), Some(viewer)),
            Err(Rejection { status, message }) => {
                let problem = json!({ "status": status.as_u16(), "error": message });
                (format!("event: error\ndata: {problem}\n\n"), None)
            }
        };
        Some((Ok::<_, Infallible>(event), viewer))
    });
    let headers = [("content-type", EVENT_STREAM), ("x-accel-buffering", "no")];
    Ok((headers, Body::from_stream(events)).into_response())
}

struct Viewer {
    view: LiveView,
    caller: Caller,
    /// The console's session token, if the request was authenticated by a session.
    session: Option<String>,
    last_sent: Option<Instant>,
}

impl Viewer {
    async fn next(&mut self) -> Result<LiveBatch, Rejection> {
        loop {
            if self.last_sent.is_some() {
                tokio::select! {
                    biased;
                    reloaded = self.caller.wait_for_reload() => reloaded?,
                    () = sleep(COLLECT_INTERVAL) => {}
                }
            }
            let batch = self.view.collect(&self.caller.principal).await?;
            if let Some(token) = &self.session
                && self.view.service.resume(token).await?.is_none()
            {
                return Err(Kind::Forbidden.with("the session has ended").into());
            }
            let has_news = !batch.items.is_empty() || batch.skipped > 0 || batch.gap;
            if has_news || self.last_sent.is_none_or(|sent| sent.elapsed() >= KEEP_ALIVE) {
                self.last_sent = Some(Instant::now());
                return Ok(batch);
            }
        }
    }
}
