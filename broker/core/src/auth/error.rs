//! The reasons for refusing a client.

/// The reason why a client is refused at login or after a reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    #[error("invalid credentials")]
    Credentials,
    #[error("the token has expired")]
    Expired,
    #[error("the user's JWT has expired")]
    UserExpired,
    #[error("the account's JWT has expired or was deleted")]
    AccountExpired,
    #[error("the user's JWT was revoked")]
    Revoked,
    #[error("renewed credentials must be those of the same user and account")]
    OtherUser,
    /// A malformed SCRAM exchange.
    #[error(transparent)]
    Scram(ScramError),
    #[error("the user has no access to the account")]
    NoAccess,
    #[error("too many concurrent authentication attempts: try again")]
    Busy,
    #[error("account connection limit reached (auth.accounts[].max_connections)")]
    ConnectionLimit,
}

impl AuthError {
    /// Whether new credentials of the same user may help.
    pub fn is_expiry(self) -> bool {
        matches!(self, Self::Expired | Self::UserExpired | Self::AccountExpired)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    #[error("malformed SCRAM message: {0}")]
    Malformed(&'static str),
    #[error("{0} is not supported")]
    Unsupported(&'static str),
    /// The user is unknown, or the password is wrong.
    #[error("invalid client proof")]
    WrongProof,
}
