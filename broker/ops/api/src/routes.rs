//! Routes that forward messages on the authority of a user.

use std::fmt;

use mainstem_auth::RouteKind as Kind;
use serde::{Deserialize, Serialize, Serializer};
use utoipa::ToSchema;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
pub struct Route {
    /// The name of the resource that has the route. For a binding, `SOURCE -> DESTINATION (KEY)`.
    pub name: String,
    pub kind: RouteKind,
    pub account: String,
    pub state: RouteState,
    /// The users who have declared the route, including deleted ones.
    pub owners: Vec<String>,
}

impl fmt::Display for Route {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {:?}", self.kind.0, self.name)
    }
}

/// `active`: an owner is permitted to forward the route's messages. `orphaned`: only a deleted owner is, whose last permissions
/// apply. `suspended`: no owner is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RouteState {
    Active,
    Orphaned,
    Suspended,
}

/// One of `binding`, `alternate_exchange`, `dead_letter`, `subscription`, `policy`, `mainstem.from`, `mainstem.to`,
/// `group_dead_letter`, `source`, `transform` and `republish`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ToSchema)]
#[schema(value_type = String)]
pub struct RouteKind(pub Kind);

impl Serialize for RouteKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(match self.0 {
            Kind::Binding => "binding",
            Kind::AlternateExchange => "alternate_exchange",
            Kind::DeadLetter => "dead_letter",
            Kind::Subscription => "subscription",
            Kind::Policy => "policy",
            Kind::TopicFrom => "mainstem.from",
            Kind::TopicTo => "mainstem.to",
            Kind::GroupDeadLetter => "group_dead_letter",
            Kind::Source => "source",
            Kind::Transform => "transform",
            Kind::Republish => "republish",
        })
    }
}
