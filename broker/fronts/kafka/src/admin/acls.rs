//! ACL requests, and authorized operations.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_core::auth::UserSource;
use mainstem_identity::acl::{self, Acl, Resource};
use mainstem_identity::{Change, Error, Rows};
use mainstem_topics::{Operation, Topic};
use parking_lot::Mutex;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    self, AclBinding, AclFilter, AclResource, CreateAclsRequest, CreateAclsResponse, CreatedAcl,
    DeleteAclsRequest, DeleteAclsResponse, DeletedAcl, DeletedAcls, DescribeAclsResponse,
};

use super::directory::{Outcome, error_fields};
use crate::connection::Context;

const READ: i8 = acl::Operation::Read as i8;
const WRITE: i8 = acl::Operation::Write as i8;
const CREATE: i8 = acl::Operation::Create as i8;
const DELETE: i8 = acl::Operation::Delete as i8;
const ALTER: i8 = acl::Operation::Alter as i8;
const DESCRIBE: i8 = acl::Operation::Describe as i8;
const DESCRIBE_CONFIGS: i8 = acl::Operation::DescribeConfigs as i8;
const ALTER_CONFIGS: i8 = acl::Operation::AlterConfigs as i8;
const IDEMPOTENT_WRITE: i8 = acl::Operation::IdempotentWrite as i8;

/// In a filter, it matches every value of any enum.
const ANY: i8 = 1;
/// Pattern types. In a filter, `MATCH` selects the ACLs that apply to a resource.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const USER_PREFIX: &str = "User:";

/// Cluster operations that every user is authorized for.
pub(crate) const CLUSTER_OPERATIONS: i32 = 1 << DESCRIBE | 1 << DESCRIBE_CONFIGS | 1 << IDEMPOTENT_WRITE;

/// A user's name and one of its ACLs.
type UserAcl = (String, Acl);

/// Returns the authorized operations if the client requested them, and otherwise Kafka's "omitted" value.
pub(crate) fn if_requested(is_requested: bool, operations: impl FnOnce() -> i32) -> i32 {
    if is_requested { operations() } else { i32::MIN }
}

impl Context<'_> {
    /// Returns the authorized operations on `topic` as a bit mask.
    pub(crate) fn topic_operations(&self, topic: &Topic) -> i32 {
        let may = |operation| i32::from(self.may_administer(operation, &topic.config.name));
        (1 << DESCRIBE | 1 << DESCRIBE_CONFIGS)
            | i32::from(self.is_permitted(topic, Topic::may_read)) << READ
            | i32::from(self.is_permitted(topic, Topic::may_write)) << WRITE
            | i32::from(self.may_create(&topic.name)) << CREATE
            | may(Operation::Delete) << DELETE
            | may(Operation::Update) << ALTER
            | may(Operation::Update) << ALTER_CONFIGS
    }

    pub(crate) fn group_operations(&self, group: &str) -> i32 {
        (1 << READ | 1 << DESCRIBE | 1 << DESCRIBE_CONFIGS)
            | i32::from(self.may_delete_group(group)) << DELETE
            | i32::from(self.may_configure_group(group)) << ALTER_CONFIGS
    }

    /// Lists the account's ACLs for an administrator. Other users, and administrators that cannot have ACLs, get their own
    /// permissions on each existing topic.
    pub(crate) fn describe_acls(&self, filter: &AclFilter) -> DescribeAclsResponse {
        let Some(user) = self.principal().user() else {
            return DescribeAclsResponse {
                error: ErrorCode::SECURITY_DISABLED,
                error_message: Some("authorization is disabled: no users are configured".to_owned()),
                ..DescribeAclsResponse::default()
            };
        };
        let stored = self
            .admin()
            .and_then(|admin| admin.read(|rows| select(rows, admin.account(), filter)));
        let lists_own = stored.is_err() || self.principal().source() != Some(UserSource::Managed);
        let mut found = stored.unwrap_or_default();
        if lists_own {
            let own = self.topics().into_iter().flat_map(|topic| self.own_acls(topic));
            found.extend(
                own.filter(|acl| matches(filter, user, acl))
                    .map(|acl| (user.to_owned(), acl)),
            );
        }
        let mut resources = BTreeMap::<_, Vec<_>>::new();
        for binding in found.into_iter().map(to_binding) {
            let acls = resources.entry((binding.kind, binding.name, binding.pattern));
            acls.or_default().push(messages::Acl {
                principal: binding.principal,
                host: binding.host,
                operation: binding.operation,
                permission: binding.permission,
            });
        }
        let resources = resources
            .into_iter()
            .map(|((kind, name, pattern), acls)| AclResource {
                kind,
                name,
                pattern,
                acls,
            });
        DescribeAclsResponse {
            resources: resources.collect(),
            ..DescribeAclsResponse::default()
        }
    }

    fn own_acls(&self, topic: Topic) -> Vec<Acl> {
        let allowed = self.topic_operations(&topic);
        let operations = acl::Operation::VALUES
            .into_iter()
            .filter(|operation| allowed & 1 << *operation as i8 != 0);
        let acl = |operation| Acl {
            resource: Resource::Topic,
            name: topic.name.clone(),
            is_prefix: false,
            operation,
            is_deny: false,
        };
        operations.map(acl).collect()
    }

    /// Each principal gets all of its new ACLs or none, so that a refused denial does not leave a wider grant.
    pub(crate) async fn create_acls(&self, request: CreateAclsRequest) -> CreateAclsResponse {
        let mut by_principal = BTreeMap::<&str, Vec<&AclBinding>>::new();
        for binding in &request.acls {
            by_principal.entry(&binding.principal).or_default().push(binding);
        }
        let mut outcomes = BTreeMap::new();
        for (principal, bindings) in by_principal {
            let (error, error_message) = error_fields(self.add_acls(principal, &bindings).await);
            outcomes.insert(principal, CreatedAcl { error, error_message });
        }
        let results = request
            .acls
            .iter()
            .map(|binding| outcomes[binding.principal.as_str()].clone());
        CreateAclsResponse {
            throttle_ms: 0,
            results: results.collect(),
        }
    }

    async fn add_acls(&self, principal: &str, bindings: &[&AclBinding]) -> Outcome {
        let admin = self.admin()?;
        let added: Result<Vec<Acl>, String> = bindings.iter().map(|binding| from_binding(binding)).collect();
        let described: Vec<_> = added.iter().flatten().map(Acl::to_string).collect();
        let topics = self.client.front.topics();
        let plan = |rows: &Rows| {
            let user = principal
                .strip_prefix(USER_PREFIX)
                .filter(|user| *user != acl::WILDCARD);
            let user = user
                .ok_or_else(|| format!("an ACL must name one user, as User:NAME, and not {principal:?}"))?;
            let added = added.clone()?;
            let key = (admin.account().to_owned(), user.to_owned());
            let mut acls = rows.acls.get(&key).cloned().unwrap_or_default();
            acls.extend(added.iter().cloned());
            for acl in &added {
                acl.check_among(&acls).map_err(|error| error.to_string())?;
                let topics = topics
                    .as_ref()
                    .filter(|_| acl.resource == Resource::Topic && !acl.is_prefix);
                let topic = topics.and_then(|topics| topics.scope(admin.actor.principal()).topic(&acl.name));
                if topic.is_some_and(|topic| !topic.has_own_subject()) {
                    return Err(format!(
                        "cannot {acl}: it is a stream, so it needs permissions on its subjects"
                    ));
                }
            }
            Ok(vec![Change::Acls(key, Some(acls))])
        };
        let target = format!("{principal}: {}", described.join(", "));
        admin
            .change("acl.create", &target, |rows| plan(rows).map_err(Error::Invalid))
            .await
    }

    pub(crate) async fn delete_acls(&self, request: DeleteAclsRequest) -> DeleteAclsResponse {
        let mut results = Vec::new();
        for filter in &request.filters {
            let removed = Mutex::default();
            let (error, error_message) = error_fields(self.remove_acls(filter, &removed).await);
            let removed = removed.into_inner().into_iter().filter(|_| error.is_none());
            let acls = removed.map(to_binding).map(|binding| DeletedAcl {
                kind: binding.kind,
                name: binding.name,
                pattern: binding.pattern,
                principal: binding.principal,
                host: binding.host,
                operation: binding.operation,
                permission: binding.permission,
                ..DeletedAcl::default()
            });
            results.push(DeletedAcls {
                error,
                error_message,
                acls: acls.collect(),
            });
        }
        DeleteAclsResponse {
            throttle_ms: 0,
            results,
        }
    }

    /// Leaves the ACLs that the last plan found in `removed`.
    async fn remove_acls(&self, filter: &AclFilter, removed: &Mutex<Vec<UserAcl>>) -> Outcome {
        let admin = self.admin()?;
        let plan = |rows: &Rows| {
            let found = select(rows, admin.account(), filter);
            let mut left = BTreeMap::<_, BTreeSet<Acl>>::new();
            for (user, acl) in &found {
                let acls = left.entry((admin.account().to_owned(), user.clone()));
                acls.or_insert_with_key(|key| rows.acls.get(key).cloned().unwrap_or_default())
                    .remove(acl);
            }
            *removed.lock() = found;
            Ok(left
                .into_iter()
                .map(|(key, acls)| Change::Acls(key, Some(acls)))
                .collect())
        };
        let principal = filter.principal.as_deref().unwrap_or("any user");
        let target = format!(
            "{principal} on {}",
            filter.name.as_deref().unwrap_or("any resource")
        );
        admin.change("acl.delete", &target, plan).await
    }
}

fn select(rows: &Rows, account: &str, filter: &AclFilter) -> Vec<UserAcl> {
    let of_account = rows.acls.iter().filter(|(key, _)| key.0 == account);
    let all = of_account.flat_map(|((_, user), acls)| acls.iter().map(move |acl| (user, acl)));
    let found = all.filter(|(user, acl)| matches(filter, user, acl));
    found.map(|(user, acl)| (user.clone(), acl.clone())).collect()
}

fn matches(filter: &AclFilter, user: &str, acl: &Acl) -> bool {
    let is_wanted = |wanted: i8, actual: i8| wanted == ANY || wanted == actual;
    let name = filter.name.as_deref();
    let has_name = match filter.pattern {
        MATCH => name.is_none_or(|name| acl.applies_to(name)),
        pattern => is_wanted(pattern, pattern_of(acl)) && name.is_none_or(|name| name == acl.name),
    };
    has_name
        && is_wanted(filter.kind, acl.resource as i8)
        && is_wanted(filter.operation, acl.operation as i8)
        && is_wanted(filter.permission, permission_of(acl))
        && filter.host.as_deref().is_none_or(|host| host == acl::WILDCARD)
        && filter
            .principal
            .as_deref()
            .is_none_or(|principal| principal.strip_prefix(USER_PREFIX) == Some(user))
}

fn pattern_of(acl: &Acl) -> i8 {
    if acl.is_prefix { PREFIXED } else { LITERAL }
}

fn permission_of(acl: &Acl) -> i8 {
    if acl.is_deny { DENY } else { ALLOW }
}

fn to_binding((user, acl): UserAcl) -> AclBinding {
    AclBinding {
        kind: acl.resource as i8,
        pattern: pattern_of(&acl),
        principal: format!("{USER_PREFIX}{user}"),
        host: acl::WILDCARD.to_owned(),
        operation: acl.operation as i8,
        permission: permission_of(&acl),
        name: acl.name,
    }
}

fn from_binding(binding: &AclBinding) -> Result<Acl, String> {
    if binding.host != acl::WILDCARD {
        return Err("ACLs for specific hosts are not supported: the host must be *".to_owned());
    }
    if ![LITERAL, PREFIXED].contains(&binding.pattern) || ![ALLOW, DENY].contains(&binding.permission) {
        return Err("an ACL must be literal or prefixed, and must allow or deny".to_owned());
    }
    let resource = Resource::VALUES
        .into_iter()
        .find(|resource| *resource as i8 == binding.kind);
    let operation = acl::Operation::VALUES
        .into_iter()
        .find(|operation| *operation as i8 == binding.operation);
    Ok(Acl {
        resource: resource
            .ok_or("ACLs are supported for topics, groups, transactional IDs and the cluster")?,
        name: binding.name.clone(),
        is_prefix: binding.pattern == PREFIXED,
        operation: operation
            .ok_or_else(|| format!("ACL operation {} is not supported", binding.operation))?,
        is_deny: binding.permission == DENY,
    })
}
