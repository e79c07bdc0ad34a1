//! Reports a user's permissions as ACLs and authorized operations. They come from the configuration, so no request can change
//! them.

use mainstem_topics::{Operation, Topic};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{Acl, AclResource, DescribeAclsRequest, DescribeAclsResponse};

use crate::connection::Context;

const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;
const IDEMPOTENT_WRITE: i8 = 12;

const ANY: i8 = 1;
const TOPIC: i8 = 2;
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const ALLOW: i8 = 3;

/// Cluster operations that every user is authorized for.
pub(crate) const CLUSTER_OPERATIONS: i32 = 1 << DESCRIBE | 1 << DESCRIBE_CONFIGS | 1 << IDEMPOTENT_WRITE;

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

    pub(crate) fn group_operations(&self) -> i32 {
        1 << READ | 1 << DESCRIBE | i32::from(self.may_delete_groups()) << DELETE
    }

    /// Lists the requesting user's permissions on each existing topic.
    pub(crate) fn describe_acls(&self, filter: &DescribeAclsRequest) -> DescribeAclsResponse {
        let Some(user) = self.principal().user() else {
            return DescribeAclsResponse {
                error: ErrorCode::SECURITY_DISABLED,
                error_message: Some("authorization is disabled: no users are configured".to_owned()),
                ..DescribeAclsResponse::default()
            };
        };
        let principal = format!("User:{user}");
        let matches_filter =
            |wanted: &Option<String>, text: &str| wanted.as_ref().is_none_or(|wanted| wanted == text);
        let is_wanted = matches!(
            (filter.kind, filter.pattern, filter.permission),
            (ANY | TOPIC, ANY | MATCH | LITERAL, ANY | ALLOW)
        ) && matches_filter(&filter.principal, &principal)
            && matches_filter(&filter.host, "*");
        let resource = |topic: Topic| {
            let allowed = self.topic_operations(&topic);
            let is_shown = |operation: &i8| {
                allowed & 1 << operation != 0 && [ANY, *operation].contains(&filter.operation)
            };
            let acl = |operation| Acl {
                principal: principal.clone(),
                host: "*".to_owned(),
                operation,
                permission: ALLOW,
            };
            let acls = (READ..=ALTER_CONFIGS).filter(is_shown).map(acl).collect();
            AclResource {
                kind: TOPIC,
                name: topic.name,
                pattern: LITERAL,
                acls,
            }
        };
        let topics = self
            .topics()
            .into_iter()
            .filter(|topic| is_wanted && matches_filter(&filter.name, &topic.name));
        DescribeAclsResponse {
            resources: topics
                .map(resource)
                .filter(|resource| !resource.acls.is_empty())
                .collect(),
            ..DescribeAclsResponse::default()
        }
    }
}
