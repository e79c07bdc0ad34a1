//! Connection setup messages: version negotiation, SASL authentication and producer IDs.

use bytes::Bytes;

use super::messages;
use crate::codec::{Value, Writer};
use crate::error::ErrorCode;

messages! {
    ApiVersionsRequest {
        software_name: String [3..],
        software_version: String [3..],
    }

    ApiVersionsResponse {
        error: ErrorCode [0..],
        apis: Vec<ApiVersion> [0..],
        throttle_ms: i32 [1..],
    }

    ApiVersion {
        key: i16 [0..],
        first: i16 [0..],
        last: i16 [0..],
    }

    SaslHandshakeRequest {
        mechanism: String [0..],
    }

    SaslHandshakeResponse {
        error: ErrorCode [0..],
        mechanisms: Vec<String> [0..],
    }

    SaslAuthenticateRequest {
        message: Bytes [0..],
    }

    SaslAuthenticateResponse {
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        message: Bytes [0..],
        /// Session lifetime; 0 means that no re-authentication is needed.
        lifetime_ms: i64 [1..],
    }

    InitProducerIdRequest {
        transactional_id: Option<String> [0..],
        transaction_timeout_ms: i32 [0..],
        producer_id: i64 [3..] or -1,
        producer_epoch: i16 [3..] or -1,
    }

    InitProducerIdResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
    }
}

impl ApiVersionsResponse {
    /// Writes the response and, in flexible versions, the feature levels as tagged fields.
    pub fn write_with_features(&self, writer: &mut Writer<'_>, features: &[(&str, i16)]) {
        self.write(writer);
        if !writer.flexible {
            return;
        }
        let mut list = Vec::new();
        let mut list_writer = Writer {
            out: &mut list,
            ..*writer
        };
        list_writer.list(Some(features), |writer, (name, level)| {
            writer.string(Some(name));
            // The minimum and maximum level are the same.
            level.write(writer);
            level.write(writer);
            writer.end();
        });
        // Replace the empty tagged fields with three: supported features, finalized features epoch and finalized features.
        let fields = [&list[..], &1_i64.to_be_bytes(), &list];
        writer.out.pop();
        writer.varint(fields.len() as u32);
        for (tag, field) in (0..).zip(fields) {
            writer.varint(tag);
            writer.varint(field.len() as u32);
            writer.out.extend_from_slice(field);
        }
    }
}
