//! Checks the public nkeys of a configuration.

/// The key's type, encoded in its prefix byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Starts with `U`.
    User = 20 << 3,
    /// Starts with `A`.
    Account = 0,
    /// Starts with `X`.
    Curve = 23 << 3,
}

const SEED_CHARS: usize = 58;

/// Whether `text` is a public key for `role`.
pub fn is_public(text: &str, role: Role) -> bool {
    nkeys::from_public_key(text).is_ok_and(|(prefix, _)| prefix == role as u8)
}

/// Hides a seed, which is easily written in place of its public key, from an error message.
pub fn redact(text: &str) -> &str {
    let is_base32 = text.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'2'..=b'7'));
    if is_base32 && text.len() == SEED_CHARS && text.starts_with('S') {
        "(a seed)"
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: &str = "UAFHG6FUD2UU4SDFVAFUL5LDFO2XM4WYM76UNXTPJYJK7EEMYRBHT2VE";

    #[test]
    fn keys_have_a_role_and_a_checksum() {
        assert!(is_public(USER, Role::User));
        assert!(!is_public(USER, Role::Account));
        assert!(is_public(
            "ADTQS7ZCFVJNW5726GOYXW5TSCZFNIQSHK2ZGYUBCD5D77OTNLOOKZOZ",
            Role::Account
        ));
        assert!(!is_public(&USER.replace('6', "7"), Role::User));
        assert!(!is_public(&USER[..55], Role::User));
        assert!(!is_public(&USER.to_lowercase(), Role::User));
        assert!(!is_public("", Role::User));
    }
}
