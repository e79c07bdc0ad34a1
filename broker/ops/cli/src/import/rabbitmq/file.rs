//! The parts of a RabbitMQ definitions file that determine its users' permissions.
//!
//! Parsing is lenient, because these files are also written by hand and differ between versions. A value of the wrong type counts
//! as absent, and the other values are kept: dropping a whole topic permission would widen a user's access.

use std::fmt;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::DEFAULT_VHOST;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Definitions {
    #[serde(deserialize_with = "lenient_list")]
    pub users: Vec<User>,
    #[serde(deserialize_with = "lenient_list")]
    pub permissions: Vec<InVhost<Permission>>,
    #[serde(deserialize_with = "lenient_list")]
    pub topic_permissions: Vec<InVhost<Permission>>,
    #[serde(deserialize_with = "lenient_list")]
    pub queues: Vec<InVhost<Resource>>,
    #[serde(deserialize_with = "lenient_list")]
    pub exchanges: Vec<InVhost<Resource>>,
    #[serde(deserialize_with = "lenient_list")]
    pub bindings: Vec<InVhost<Binding>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct User {
    #[serde(deserialize_with = "lenient")]
    pub name: String,
    #[serde(deserialize_with = "lenient")]
    pub password_hash: String,
    #[serde(deserialize_with = "lenient")]
    pub hashing_algorithm: String,
    #[serde(deserialize_with = "lenient")]
    pub limits: Map<String, Value>,
    tags: Value,
}

impl User {
    pub(super) fn has_tag(&self, wanted: &str) -> bool {
        let is_wanted = |tag: &str| tag.trim() == wanted;
        match &self.tags {
            Value::Array(tags) => tags.iter().filter_map(Value::as_str).any(is_wanted),
            // Older RabbitMQ versions write a user's tags as one comma-separated string.
            Value::String(tags) => tags.split(',').any(is_wanted),
            _ => false,
        }
    }
}

/// An entry of a RabbitMQ definitions file, with the virtual host that it belongs to.
#[derive(Default, Deserialize)]
pub(super) struct InVhost<T> {
    #[serde(default, deserialize_with = "lenient")]
    vhost: Option<String>,
    #[serde(flatten)]
    pub item: T,
}

impl<T> InVhost<T> {
    pub(super) fn vhost(&self) -> &str {
        self.vhost.as_deref().unwrap_or(DEFAULT_VHOST)
    }
}

/// A RabbitMQ user's permission patterns. They match resource names or, in a topic permission, one exchange's routing keys.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Permission {
    #[serde(deserialize_with = "lenient")]
    pub user: String,
    #[serde(deserialize_with = "lenient")]
    pub exchange: String,
    #[serde(deserialize_with = "lenient")]
    configure: String,
    #[serde(deserialize_with = "lenient")]
    write: String,
    #[serde(deserialize_with = "lenient")]
    read: String,
}

impl Permission {
    pub(super) fn regex(&self, right: Right) -> &str {
        match right {
            Right::Configure => &self.configure,
            Right::Write => &self.write,
            Right::Read => &self.read,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Right {
    Configure,
    Write,
    Read,
}

impl fmt::Display for Right {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Configure => "configure",
            Self::Write => "write",
            Self::Read => "read",
        })
    }
}

/// A queue or an exchange.
#[derive(Default, Deserialize)]
pub(super) struct Resource {
    #[serde(default, deserialize_with = "lenient")]
    pub name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Binding {
    #[serde(deserialize_with = "lenient")]
    pub source: String,
    #[serde(deserialize_with = "lenient")]
    pub routing_key: String,
}

pub(super) fn or_default<T: Default + DeserializeOwned>(value: &Value) -> T {
    T::deserialize(value).unwrap_or_default()
}

fn lenient<'de, D: Deserializer<'de>, T: Default + DeserializeOwned>(deserializer: D) -> Result<T, D::Error> {
    Ok(or_default(&Value::deserialize(deserializer)?))
}

fn lenient_list<'de, D: Deserializer<'de>, T: Default + DeserializeOwned>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    let items: Vec<Value> = lenient(deserializer)?;
    Ok(items.iter().map(or_default).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_value_of_another_type_affects_no_other() {
        let topic = json!({"user": "u", "vhost": null, "exchange": "e", "write": 1, "read": "^a"});
        let file = json!({"users": [{"name": "u", "limits": [], "tags": "a, b"}], "queues": {}, "topic_permissions": [7, topic]});
        let file: Definitions = or_default(&file);
        assert!(file.users[0].has_tag("b"));
        let topic = &file.topic_permissions[1];
        let regexes = [Right::Write, Right::Read].map(|right| topic.item.regex(right));
        assert_eq!((topic.vhost(), regexes), ("/", ["", "^a"]));
    }
}
