//! Node-to-node calls of the layers above streams. The first byte of a request selects its handler.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use mainstem_rpc::{Call, Message};

use crate::error::Error;
use crate::events::CallResponse;
use crate::handle::StreamRef;
use crate::peers::{PeerRequest, PeerResponse};
use crate::{Cluster, LeaderLocation};

/// The services that predate format 4 and have their own encodings, by the first byte of their requests. New calls implement
/// [`Call`] instead.
#[derive(Clone, Copy, Debug)]
#[repr(u8)]
pub enum Service {
    JetStream = 1,
    Kafka = b'K',
    Mqtt = b'M',
    Queues = b'S',
    Topology = b'T',
}

pub(crate) type Handler = Arc<dyn Fn(Bytes) -> Option<CallResponse> + Send + Sync>;
pub(crate) type Handlers = ArcSwap<HashMap<u8, Handler>>;

/// Wraps the handler of a protobuf call.
pub(crate) fn protobuf_handler<C, T, F>(owner: &Arc<T>, handler: fn(Arc<T>, C) -> F) -> Handler
where
    C: Call,
    T: Send + Sync + 'static,
    F: Future<Output = Option<C::Response>> + Send + 'static,
{
    const { assert!(C::NUMBER >= 128) };
    let owner = Arc::downgrade(owner);
    let decoding = move |request: Bytes| -> Option<CallResponse> {
        let request = C::decode(request.slice(1..))
            .inspect_err(|error| tracing::warn!(%error, "malformed request from peer"))
            .ok()?;
        let response = handler(owner.upgrade()?, request);
        Some(Box::pin(async move {
            Some(Bytes::from(response.await?.encode_to_vec()))
        }))
    };
    Arc::new(decoding)
}

pub(crate) fn set_handler(handlers: &Handlers, number: u8, handler: Handler) {
    handlers.rcu(|handlers| {
        let mut handlers = HashMap::clone(handlers);
        handlers.insert(number, Arc::clone(&handler));
        handlers
    });
}

impl<'a> Cluster<'a> {
    /// Handles a service's requests for as long as `owner` lives. The handler gets the whole request. It returns `None` if this node
    /// cannot answer and nothing took effect.
    pub fn serve<T, F>(self, service: Service, owner: &Arc<T>, handler: fn(Arc<T>, Bytes) -> F)
    where
        T: Send + Sync + 'static,
        F: Future<Output = Option<Bytes>> + Send + 'static,
    {
        let owner = Arc::downgrade(owner);
        set_handler(
            &self.streams.handlers,
            service as u8,
            Arc::new(move |request| Some(Box::pin(handler(owner.upgrade()?, request)) as CallResponse)),
        );
    }

    /// Like [`serve`](Self::serve), for a protobuf call.
    pub fn serve_call<C, T, F>(self, owner: &Arc<T>, handler: fn(Arc<T>, C) -> F)
    where
        C: Call,
        T: Send + Sync + 'static,
        F: Future<Output = Option<C::Response>> + Send + 'static,
    {
        set_handler(
            &self.streams.handlers,
            C::NUMBER,
            protobuf_handler(owner, handler),
        );
    }

    pub(crate) fn dispatch(self, request: Bytes) -> OptionFuture<CallResponse> {
        let handlers = self.streams.handlers.load();
        let handler = request.first().and_then(|number| handlers.get(number));
        handler.and_then(|handler| handler(request)).into()
    }

    /// Calls another node.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: nothing took effect. [`Error::OutcomeUnknown`]: no valid response arrived in time.
    pub async fn call<C: Call>(self, node: u64, request: &C) -> Result<C::Response, Error> {
        let mut bytes = vec![C::NUMBER];
        request.encode(&mut bytes).map_err(|_| Error::BadRequest)?;
        let response = self
            .call_frontend(node, bytes.into())
            .await?
            .ok_or(Error::NotAvailable)?;
        C::Response::decode(response).map_err(|_| Error::OutcomeUnknown)
    }

    /// Sends an encoded request to a [`Service`] of another node. `None`: it was not handled, and nothing took effect.
    pub fn call_frontend(self, node: u64, request: Bytes) -> BoxFuture<'a, Result<Option<Bytes>, Error>> {
        Box::pin(async move {
            let peers = self.streams.peers.as_ref().ok_or(Error::NotAvailable)?;
            match peers.request(node, &PeerRequest::Front(request)).await {
                PeerResponse::Done(response) => Ok(Some(response)),
                PeerResponse::Refused(error) => Err(error),
                PeerResponse::NotLeader => Ok(None),
                PeerResponse::Unknown => Err(Error::OutcomeUnknown),
            }
        })
    }

    /// Sends an encoded request to a stream's leader. `None`: this node is the leader.
    ///
    /// # Errors
    /// As [`call`](Self::call).
    #[crate::boxed]
    pub async fn call_leader(self, stream: &'a StreamRef, request: Bytes) -> Result<Option<Bytes>, Error> {
        match self.await_leader_location(stream).await {
            LeaderLocation::Local => return Ok(None),
            LeaderLocation::Remote(node) => match self.call_frontend(node, request).await? {
                Some(response) => return Ok(Some(response)),
                None => self.forget_leader(stream.account(), stream.name(), node),
            },
            LeaderLocation::Unknown => {}
        }
        Err(Error::NotAvailable)
    }
}
