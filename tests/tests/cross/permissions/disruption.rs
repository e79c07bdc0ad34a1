//! Disruptions, such as restarts, between a permission test's setup and its check. They must not change what a user may do.

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Client, Endpoint, Nats, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use parking_lot::RwLock;

use super::rules::Case;
use super::users::Users;
use crate::cross::brokers::Brokers;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disruption {
    Expiry,
    /// All nodes crash at once.
    Restart,
    /// Each node crashes in turn, so that every leader is replaced.
    Failover,
}

impl Disruption {
    pub const ALL: &[Self] = &[Self::Expiry, Self::Restart, Self::Failover];

    /// Causes the disruption. `permitted` is a test case whose user may still log in, and `token_lifetime` is the lifetime of the
    /// tokens used during setup.
    pub fn cause(
        self,
        brokers: &RwLock<Brokers>,
        users: &Users,
        permitted: &Case,
        token_lifetime: Duration,
    ) -> Result<()> {
        let mut brokers = brokers.write();
        match self {
            Self::Expiry => {
                // This token is issued after all setup tokens, so once it expires, they have expired too.
                let endpoint = Endpoint {
                    password: users.password(permitted, token_lifetime),
                    ..brokers.endpoint(0, &permitted.user)
                };
                let mut client = Nats::connect(&endpoint)?;
                // Retry, because a single read can time out before the token expires.
                retry(token_lifetime + WAIT_TIMEOUT, || {
                    let closed = format!("{:?}", client.receive());
                    ensure!(closed.contains("Authentication Expired"), "{closed}");
                    Ok(())
                })
            }
            Self::Restart => brokers.restart(),
            Self::Failover => (0..brokers.node_count()).try_for_each(|node| brokers.fail_over(node)),
        }
    }
}
