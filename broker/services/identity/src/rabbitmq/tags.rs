//! RabbitMQ's user tags, and the admin role and rights that they give a managed user.

use mainstem_core::auth::{Right, Role};

use crate::model::{AdminRole, User};

const ADMINISTRATOR: &str = "administrator";
/// The role that format 6 stored for each tag. The first entry that matches one of a user's tags applies.
const FORMAT_6_ROLES: [(&str, AdminRole); 4] = [
    (ADMINISTRATOR, AdminRole::Administrator),
    ("policymaker", AdminRole::Administrator),
    ("monitoring", AdminRole::Viewer),
    ("management", AdminRole::Operator),
];

fn format_6_role(tags: &[String]) -> Option<AdminRole> {
    let found = FORMAT_6_ROLES
        .iter()
        .find(|(name, _)| tags.iter().any(|tag| tag == name));
    found.map(|(_, role)| *role)
}

/// The role that a user's tags give it.
pub fn role_of(tags: &[String]) -> Option<AdminRole> {
    if tags.iter().any(|tag| tag == ADMINISTRATOR) {
        Some(AdminRole::Administrator)
    } else if Right::of_tags(tags).is_empty() {
        None
    } else {
        Some(AdminRole::Rabbitmq)
    }
}

/// The RabbitMQ tags to report for a user: its own tags, or the tag nearest to `role` if the role does not come from them.
pub fn tags_of(role: Option<AdminRole>, written: &[String]) -> Vec<&str> {
    if role_of(written) == role {
        return written.iter().map(String::as_str).collect();
    }
    let found = FORMAT_6_ROLES.iter().find(|(_, given)| Some(*given) == role);
    found.map(|(tag, _)| *tag).into_iter().collect()
}

impl User {
    /// Replaces the user's tags and admin role.
    pub fn set_tags(&mut self, tags: &[String]) {
        // Writing back the tag that is reported for another API's role, as an import of exported definitions does, keeps that role.
        if self.tags.is_empty()
            && tags_of(self.admin_role, &[])
                .into_iter()
                .eq(tags.iter().map(String::as_str))
        {
            return;
        }
        self.tags = tags.to_vec();
        self.admin_role = role_of(tags);
    }

    /// The admin role in effect. It differs from the stored one only if format 6 derived that from the user's tags.
    pub fn effective_role(&self) -> Option<AdminRole> {
        if self.admin_role == format_6_role(&self.tags) {
            role_of(&self.tags)
        } else {
            self.admin_role
        }
    }

    /// The rights of the user's tags. A role that format 6 stored limits them, so that an upgrade gives nobody a new right.
    pub(crate) fn tag_rights(&self) -> Vec<Right> {
        if self.effective_role() != Some(AdminRole::Rabbitmq) {
            return Vec::new();
        }
        let mut rights = Right::of_tags(&self.tags);
        if let Some(limit) = self.admin_role.filter(|role| *role != AdminRole::Rabbitmq) {
            rights.retain(|right| right.role() <= Role::from(limit));
        }
        rights
    }
}
