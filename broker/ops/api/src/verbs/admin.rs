//! The admin API's groups, connections, schemas, flows and scrubs, under the same access rules as over HTTP.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::messages::{
    DeletedSchemas, Flow, FlowQuery, NewSchema, OffsetChanges, RegisteredSchema, Reset, SchemaCheck,
    SchemaCompatibility, SchemaQuery, SchemaSubject, SchemaVersion, Sharing,
};
use crate::{
    AcceptLoss, AcceptedLoss, Connection, ConnectionFilter, ConnectionPage, Group, ListQuery, Page,
    ScrubReport,
};

super::verbs! {
    "$JS.API.ADMIN.",
    "GROUP.LIST": ListGroups => Page<Group>,
    "GROUP.INFO": GetGroup => Group,
    "GROUP.DELETE": DeleteGroup => (),
    "GROUP.RESET": Reset => OffsetChanges,
    "CONNECTION.LIST": ListConnections => ConnectionPage,
    "CONNECTION.INFO": GetConnection => Connection,
    "CONNECTION.DELETE": Disconnect => (),
    "SCHEMA.LIST": ListSchemas => Page<SchemaSubject>,
    "SCHEMA.INFO": SchemaQuery => SchemaVersion,
    "SCHEMA.CHECK": CheckSchema => SchemaCheck,
    "SCHEMA.REGISTER": NewSchema => RegisteredSchema,
    "SCHEMA.CONFIGURE": SchemaCompatibility => (),
    "SCHEMA.DELETE": DeleteSchema => DeletedSchemas,
    "FLOW.INFO": FlowQuery => Flow,
    "FLOW.LIST": ListSharing => Sharing,
    "SCRUB.INFO": GetScrub => ScrubReport,
    "SCRUB.START": StartScrub => ScrubReport,
    "LOSS.ACCEPT": AcceptLoss => AcceptedLoss,
}

/// The header that marks each message of a response in several parts, except the last.
pub const CONTINUED_HEADER: &str = "Mainstem-Continued";

/// The message that carries a request.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Envelope {
    pub account: Option<String>,
    /// The largest message that the requester accepts. A larger response is sent in parts.
    pub max_payload: Option<usize>,
    /// The verb's request.
    pub params: Value,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ListGroups {
    #[serde(flatten)]
    pub list: ListQuery,
    pub topic: Option<String>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct GetGroup {
    pub name: String,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DeleteGroup {
    pub name: String,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ListConnections {
    #[serde(flatten)]
    pub list: ListQuery,
    #[serde(flatten)]
    pub filter: ConnectionFilter,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct GetConnection {
    pub id: String,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Disconnect {
    pub id: String,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct ListSchemas(pub ListQuery);

#[derive(Debug, Deserialize, Serialize)]
pub struct CheckSchema(pub NewSchema);

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DeleteSchema {
    pub subject: String,
    pub version: Option<u32>,
    pub permanent: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct ListSharing {}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct GetScrub {
    /// Lists only the unreadable messages of streams with this name.
    pub stream: Option<String>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct StartScrub {}
