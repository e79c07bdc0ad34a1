//! Protobuf messages and gRPC stubs, generated from `proto/*.proto`. It opens no connections and depends on no other crate of
//! the workspace.

mod codec;
mod frame;
#[cfg(test)]
mod tests;

pub use frame::{Body, Frame, MAX_BODY_BYTES};
pub use prost::Message;

/// Backup archives and calls: `proto/backup.proto`.
pub mod backup {
    tonic::include_proto!("mainstem.backup.v1");

    impl crate::Call for Request {
        const NUMBER: u8 = 224;
        type Response = Response;
    }
}

/// The comparison of clocks: `proto/clock.proto`.
pub mod clock {
    tonic::include_proto!("mainstem.clock.v1");

    impl crate::Call for Request {
        const NUMBER: u8 = 136;
        type Response = Response;
    }
}

/// The transport between nodes: `proto/cluster.proto`.
pub mod cluster {
    tonic::include_proto!("mainstem.cluster.v1");
}

/// The directory of managed users: `proto/directory.proto`.
pub mod directory {
    tonic::include_proto!("mainstem.directory.v1");

    impl crate::Call for ReadRequest {
        const NUMBER: u8 = 232;
        type Response = Page;
    }

    impl crate::Call for ConfirmRequest {
        const NUMBER: u8 = 233;
        type Response = ConfirmResponse;
    }
}

/// The progress of a drain: `proto/drain.proto`.
pub mod drain {
    tonic::include_proto!("mainstem.drain.v1");

    impl crate::Call for ProgressRequest {
        const NUMBER: u8 = 203;
        type Response = ProgressResponse;
    }
}

/// The quorum check of a damaged node: `proto/rebuild.proto`.
pub mod rebuild {
    tonic::include_proto!("mainstem.rebuild.v1");

    impl crate::Call for Request {
        const NUMBER: u8 = 207;
        type Response = Response;
    }
}

/// Calls of the schema registry: `proto/registry.proto`.
pub mod registry {
    tonic::include_proto!("mainstem.registry.v1");

    impl crate::Call for ReadRequest {
        const NUMBER: u8 = 208;
        type Response = ReadResponse;
    }
}

/// Calls of the HTTP frontends: `proto/http.proto`.
pub mod http {
    tonic::include_proto!("mainstem.http.v1");

    impl crate::Call for ForwardRequest {
        const NUMBER: u8 = 176;
        type Response = ForwardResponse;
    }

    impl crate::Call for ReadRequest {
        const NUMBER: u8 = 177;
        type Response = ReadResponse;
    }

    impl crate::Call for OffsetRequest {
        const NUMBER: u8 = 178;
        type Response = OffsetResponse;
    }
}

/// The call for a node's maintenance: `proto/maintenance.proto`.
pub mod maintenance {
    tonic::include_proto!("mainstem.maintenance.v1");

    impl crate::Call for Request {
        const NUMBER: u8 = 200;
        type Response = Response;
    }
}

/// Calls of the administration service: `proto/management.proto`.
pub mod management {
    tonic::include_proto!("mainstem.management.v1");

    impl crate::Call for Request {
        const NUMBER: u8 = 240;
        type Response = Response;
    }
}

/// Calls of mirrors and sources: `proto/sources.proto`.
pub mod sources {
    tonic::include_proto!("mainstem.sources.v1");

    impl crate::Call for PositionRequest {
        const NUMBER: u8 = 160;
        type Response = PositionResponse;
    }

    impl crate::Call for StatusRequest {
        const NUMBER: u8 = 161;
        type Response = Status;
    }
}

/// Calls of the topic service: `proto/topics.proto`.
pub mod topics {
    tonic::include_proto!("mainstem.topics.v1");

    impl crate::Call for BacklogRequest {
        const NUMBER: u8 = 147;
        type Response = BacklogResponse;
    }

    impl crate::Call for CommittedRequest {
        const NUMBER: u8 = 148;
        type Response = CommittedResponse;
    }

    impl crate::Call for TraceCommitRequest {
        const NUMBER: u8 = 149;
        type Response = TraceCommitResponse;
    }

    impl crate::Call for GroupSettingsRequest {
        const NUMBER: u8 = 150;
        type Response = GroupSettingsResponse;
    }

    impl crate::Call for QuorumRequest {
        const NUMBER: u8 = 152;
        type Response = QuorumResponse;
    }

    impl crate::Call for ShareCommandsRequest {
        const NUMBER: u8 = 151;
        type Response = ShareCommandsResponse;
    }

    impl crate::Call for PositionRequest {
        const NUMBER: u8 = 144;
        type Response = PositionResponse;
    }
}

/// The request of a node-to-node call.
pub trait Call: Message + Default + 'static {
    /// Identifies the call on the wire. Numbers start at 128 and are never reused.
    const NUMBER: u8;
    type Response: Message + Default + 'static;
}
