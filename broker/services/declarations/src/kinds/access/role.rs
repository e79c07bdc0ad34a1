//! Managed roles.

use mainstem_identity::model::{AdminRole, Permissions};
use mainstem_identity::validate::{check_admin_role, check_name, check_quota, check_role_access};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Rates, at};
use crate::{Declaration, Invalid, ResourceKind};

/// A named set of permissions for the account's users.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Role {
    pub name: String,
    pub admin_role: Option<AdminRole>,
    /// Whether the role allows everything. Cannot be combined with `permissions`.
    pub full_access: bool,
    pub permissions: Permissions,
    /// The rate limits that apply to each user of the role separately.
    pub quota: Rates,
}

impl Declaration for Role {
    const KIND: ResourceKind = ResourceKind::Role;
    const SECTION: &str = "roles";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn validate(&self) -> Result<(), Invalid> {
        at("name", check_name("role", &self.name))?;
        at("admin_role", check_admin_role(self.admin_role, &[]))?;
        at(
            "permissions",
            check_role_access(self.full_access, &self.permissions),
        )?;
        at("quota", check_quota(&self.quota.into()))
    }
}
