//! Connects the generated gRPC client and server to the transport, with authentication and size limits.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use mainstem_rpc::MAX_BODY_BYTES;
use mainstem_rpc::cluster::cluster_client::ClusterClient;
use mainstem_rpc::cluster::cluster_server::{Cluster, ClusterServer};
use mainstem_rpc::cluster::{Frames, Hello, MeetRequest};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::inbound::Inbound;
use crate::liveness::Origin;
use crate::login::Proofs;
use crate::transport::Shared;

/// Maximum gRPC message size. It fits the largest body, or a batch of small ones.
const MAX_MESSAGE_BYTES: usize = 2 * MAX_BODY_BYTES;

pub type Client = ClusterClient<Channel>;

pub fn client(channel: Channel) -> Client {
    Client::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// Builds a request with this node's credentials.
pub fn request<T>(shared: &Shared, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(login) = &shared.options.own_login {
        login.attach(&mut request);
    }
    request
}

/// Builds the gRPC service. Credentials are checked before a request's body is read.
pub fn server(inbound: Arc<Inbound>) -> InterceptedService<ClusterServer<Inbound>, impl Interceptor + Clone> {
    let server = ClusterServer::from_arc(Arc::clone(&inbound)).max_decoding_message_size(MAX_MESSAGE_BYTES);
    InterceptedService::new(server, move |mut request: Request<()>| {
        if let Some(proofs) = inbound.authenticate(request.metadata(), &Origin::of_request(&request))? {
            request.extensions_mut().insert(proofs);
        }
        Ok(request)
    })
}

/// Builds a response, with this node's proof of the secret if the request had one.
fn response<T>(message: T, proofs: Option<Proofs>) -> Response<T> {
    let mut response = Response::new(message);
    if let Some(proofs) = proofs {
        proofs.attach_to_response(response.metadata_mut());
    }
    response
}

#[tonic::async_trait]
impl Cluster for Inbound {
    type ExchangeStream = BoxStream<'static, Result<Frames, Status>>;

    async fn exchange(
        &self,
        request: Request<Streaming<Frames>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let origin = Origin::of_request(&request);
        let proofs = request.extensions().get::<Proofs>().copied();
        let responses = self
            .accept(request.into_inner(), origin, proofs.is_some())
            .await?;
        Ok(response(responses, proofs))
    }

    async fn meet(&self, request: Request<MeetRequest>) -> Result<Response<Hello>, Status> {
        let hello = self.hello(request.get_ref().greeting.as_ref())?;
        Ok(response(hello, request.extensions().get().copied()))
    }
}
