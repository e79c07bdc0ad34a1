//! Authenticated parties and their authorization. Logins, which create them, are in `mainstem-auth`.

mod error;
mod guard;
mod importer;
mod principal;
mod proof;
mod reader;
mod role;

pub use crate::permissions::{Pattern, PatternRule, Permissions, Side, WildcardScope, merge};
pub use error::{AuthError, ScramError};
pub(crate) use guard::API_PREFIX;
pub use guard::{Guard, Guards};
pub use importer::importer_of;
pub use principal::{Connected, Principal, TooLarge, UserSource};
pub use proof::{AccountAccess, JwtLimits, JwtUser, ManagedUser, Proof, TokenGrant};
pub use reader::Reader;
pub use role::{Right, Role};
