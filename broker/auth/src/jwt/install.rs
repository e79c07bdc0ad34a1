//! Changes to the account JWTs at run time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstem_core::account::Accounts;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep_until;

use super::{AccountJwt, AccountJwtError, Trust, deadline, unix_now};
use crate::{Access, Authenticator};

/// The longest sleep between checks for expired activation tokens. It bounds the delay that a wall-clock jump can cause.
const MAX_TIMER: Duration = Duration::from_secs(60 * 60);

type Preparation = Box<dyn Fn(&Authenticator) + Send>;

/// Tells the rest of the broker about changes to the account JWTs.
#[derive(Default)]
pub(crate) struct AccountChanges {
    preparation: Mutex<Option<Preparation>>,
    has_changed: Notify,
}

impl AccountChanges {
    /// Runs the callback that sets up new accounts. Must be called before the authenticator `next` accepts any login.
    pub(crate) fn prepare(&self, next: &Authenticator) {
        if let Some(prepare) = &*self.preparation.lock() {
            prepare(next);
        }
    }
}

impl Access {
    /// Installs account JWTs, and returns for each whether it changed anything. If two JWTs of an account were issued in the same
    /// second, the last one installed wins.
    pub fn install_accounts(
        &self,
        accounts: &Accounts,
        jwts: Vec<AccountJwt>,
    ) -> Vec<Result<bool, AccountJwtError>> {
        let mut outcomes = Vec::new();
        self.change_trust(accounts, |trust| {
            outcomes.extend(jwts.into_iter().map(|jwt| trust.install(jwt)));
            outcomes.contains(&Ok(true))
        });
        outcomes
    }

    /// Removes these accounts' JWTs, except the system account's, and returns how many were removed. Their stored data is kept.
    pub fn delete_accounts(&self, accounts: &Accounts, keys: &[String]) -> usize {
        let users = self.users();
        let mut count = 0;
        self.change_trust(accounts, |trust| {
            let keys = keys.iter().filter(|key| *key != users.system_account());
            count = keys.filter_map(|key| trust.accounts.remove(key)).count();
            count > 0
        });
        count
    }

    /// Sets the callback that sets up accounts' services, replacing any previous one. It runs now and before each new
    /// authenticator accepts logins, so that a new account's first request finds its services.
    pub fn prepare_accounts_with(&self, prepare: impl Fn(&Authenticator) + Send + 'static) {
        let _guard = self.updating.lock();
        prepare(&self.users());
        *self.account_changes.preparation.lock() = Some(Box::new(prepare));
    }

    /// Resolves when account JWTs have changed, so that connections must be [rechecked](Self::recheck). While it waits, it also
    /// ends the imports whose activation tokens expire. Only one task may call this. Cancel safe.
    pub async fn next_account_change(&self, accounts: &Accounts) {
        loop {
            let outdated_at = self.users().trust.outdated_at.and_then(deadline);
            let has_changed = self.account_changes.has_changed.notified();
            let Some(outdated_at) = outdated_at else {
                return has_changed.await;
            };
            tokio::select! {
                () = has_changed => return,
                () = sleep_until(outdated_at.min(Instant::now() + MAX_TIMER).into()) => {
                    self.change_trust(accounts, |trust| trust.outdated_at.is_some_and(|at| at <= unix_now()));
                }
            }
        }
    }

    /// Applies `change` to a copy of the trusted JWTs, and installs the copy if `change` returns true.
    fn change_trust(&self, accounts: &Accounts, change: impl FnOnce(&mut Trust) -> bool) {
        let guard = self.updating.lock();
        let users = self.users();
        let mut trust = Trust::clone(&users.trust);
        if !change(&mut trust) {
            return;
        }
        trust.derive();
        for key in trust.accounts.keys() {
            accounts.get_or_create(key);
        }
        let next = Authenticator {
            trust: Arc::new(trust),
            accounts: crate::accounts_by_name(accounts),
            ..Authenticator::clone(&users)
        };
        self.publish(next, accounts);
        drop(guard);
        self.account_changes.has_changed.notify_one();
    }
}
