//! The receiving side of forwarded requests.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use mainstem_auth::Access;
use mainstem_core::Node;
use mainstem_core::auth::{AuthError, Principal};
use mainstem_rpc::http::{ForwardRequest, ForwardResponse, HttpRequest, Identity};
use mainstem_streams::Streams;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::{decode_headers, encode_headers};
use crate::caller::Caller;
use crate::front::Front;

/// Maximum time that a pull waits for the next response part before it gets an empty one; well below the timeout of calls
/// between nodes.
const MAX_PULL_WAIT: Duration = Duration::from_secs(6);
/// A forwarded request is cancelled if its next response part is not pulled for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Body chunks that are ready are combined into one response part up to this size.
const PART_BYTES: usize = 64 << 10;

/// Limit on concurrent forwarded requests. Each waiting pull occupies one of a peer link's call slots, which replication also
/// needs.
const MAX_EXCHANGES: usize = 16_384;

type Pull = oneshot::Sender<ForwardResponse>;

/// Connects a node's HTTP frontends to those of the other nodes.
pub struct Relay {
    pub(super) streams: Arc<Streams>,
    pub(super) runtime: Handle,
    node: Arc<Node>,
    access: Arc<Access>,
    fronts: Mutex<HashMap<&'static str, Weak<Front>>>,
    exchanges: Mutex<HashMap<u64, mpsc::Sender<Pull>>>,
}

impl Relay {
    /// Starts serving forwarded requests, which run on the current runtime.
    pub fn start(streams: &Arc<Streams>, node: &Arc<Node>, access: &Arc<Access>) -> Arc<Self> {
        let relay = Arc::new(Self {
            streams: Arc::clone(streams),
            runtime: Handle::current(),
            node: Arc::clone(node),
            access: Arc::clone(access),
            fronts: Mutex::default(),
            exchanges: Mutex::default(),
        });
        streams
            .cluster()
            .serve_call(&relay, |relay: Arc<Self>, call: ForwardRequest| {
                // Call `pull` outside the future, so that a cancellation cannot overtake its request.
                let part = relay.pull(call);
                // Returning no response would tell the caller that the request had no effect. Return an empty part instead; the next
                // pull then fails.
                async move { Some(part?.await.unwrap_or_default()) }
            });
        relay
    }

    /// The current permissions of a client that was authenticated earlier, or by another node.
    pub fn principal(&self, identity: &Identity) -> Option<Principal> {
        let account = self.node.accounts.get_or_create(&identity.account);
        let principal =
            self.access
                .owner_principal(identity.user.as_deref().unwrap_or_default(), &account, None);
        match identity.user {
            Some(_) => principal,
            // The shared token has no restrictions, and the authenticating node checks it again after a reload.
            None if self.access.users().has_shared_token() => Some(Principal::service("http", account, None)),
            None => principal,
        }
    }

    pub(crate) fn register(&self, front: &Arc<Front>) {
        self.fronts
            .lock()
            .insert(front.config.load().api.section(), Arc::downgrade(front));
    }

    fn pull(self: &Arc<Self>, call: ForwardRequest) -> Option<oneshot::Receiver<ForwardResponse>> {
        let id = call.exchange;
        if call.cancel {
            self.exchanges.lock().remove(&id);
        } else if let Some(request) = call.request
            && self.exchanges.lock().len() < MAX_EXCHANGES
        {
            let front = self.fronts.lock().get(&*request.api)?.upgrade()?;
            let in_progress = front.forwarded.subscribe();
            let response = self.run(front, request)?;
            let relay = Arc::clone(self);
            let (sender, pulls) = mpsc::channel(1);
            self.exchanges.lock().insert(id, sender);
            self.runtime.spawn(async move {
                serve_pulls(pulls, Box::pin(response).map(response_parts).flatten_stream()).await;
                relay.exchanges.lock().remove(&id);
                drop(in_progress);
            });
        }
        let (pull, part) = oneshot::channel();
        self.exchanges.lock().get(&id)?.try_send(pull).ok()?;
        Some(part)
    }

    fn run(
        &self,
        front: Arc<Front>,
        forwarded: HttpRequest,
    ) -> Option<impl Future<Output = Response> + use<>> {
        let generation = self.access.generation();
        let lifecycle = front.lifecycle();
        let app = front.app.load_full();
        let principal = self.principal(&forwarded.identity?);
        let is_tls = forwarded.tls;
        let mut request = Request::builder()
            .method(&*forwarded.method)
            .uri(forwarded.uri)
            .body(Body::from(forwarded.body))
            .ok()?;
        *request.headers_mut() = decode_headers(forwarded.headers);
        Some(async move {
            let Some(principal) = principal else {
                return (app.render_error)(AuthError::NoAccess.into());
            };
            request.extensions_mut().insert(Caller {
                principal,
                generation,
                front,
                lifecycle,
                is_tls,
                is_forwarded: true,
            });
            app.call(request).await
        })
    }
}

/// Answers each pull with the next part, until the last one or a cancellation.
async fn serve_pulls(
    mut pulls: mpsc::Receiver<Pull>,
    parts: impl Stream<Item = ForwardResponse>,
) -> Option<()> {
    let mut parts = pin!(parts);
    loop {
        let pull = timeout(IDLE_TIMEOUT, pulls.recv()).await.ok()??;
        let part = tokio::select! {
            biased;
            _ = pulls.recv() => return None,
            part = parts.next() => part?,
            () = sleep(MAX_PULL_WAIT) => ForwardResponse::default(),
        };
        let is_last = part.end;
        pull.send(part).ok().filter(|()| !is_last)?;
    }
}

/// Splits a response into parts. If its body fails, the stream ends without a last part.
fn response_parts(response: Response) -> impl Stream<Item = ForwardResponse> {
    let (head, body) = response.into_parts();
    let first = ForwardResponse {
        status: head.status.as_u16().into(),
        headers: encode_headers(&head.headers),
        ..ForwardResponse::default()
    };
    stream::unfold((first, body), |(mut part, mut body)| async move {
        let mut bytes = Vec::new();
        while !part.end && bytes.len() < PART_BYTES {
            let frame = match body.frame().now_or_never() {
                Some(frame) => frame,
                None if part.status == 0 && bytes.is_empty() => body.frame().await,
                None => break,
            };
            part.end = frame.is_none() || body.is_end_stream();
            if let Some(frame) = frame {
                bytes.extend_from_slice(&frame.ok()?.into_data().unwrap_or_default());
            }
        }
        part.body = bytes.into();
        Some((part, (ForwardResponse::default(), body)))
    })
}
