//! Typed calls to the service on any node, this one included.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use mainstem_rpc::management::{Request, Response};
use mainstem_streams::{KnownNode, LeaderLocation, StreamRef};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::{Error, Kind, Result, Service, large_replies};

/// Timeout for a read from an unresponsive node. A disconnected node fails immediately.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A request that one node runs on another. The calling node does the authorization. Calls are sent as JSON, so later releases
/// may only add optional fields.
pub(crate) trait NodeCall: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    const NAME: &'static str;
    type Reply: Serialize + DeserializeOwned + Send;

    fn run(self, service: &Service) -> impl Future<Output = Result<Self::Reply>> + Send;
}

type Handler = fn(Arc<Service>, Request) -> BoxFuture<'static, Option<Response>>;

const HANDLERS: &[(&str, Handler)] = &[
    handler::<crate::access::audit::AuditSearch>(),
    handler::<crate::access::logins::ReconcileSession>(),
    handler::<crate::bridges::ListBridges>(),
    handler::<crate::catalog::GetStreamSizes>(),
    handler::<crate::catalog::GetStreamStats>(),
    handler::<crate::connections::DescribeConnections>(),
    handler::<crate::connections::Disconnect>(),
    handler::<crate::connections::ListConnections>(),
    handler::<crate::consumer_configs::ReadConsumerConfigs>(),
    handler::<crate::consumers::ListConsumers>(),
    handler::<crate::message_ops::GetBounds>(),
    handler::<crate::message_ops::CommitOffsets>(),
    handler::<crate::message_ops::ObserveFlow>(),
    handler::<crate::message_ops::ReadMessages>(),
    handler::<crate::message_ops::RemoveMessages>(),
    handler::<crate::message_ops::ScanMessages>(),
    handler::<crate::message_ops::WaitForMessages>(),
    handler::<crate::message_ops::live::CollectLive>(),
    handler::<crate::message_ops::live::EndLive>(),
    handler::<crate::group_members::FindMembers>(),
    handler::<crate::groups::DeleteGroup>(),
    handler::<crate::groups::ListGroups>(),
    handler::<crate::history::ReadResourceHistory>(),
    handler::<crate::history::ReadTrafficHistory>(),
    handler::<crate::identity::DeleteStream>(),
    handler::<crate::identity::GetThrottling>(),
    handler::<crate::integrity::Scrub>(),
    handler::<crate::model::AcceptLoss>(),
    handler::<crate::leafnodes::ListLeafLinks>(),
    handler::<crate::overview::GetNodeReport>(),
    handler::<crate::rabbitmq::CollectActivity>(),
    handler::<crate::session_backlogs::CountBacklogs>(),
    handler::<crate::sessions::DescribeSessions>(),
    handler::<crate::sessions::EndSession>(),
    handler::<crate::sessions::ListSessionIds>(),
];

const fn handler<C: NodeCall>() -> (&'static str, Handler) {
    (C::NAME, |service, request| {
        Box::pin(async move {
            let call: C = serde_json::from_slice(&request.json).ok()?;
            let json = serde_json::to_vec(&call.run(&service).await).ok()?.into();
            Some(Response {
                json: service.large_replies.inline_or_store(json),
            })
        })
    })
}

pub(crate) async fn serve(service: Arc<Service>, request: Request) -> Option<Response> {
    if request.name == large_replies::CHUNK_CALL {
        return service
            .large_replies
            .chunk(&request.json)
            .map(|json| Response { json });
    }
    let (_, handler) = HANDLERS.iter().find(|(name, _)| *name == request.name)?;
    // Run the handler on the service's runtime: the call arrives on Raft's threads, which sorting and encoding must not delay.
    let mut task = JoinSet::new();
    task.spawn_on(handler(Arc::clone(&service), request), &service.runtime);
    task.join_next().await?.ok()?
}

impl Service {
    pub(crate) async fn call_node<C: NodeCall>(&self, node: u64, call: &C) -> Result<C::Reply> {
        let store = self.store()?;
        if node == store.streams.cluster().node_id() {
            return call.clone().run(self).await;
        }
        let malformed = |error| Kind::Unavailable.with(format!("malformed call between nodes: {error}"));
        let request = Request {
            name: C::NAME.to_owned(),
            json: serde_json::to_vec(call).map_err(malformed)?.into(),
        };
        let reply = large_replies::fetch(&store.streams, node, &request).await?;
        serde_json::from_slice(&reply).map_err(malformed)?
    }

    /// Runs a call on the stream's leader, waiting for an election in progress.
    pub(crate) async fn call_leader<C: NodeCall>(&self, stream: &StreamRef, call: &C) -> Result<C::Reply> {
        let store = self.store()?;
        match store.streams.cluster().await_leader_location(stream).await {
            LeaderLocation::Local => call.clone().run(self).await,
            LeaderLocation::Remote(node) => self.call_node(node, call).await.inspect_err(|error| {
                if error.kind == Kind::Unavailable {
                    store
                        .streams
                        .cluster()
                        .forget_leader(stream.account(), stream.name(), node);
                }
            }),
            LeaderLocation::Unknown => {
                Err(Kind::Unavailable.with(format!("stream {:?} has no leader", stream.name())))
            }
        }
    }

    /// Runs a read whose empty result means nothing unless this node leads the stream, and fails if it does not.
    pub(crate) async fn as_leader<T>(
        &self,
        account: &str,
        stream: &str,
        read: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let streams = &self.store()?.streams;
        let leads =
            || streams.cluster().leader_location_by_name(account, stream) == Some(LeaderLocation::Local);
        if leads()
            && let result = read.await
            && leads()
        {
            return result;
        }
        Err(Kind::Unavailable.with(format!("the leader of stream {stream:?} is changing: try again")))
    }

    pub(crate) fn cluster_query(&self) -> Result<ClusterQuery<'_>> {
        let store = self.store()?;
        let own = store.streams.cluster().node_id();
        let mut nodes = store.streams.cluster().known_nodes();
        if let Some(node) = nodes.iter_mut().find(|node| node.id == own) {
            node.name.clone_from(&self.node_name);
        }
        Ok(ClusterQuery {
            service: self,
            own_node_id: own,
            nodes,
            missing: Vec::new(),
        })
    }
}

/// Reads from all nodes on behalf of one request. A node that fails a call is skipped in later calls.
pub(crate) struct ClusterQuery<'a> {
    service: &'a Service,
    own_node_id: u64,
    /// The nodes that have responded to every call, in the same order as the returned replies.
    pub(crate) nodes: Vec<KnownNode>,
    /// Names of the nodes that failed to respond.
    pub(crate) missing: Vec<String>,
}

impl ClusterQuery<'_> {
    pub(crate) async fn call_all<C: NodeCall>(&mut self, call: &C) -> Vec<C::Reply> {
        let service = self.service;
        let own_node_id = self.own_node_id;
        let call_one = |node: u64| async move {
            // The local node may be slow but is never unreachable, so give it more time.
            let limit = if node == own_node_id {
                5 * READ_TIMEOUT
            } else {
                READ_TIMEOUT
            };
            timeout(limit, service.call_node(node, call)).await?
        };
        // The local call comes last, so that the other nodes work meanwhile.
        self.nodes.sort_by_key(|node| node.id == own_node_id);
        let calls: Vec<_> = self.nodes.iter().map(|node| call_one(node.id)).collect();
        let mut replies = Vec::new();
        for (reply, node) in join_all(calls)
            .await
            .into_iter()
            .zip(std::mem::take(&mut self.nodes))
        {
            match reply {
                Ok(reply) => {
                    replies.push(reply);
                    self.nodes.push(node);
                }
                Err(error) => {
                    tracing::debug!(node = node.name, call = C::NAME, %error, "node did not answer an admin request");
                    self.missing.push(node.name);
                }
            }
        }
        replies
    }

    /// The error for an item that no node reported: not found, or unavailable if some nodes did not respond.
    pub(crate) fn not_found(&self, noun: &str, name: &str) -> Error {
        if self.missing.is_empty() {
            Error::not_found(noun, name)
        } else {
            Kind::Unavailable.with(format!(
                "{noun} {name:?} not found, but these nodes did not answer: {}",
                self.missing.join(", ")
            ))
        }
    }
}
