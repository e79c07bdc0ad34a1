//! Checks of the configured passwords and tokens.

use mainstem_auth::{BadHash, check_stored};
use mainstem_core::config::{AuthConfig, Credential};
use mainstem_text::secret::is_padded;
pub use mainstem_text::secret::{ALLOWED_DESCRIPTION, read, read_file};

/// Checks a configured password or token that looks like a hash. As in nats-server, a malformed bcrypt hash is accepted and
/// matches no password.
///
/// # Errors
/// The hash is malformed or its format is not supported.
pub fn check_hash(stored: &str) -> Result<(), String> {
    match check_stored(stored) {
        Ok(()) | Err(BadHash::Bcrypt) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// Returns a warning for each configured secret that starts or ends with whitespace or invisible characters.
pub fn warnings(auth: &AuthConfig) -> Vec<String> {
    let token = auth
        .token
        .iter()
        .map(|token| ("the token".to_owned(), token.as_str()));
    let passwords = auth.users.iter().filter_map(|user| match &user.credential {
        Credential::Password(password) if !password.is_empty() => {
            Some((format!("the password of user {:?}", user.name), password.as_str()))
        }
        _ => None,
    });
    let padded = token.chain(passwords).filter(|(_, secret)| is_padded(secret));
    padded
        .map(|(what, _)| {
            format!(
                "{what} begins or ends with whitespace or invisible characters: clients must send them too"
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_padded_token_causes_a_warning() {
        let auth = AuthConfig {
            token: Some("s3cret ".into()),
            ..AuthConfig::default()
        };
        let lines = warnings(&auth);
        assert!(
            lines.len() == 1 && lines[0].starts_with("the token begins or ends with whitespace"),
            "{lines:?}"
        );
    }
}
