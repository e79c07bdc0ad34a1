//! The envelope of system responses and events, which identifies the server.

use std::sync::atomic::Ordering;
use std::time::SystemTime;

use mainstem_text::time::timestamp;
use rand::RngExt as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::front::Front;
use crate::monitor::is_default;

/// Capability flag: JetStream is enabled.
const JETSTREAM_FLAG: u64 = 1;
/// The length of nats-server's event IDs.
const EVENT_ID_CHARS: usize = 22;

/// The `server` object of a system response.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ServerInfo {
    pub(super) name: String,
    pub(super) host: String,
    pub(super) id: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub(super) cluster: Box<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) domain: Option<Box<str>>,
    pub(super) ver: String,
    pub(super) jetstream: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) flags: u64,
    /// Sequence number and time of the response.
    pub(crate) seq: u64,
    pub(super) time: String,
}

#[derive(Serialize)]
struct Identity<'a> {
    name: &'a str,
    host: &'a str,
    id: &'a str,
}

#[derive(Serialize)]
struct Statsz<'a, T> {
    server: &'a ServerInfo,
    statsz: &'a T,
}

#[derive(Serialize)]
struct Data<'a, T> {
    server: &'a ServerInfo,
    data: &'a T,
}

#[derive(Serialize)]
struct ErrorResponse<'a> {
    server: &'a ServerInfo,
    error: ErrorBody<'a>,
}

#[derive(Serialize)]
struct ErrorBody<'a> {
    code: u16,
    description: &'a str,
}

/// The `/healthz` body, with the HTTP status added as a field.
#[derive(Deserialize, Serialize)]
struct Health {
    status: String,
    #[serde(default)]
    status_code: u16,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    errors: Option<Value>,
}

impl ServerInfo {
    /// Describes the server, with the next sequence number.
    pub fn next(front: &Front) -> Self {
        Self {
            seq: front.system_messages.fetch_add(1, Ordering::Relaxed) + 1,
            ..Self::new(front)
        }
    }

    pub fn new(front: &Front) -> Self {
        let info = front.info(false);
        Self {
            name: info.server_name,
            host: info.host,
            id: info.server_id,
            cluster: info.cluster,
            domain: info.domain,
            ver: info.version,
            flags: if info.jetstream { JETSTREAM_FLAG } else { 0 },
            jetstream: info.jetstream,
            seq: 0,
            time: timestamp(SystemTime::now()),
        }
    }

    /// The response to `IDZ`.
    pub(super) fn identity_response(&self) -> String {
        json(&Identity {
            name: &self.name,
            host: &self.host,
            id: &self.id,
        })
    }

    pub(super) fn statsz<T: Serialize>(&self, statsz: &T) -> String {
        json(&Statsz { server: self, statsz })
    }

    /// Wraps `data`, which must be JSON.
    pub fn data_response(&self, data: &str) -> String {
        format!(r#"{{"server":{},"data":{data}}}"#, json(self))
    }

    /// Wraps the `body` and `status` of a `/healthz` response.
    pub(super) fn health_response(&self, status: u16, body: &str) -> String {
        match serde_json::from_str::<Health>(body) {
            Ok(health) => json(&Data {
                server: self,
                data: &Health {
                    status_code: status,
                    ..health
                },
            }),
            Err(problem) => self.error_response(500, &problem.to_string()),
        }
    }

    pub fn error_response(&self, code: u16, description: &str) -> String {
        json(&ErrorResponse {
            server: self,
            error: ErrorBody { code, description },
        })
    }
}

/// The outcome of a request.
pub(super) enum Answer {
    /// The request does not apply to this server.
    None,
    /// Success without data.
    Done,
    /// JSON for the `data` field.
    Data(String),
    Error(u16, String),
    /// A complete response.
    Bare(String),
}

impl Answer {
    pub(super) fn data(value: &impl Serialize) -> Self {
        Self::Data(json(value))
    }

    pub(super) fn into_response(self, front: &Front) -> Option<String> {
        let server = || ServerInfo::next(front);
        Some(match self {
            Self::None => return None,
            Self::Done => format!(r#"{{"server":{}}}"#, json(&server())),
            Self::Data(data) => server().data_response(&data),
            Self::Error(code, description) => server().error_response(code, &description),
            Self::Bare(response) => response,
        })
    }
}

/// The fields that start an advisory.
#[derive(Serialize)]
pub(super) struct TypedEvent {
    #[serde(rename = "type")]
    kind: String,
    id: String,
    timestamp: String,
    server: ServerInfo,
}

impl TypedEvent {
    pub(super) fn new(front: &Front, kind: &str, at: SystemTime) -> Self {
        let letters = rand::rng().sample_iter(rand::distr::Alphanumeric);
        Self {
            kind: format!("io.nats.server.advisory.v1.{kind}"),
            id: letters.take(EVENT_ID_CHARS).map(char::from).collect(),
            timestamp: timestamp(at),
            server: ServerInfo::next(front),
        }
    }

    /// The advisory, with the fields of `body` after these.
    pub(super) fn with<T: Serialize>(self, body: &T) -> String {
        #[derive(Serialize)]
        struct Advisory<'a, T> {
            #[serde(flatten)]
            head: TypedEvent,
            #[serde(flatten)]
            body: &'a T,
        }
        json(&Advisory { head: self, body })
    }
}

/// Serializes a value. Strings, numbers and maps with string keys cannot fail.
pub(super) fn json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server() -> ServerInfo {
        ServerInfo {
            name: "n1".into(),
            host: "127.0.0.1".into(),
            id: "NDDC".into(),
            cluster: "C1".into(),
            ver: "2.14.5".into(),
            jetstream: true,
            flags: JETSTREAM_FLAG,
            seq: 55,
            time: "2026-11-26T19:32:32.453526448Z".into(),
            ..ServerInfo::default()
        }
    }

    const SERVER: &str = r#""server":{"name":"n1","host":"127.0.0.1","id":"NDDC","cluster":"C1","ver":"2.14.5","jetstream":true,"flags":1,"seq":55,"time":"2026-11-26T19:32:32.453526448Z"}"#;

    #[test]
    fn responses_match_nats_servers_format() {
        assert_eq!(
            server().identity_response(),
            r#"{"name":"n1","host":"127.0.0.1","id":"NDDC"}"#
        );
        assert_eq!(
            server().data_response("{}"),
            format!(r#"{{{SERVER},"data":{{}}}}"#)
        );
        assert_eq!(
            server().error_response(400, "no"),
            format!(r#"{{{SERVER},"error":{{"code":400,"description":"no"}}}}"#)
        );
        assert_eq!(
            server().statsz(&[0_u8; 0]),
            format!(r#"{{{SERVER},"statsz":[]}}"#)
        );
    }

    #[test]
    fn health_response_includes_the_status_code() {
        let healthy = server().health_response(200, r#"{"status":"ok"}"#);
        assert_eq!(
            healthy,
            format!(r#"{{{SERVER},"data":{{"status":"ok","status_code":200}}}}"#)
        );
        let unhealthy = server().health_response(503, r#"{"status":"unavailable","error":"no leader"}"#);
        let expected = r#""data":{"status":"unavailable","status_code":503,"error":"no leader"}"#;
        assert!(unhealthy.contains(expected), "{unhealthy}");
    }
}
