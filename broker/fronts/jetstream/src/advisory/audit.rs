//! The audit advisory of API requests.

use std::borrow::Cow;

use serde::Serialize;

use super::encode_body;
use crate::api::Request;
use crate::subject::{Op, PREFIX};
use crate::{JetStream, guard};

const SUBJECT: &str = "$JS.EVENT.ADVISORY.API";

/// Larger requests and responses are left out, to keep the advisory below the default payload limit.
const MAX_BODY_BYTES: usize = 64 << 10;

#[derive(Serialize)]
struct Audit<'a> {
    server: &'a str,
    client: Client<'a>,
    subject: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    request: Cow<'a, str>,
    response: Cow<'a, str>,
}

#[derive(Serialize)]
struct Client<'a> {
    id: u64,
    acc: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
}

impl JetStream {
    pub(crate) fn publish_audit_advisory(&self, request: &Request, response: &[u8], failed: bool) {
        // Skip successful message gets: the response contains the message, which a subscriber to advisories may not be permitted
        // to read.
        if !failed && matches!(Op::parse(&request.subject), Some(Op::MessageGet { .. })) {
            return;
        }
        self.publish_advisory(&request.account, SUBJECT, || {
            let limit = if is_confidential(request) {
                0
            } else {
                MAX_BODY_BYTES
            };
            let [request_text, response_text] = [&request.body[..], response]
                .map(|bytes| String::from_utf8_lossy(if bytes.len() <= limit { bytes } else { &[] }));
            let audit = Audit {
                server: &self.front.server_name(),
                client: Client {
                    id: request.source.conn,
                    acc: &request.account.name,
                    user: request.user.as_deref(),
                },
                subject: format!("{PREFIX}{}", request.subject),
                request: request_text,
                response: response_text,
            };
            encode_body("api_audit", audit, self.advisory_origin())
        });
    }
}

/// Whether the bodies may hold messages, their subjects, the subjects of a transfer, or other clients' internal state.
fn is_confidential(request: &Request) -> bool {
    guard::is_managed(request.stream())
        || match Op::parse(&request.subject) {
            Some(Op::StreamImport { .. } | Op::Transfer(_)) => true,
            Some(Op::StreamInfo { .. }) => guard::lists_subjects(&request.body),
            _ => false,
        }
}
