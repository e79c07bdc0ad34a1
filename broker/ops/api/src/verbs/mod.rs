//! The administrative requests on NATS subjects below `$JS.API`, which the command line sends.
//!
//! During a rolling upgrade, a request and its response pass between two releases. So a new field needs a default, and only a
//! type that accepts unknown fields can gain one.

pub mod admin;
pub mod amqp;
pub mod kafka;
pub mod mqtt;
pub mod topics;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// A request, which is sent to the subject of `PREFIX` followed by `NAME`.
pub trait Verb: Serialize {
    const PREFIX: &str;
    const NAME: &str;
    type Response: Serialize + DeserializeOwned;

    /// Encodes the response to this request.
    fn reply(&self, response: Self::Response) -> Value {
        json!(response)
    }
}

/// Declares the verbs of one subject prefix, each as `"NAME": Request => Response`, and an enum of their requests.
macro_rules! verbs {
    ($prefix:literal, $($name:literal: $request:ident => $response:ty,)*) => {
        pub const PREFIX: &str = $prefix;
        pub const NAMES: &[&str] = &[$($name),*];

        $(impl super::Verb for $request {
            const PREFIX: &str = PREFIX;
            const NAME: &str = $name;
            type Response = $response;
        })*

        pub enum Request {
            $($request($request),)*
        }

        impl Request {
            /// Reads the request of the verb `name`. Null stands for an empty object.
            pub fn parse(name: &str, body: &serde_json::Value) -> serde_json::Result<Self> {
                let empty = serde_json::json!({});
                let body = if body.is_null() { &empty } else { body };
                match name {
                    $($name => $request::deserialize(body).map(Self::$request),)*
                    _ => Err(serde::de::Error::unknown_variant(name, NAMES)),
                }
            }
        }
    };
}
use verbs;

/// One node's response to a request that all nodes answer.
#[derive(Debug, Deserialize, Serialize)]
pub struct Part<T> {
    #[serde(flatten)]
    pub data: T,
    /// Absent if the request concerns no stored data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coverage: Option<Coverage>,
}

/// One node's count of the streams that a request covers. Only a stream's leader reports its contents, so the answers are
/// complete if the nodes' `led` add up to `streams`.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Coverage {
    pub streams: usize,
    pub led: usize,
    /// The cluster nodes that the responding node cannot reach.
    pub missing: Vec<String>,
}

/// A response without content.
#[derive(Debug, Deserialize, Serialize)]
pub struct Done {}
