//! Messages that manage ACLs, SCRAM credentials and client quotas.

use bytes::Bytes;

use super::messages;
use crate::codec::Float64;
use crate::error::ErrorCode;

/// DescribeAcls has one filter, and DeleteAcls a list of them.
pub type AclFilter = DescribeAclsRequest;

messages! {
    /// An ACL filter. An enum field of 1 (Kafka's `ANY`) or a string of `None` matches anything.
    DescribeAclsRequest {
        kind: i8 [0..],
        name: Option<String> [0..],
        pattern: i8 [1..],
        principal: Option<String> [0..],
        host: Option<String> [0..],
        operation: i8 [0..],
        permission: i8 [0..],
    }

    DescribeAclsResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        resources: Vec<AclResource> [0..],
    }

    AclResource {
        kind: i8 [0..],
        name: String [0..],
        pattern: i8 [1..],
        acls: Vec<Acl> [0..],
    }

    Acl {
        principal: String [0..],
        host: String [0..],
        operation: i8 [0..],
        permission: i8 [0..],
    }

    CreateAclsRequest {
        acls: Vec<AclBinding> [0..],
    }

    /// An ACL with its resource.
    AclBinding {
        kind: i8 [0..],
        name: String [0..],
        pattern: i8 [1..],
        principal: String [0..],
        host: String [0..],
        operation: i8 [0..],
        permission: i8 [0..],
    }

    CreateAclsResponse {
        throttle_ms: i32 [0..],
        results: Vec<CreatedAcl> [0..],
    }

    CreatedAcl {
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
    }

    DeleteAclsRequest {
        filters: Vec<AclFilter> [0..],
    }

    DeleteAclsResponse {
        throttle_ms: i32 [0..],
        results: Vec<DeletedAcls> [0..],
    }

    DeletedAcls {
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        acls: Vec<DeletedAcl> [0..],
    }

    DeletedAcl {
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        kind: i8 [0..],
        name: String [0..],
        pattern: i8 [1..],
        principal: String [0..],
        host: String [0..],
        operation: i8 [0..],
        permission: i8 [0..],
    }

    DescribeUserScramCredentialsRequest {
        /// The users to describe. `None` or an empty list selects all users.
        users: Option<Vec<UserName>> [0..],
    }

    UserName {
        name: String [0..],
    }

    DescribeUserScramCredentialsResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        users: Vec<DescribedUser> [0..],
    }

    DescribedUser {
        name: String [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        credentials: Vec<DescribedCredential> [0..],
    }

    DescribedCredential {
        /// 1: SCRAM-SHA-256, 2: SCRAM-SHA-512.
        mechanism: i8 [0..],
        iterations: i32 [0..],
    }

    AlterUserScramCredentialsRequest {
        deletions: Vec<CredentialDeletion> [0..],
        upsertions: Vec<CredentialUpsertion> [0..],
    }

    CredentialDeletion {
        name: String [0..],
        mechanism: i8 [0..],
    }

    CredentialUpsertion {
        name: String [0..],
        mechanism: i8 [0..],
        iterations: i32 [0..],
        salt: Bytes [0..],
        salted_password: Bytes [0..],
    }

    AlterUserScramCredentialsResponse {
        throttle_ms: i32 [0..],
        users: Vec<AlteredUser> [0..],
    }

    AlteredUser {
        name: String [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
    }

    DescribeClientQuotasRequest {
        components: Vec<EntityFilter> [0..],
        /// Whether to exclude quota entities with an entity type that the filter does not name.
        is_strict: bool [0..],
    }

    EntityFilter {
        kind: String [0..],
        /// How to match entities. 0: the entity with `name`, 1: the default entity, 2: any.
        match_type: i8 [0..],
        name: Option<String> [0..],
    }

    DescribeClientQuotasResponse {
        throttle_ms: i32 [0..],
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        entries: Option<Vec<DescribedQuota>> [0..],
    }

    DescribedQuota {
        entity: Vec<QuotaEntity> [0..],
        values: Vec<QuotaValue> [0..],
    }

    QuotaEntity {
        kind: String [0..],
        /// The quota entity's name, or `None` for the default entity.
        name: Option<String> [0..],
    }

    QuotaValue {
        key: String [0..],
        value: Float64 [0..],
    }

    AlterClientQuotasRequest {
        entries: Vec<QuotaAlteration> [0..],
        validate_only: bool [0..],
    }

    QuotaAlteration {
        entity: Vec<QuotaEntity> [0..],
        operations: Vec<QuotaOperation> [0..],
    }

    QuotaOperation {
        key: String [0..],
        value: Float64 [0..],
        removes: bool [0..],
    }

    AlterClientQuotasResponse {
        throttle_ms: i32 [0..],
        entries: Vec<AlteredQuota> [0..],
    }

    AlteredQuota {
        error: ErrorCode [0..],
        error_message: Option<String> [0..],
        entity: Vec<QuotaEntity> [0..],
    }
}
