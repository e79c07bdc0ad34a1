//! Serves the web console. `make console` builds `dist/` from the sources in `ui/`.

use std::hash::{DefaultHasher, Hasher};

use axum::Router;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

#[derive(Clone)]
struct Asset {
    content_type: &'static str,
    body: &'static str,
    etag: String,
}

impl Asset {
    fn new(content_type: &'static str, body: &'static str) -> Self {
        let mut hasher = DefaultHasher::new();
        hasher.write(body.as_bytes());
        Self {
            content_type,
            body,
            etag: format!("\"{:016x}\"", hasher.finish()),
        }
    }

    fn respond(&self, request: &HeaderMap) -> Response {
        // File names carry no hash, so that every node can serve them during a rolling upgrade. Browsers revalidate.
        let caching = [(CACHE_CONTROL, "no-cache"), (ETAG, self.etag.as_str())];
        let cached = request.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
        if cached.is_some_and(|tags| tags.contains(&self.etag)) {
            return (StatusCode::NOT_MODIFIED, caching).into_response();
        }
        (caching, [(CONTENT_TYPE, self.content_type)], self.body).into_response()
    }
}

/// The page and its assets. They contain no broker data and need no login.
pub fn router() -> Router {
    let assets = [
        (
            "/",
            Asset::new("text/html; charset=utf-8", include_str!("../dist/index.html")),
        ),
        (
            "/console.min.js",
            Asset::new(
                "text/javascript; charset=utf-8",
                include_str!("../dist/console.min.js"),
            ),
        ),
        (
            "/console.min.css",
            Asset::new("text/css; charset=utf-8", include_str!("../dist/console.min.css")),
        ),
        (
            "/icon.svg",
            Asset::new("image/svg+xml", include_str!("../dist/icon.svg")),
        ),
        (
            "/licenses.txt",
            Asset::new("text/plain; charset=utf-8", include_str!("../dist/licenses.txt")),
        ),
    ];
    assets.into_iter().fold(Router::new(), |router, (path, asset)| {
        router.route(
            path,
            get(move |headers: HeaderMap| async move { asset.respond(&headers) }),
        )
    })
}
