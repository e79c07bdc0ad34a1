//! Identity beyond the configuration file: the replicated [`Directory`] of managed users, roles, accounts and quotas, the
//! verification of [OIDC](Oidc) tokens, and NATS's auth [`Callout`] and account [`Resolver`].
//!
//! All feed `mainstem_auth::Access`, which evaluates every login. The admin API, RabbitMQ's routes and Kafka's calls are
//! adapters: validation, authorization, auditing and replication of a change all happen in [`Directory::change`].

pub mod acl;
mod callout;
mod directory;
mod error;
pub mod model;
mod oidc;
mod password;
pub mod rabbitmq;
mod resolver;
pub mod validate;

pub use callout::{Callout, CalloutCounts, CalloutServer};
pub use directory::{Applied, Change, CreationState, Directory, FormerOwner, OwnerRecord, Ownership, Rows};
pub use error::{Error, Result};
pub use oidc::{
    AuthorizationRequest, IssuerError, IssuerStatus, Oidc, PreparedIssuers, SignOnError, TokenError,
};
pub use resolver::{LoadedResolver, Resolver, ResolverCounts};
