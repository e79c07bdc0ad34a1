//! The request bodies of the `create` and `update` commands. An update reads a resource's fields, and sends them all back.
//!
//! Permissions and quotas keep their unknown fields in `other`, so that an update does not clear those of a newer broker.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A user, with its access to one account.
#[derive(Default, Serialize)]
pub(super) struct UserSettings {
    /// The user's new password. `None` keeps the current password.
    pub(super) password: Option<String>,
    pub(super) allowed_connection_types: Option<Vec<String>>,
    pub(super) roles: Vec<String>,
    #[serde(flatten)]
    pub(super) common: RoleSettings,
}

/// A user as the admin API reports it, with its access to every account.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct UserInfo {
    pub(super) account: Option<String>,
    admin_role: Option<String>,
    allowed_connection_types: Option<Vec<String>>,
    access: Vec<Access>,
}

impl UserInfo {
    pub(super) fn settings_in(&self, account: Option<&str>) -> UserSettings {
        let access = self
            .access
            .iter()
            .find(|access| Some(access.account.as_str()) == account);
        let Access { roles, grant, .. } = access.cloned().unwrap_or_default();
        UserSettings {
            password: None,
            allowed_connection_types: self.allowed_connection_types.clone(),
            roles,
            common: RoleSettings {
                admin_role: self.admin_role.clone(),
                grant,
            },
        }
    }
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct Access {
    account: String,
    roles: Vec<String>,
    #[serde(flatten)]
    grant: Grant,
}

#[derive(Default, Deserialize, Serialize)]
pub(super) struct RoleSettings {
    pub(super) admin_role: Option<String>,
    #[serde(flatten)]
    pub(super) grant: Grant,
}

/// What a user or a role may do in one account.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Grant {
    pub(super) full_access: bool,
    pub(super) permissions: Option<Permissions>,
    pub(super) quota: Quota,
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Permissions {
    publish: Rules,
    subscribe: Rules,
    configure: Rules,
    groups: Rules,
    transactional_ids: Rules,
    pub(super) allow_responses: bool,
    #[serde(flatten)]
    other: Map<String, Value>,
}

/// A permission category. Each category has its own allow list and deny list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Publish,
    Subscribe,
    Configure,
    Groups,
    TransactionalIds,
}

impl Permissions {
    pub(super) fn rules(&mut self, side: Side) -> &mut Rules {
        match side {
            Side::Publish => &mut self.publish,
            Side::Subscribe => &mut self.subscribe,
            Side::Configure => &mut self.configure,
            Side::Groups => &mut self.groups,
            Side::TransactionalIds => &mut self.transactional_ids,
        }
    }
}

#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Rules {
    pub(super) allow: Option<Vec<String>>,
    pub(super) deny: Vec<String>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct AccountSettings {
    pub(super) description: String,
    pub(super) max_connections: Option<u64>,
    pub(super) max_subscriptions: Option<u64>,
    pub(super) max_payload: Option<u64>,
    pub(super) quota: Quota,
}

/// A quota's rate limits. A field that is `None` is unlimited.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Quota {
    pub(super) messages_per_second: Option<u64>,
    pub(super) bytes_per_second: Option<u64>,
    pub(super) fetch_bytes_per_second: Option<u64>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Deserialize)]
pub(super) struct QuotaInfo {
    pub(super) quota: Quota,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_update_sends_back_unknown_permissions_and_rates_but_no_status() {
        let permissions = json!({"publish": {"allow": ["a"], "new": 1}, "new": 2});
        let access = json!({"account": "A", "roles": ["r"], "permissions": permissions, "quota": {"new": u64::MAX}, "acls": []});
        let user = json!({"name": "u", "read_only": false, "access": [{"account": "B", "full_access": true}, access]});
        let sent = json!(UserInfo::deserialize(user).unwrap().settings_in(Some("A")));
        for (path, value) in [
            ("/roles", json!(["r"])),
            ("/full_access", json!(false)),
            (
                "/permissions/publish",
                json!({"allow": ["a"], "deny": [], "new": 1}),
            ),
            ("/permissions/new", json!(2)),
            ("/quota/new", json!(u64::MAX)),
        ] {
            assert_eq!(sent.pointer(path), Some(&value), "{path}");
        }
        assert!(
            ["name", "read_only", "account", "acls"]
                .iter()
                .all(|field| sent.get(field).is_none())
        );
    }
}
