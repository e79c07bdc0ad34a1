//! MQTT clients and retained messages. A request reaches all nodes, and each responds for its own part.

pub use mainstem_mqtt_store::admin::client_info::{ClientInfo, State};
pub use mainstem_mqtt_store::admin::retained::RetainedInfo;
use mainstem_mqtt_store::admin::{clients, retained};
use serde::{Deserialize, Serialize};

use super::{Done, Part};

super::verbs! {
    "$JS.API.MQTT.",
    "CLIENT.LIST": ListClients => Part<clients::Page>,
    "CLIENT.KICK": Kick => Part<Kicked>,
    "CLIENT.TRACE": Trace => Done,
    "RETAINED.LIST": ListRetained => Part<retained::Page>,
    "RETAINED.DELETE": DeleteRetained => Part<Deleted>,
}

/// The fields of all requests.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Params {
    /// Restricts the request to one node, by the process ID from its earlier response.
    pub process: Option<String>,
    pub account: Option<String>,
    pub client_id: Option<String>,
    pub state: Option<State>,
    pub subscriptions: bool,
    /// Pagination cursor: `next` from the previous page.
    pub after: Option<String>,
    pub limit: usize,
    /// Also deletes the client's session.
    pub forget: bool,
    pub filter: Option<String>,
    pub payload: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct ListClients(pub Params);

#[derive(Debug, Deserialize, Serialize)]
pub struct Kick(pub Params);

/// Has the nodes send a client's packets to the reply subject, for as long as that has a subscriber.
#[derive(Debug, Deserialize, Serialize)]
pub struct Trace(pub Params);

#[derive(Debug, Deserialize, Serialize)]
pub struct ListRetained(pub Params);

#[derive(Debug, Deserialize, Serialize)]
pub struct DeleteRetained(pub Params);

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Kicked {
    pub kicked: usize,
    pub forgotten: u64,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Deleted {
    pub deleted: u64,
}
