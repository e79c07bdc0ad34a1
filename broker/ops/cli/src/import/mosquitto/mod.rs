//! mosquitto's `password_file` and `acl_file`, as entries for a users file and the roles that they refer to.

mod acl;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher as _};

use mainstem_auth::{check_stored, is_hashed};

use self::acl::Acl;
use super::{is_word, permissions_yaml, quoted};

/// The names of all generated roles start with this.
pub const ROLE_PREFIX: &str = "mosquitto-";
const ANONYMOUS_USER: &str = "mosquitto-anonymous";
/// The ACL equivalent to mosquitto's behavior without an ACL file.
const DEFAULT_ACL: Source<'static> = Source {
    path: "default ACL",
    text: "pattern readwrite #\npattern read $SYS/#",
};

/// An input file.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub path: &'a str,
    pub text: &'a str,
}

impl<'a> Source<'a> {
    /// Calls `parse` with each line that is not blank or a comment, and returns its errors with their locations.
    fn parse(self, mut parse: impl FnMut(&'a str) -> Result<(), String>) -> Vec<String> {
        let lines = self.text.lines().map(str::trim_ascii).enumerate();
        lines
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
            .filter_map(|(index, line)| Some(format!("{}:{}: {}", self.path, index + 1, parse(line).err()?)))
            .collect()
    }
}

#[derive(Debug)]
pub struct User<'a> {
    pub hash: &'a str,
    pub role: String,
}

#[derive(Debug, Default)]
pub struct Import<'a> {
    pub users: BTreeMap<&'a str, User<'a>>,
    pub warnings: BTreeSet<String>,
    /// Each role's permissions as YAML.
    roles: BTreeMap<String, String>,
    anonymous: Option<String>,
}

impl<'a> Import<'a> {
    /// # Errors
    /// One message for each invalid line. None contains a password.
    pub fn new(
        passwords: Source<'a>,
        acl: Option<Source<'_>>,
        allow_anonymous: bool,
    ) -> Result<Self, Vec<String>> {
        let mut hashes = BTreeMap::new();
        let mut errors = passwords.parse(|line| {
            let (name, hash) = parse_user(line)?;
            match hashes.insert(name, hash) {
                Some(_) => Err(format!("user {name:?} is already defined")),
                None => Ok(()),
            }
        });
        let mut rules = Acl::default();
        errors.extend(acl.unwrap_or(DEFAULT_ACL).parse(|line| rules.add_line(line)));
        if !errors.is_empty() {
            return Err(errors);
        }

        let mut import = Self::default();
        let skipped = rules.sections().filter_map(|section| match section {
            Some(name) if !hashes.contains_key(name) => Some(format!(
                "user {name:?} is not in the password file: its rules are skipped"
            )),
            None if !allow_anonymous => {
                Some("the rules for anonymous clients are skipped; --allow-anonymous imports them".to_owned())
            }
            _ => None,
        });
        import.warnings.extend(skipped);
        for (name, hash) in hashes {
            let yaml = permissions_yaml(&rules.permissions(Some(name), &mut import.warnings), 6);
            // Name each role by a hash of its rules, so that a user cannot get the rules of an earlier import.
            let mut hasher = DefaultHasher::new();
            hasher.write(yaml.as_bytes());
            let role = format!("{ROLE_PREFIX}{:016x}", hasher.finish());
            import.roles.insert(role.clone(), yaml);
            import.users.insert(name, User { hash, role });
        }
        if allow_anonymous {
            import.anonymous = Some(permissions_yaml(
                &rules.permissions(None, &mut import.warnings),
                6,
            ));
        }
        Ok(import)
    }

    /// Renders the `auth` configuration section: the generated roles, and a reference to the `users_file` that holds the
    /// imported users.
    pub fn yaml(&self, users_file: &str) -> String {
        let mut yaml = format!("auth:\n  users_file: {}\n  roles:\n", quoted(users_file));
        for (name, permissions) in &self.roles {
            yaml += &format!("    - name: {name}\n{permissions}");
        }
        if let Some(permissions) = &self.anonymous {
            yaml += &format!("  no_auth_user: {ANONYMOUS_USER}\n  users:\n    - name: {ANONYMOUS_USER}\n");
            yaml += "      certificate: true    # it has no password\n";
            yaml += "      allowed_connection_types: [MQTT, MQTT_WS]\n";
            yaml += permissions;
        }
        yaml
    }
}

fn parse_user(line: &str) -> Result<(&str, &str), String> {
    let (name, hash) = line.split_once(':').ok_or("expected NAME:HASH")?;
    let name = name.trim_ascii();
    let hash = hash.trim_ascii();
    if !is_word(name) || name == ANONYMOUS_USER {
        // The name is not quoted: in a line such as `NAME PASS:WORD`, it includes part of the password.
        return Err("the user name is empty, reserved or contains whitespace".into());
    }
    check_stored(hash).map_err(|error| format!("user {name:?}: {error}"))?;
    if !is_hashed(hash) || !is_word(hash) {
        return Err(format!(
            "user {name:?} has no password hash; convert a plaintext file with mosquitto_passwd -U"
        ));
    }
    Ok((name, hash))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn passwords(names: &[&str]) -> String {
        let line = |name: &&str| format!("{name}:$6$c2FsdA==${}==\n", "A".repeat(86));
        names.iter().map(line).collect()
    }

    fn import<'a>(text: &'a str, acl: &str) -> Result<Import<'a>, Vec<String>> {
        Import::new(
            Source { path: "passwd", text },
            Some(Source {
                path: "acl",
                text: acl,
            }),
            false,
        )
    }

    #[test]
    fn equal_rules_share_a_role_and_unused_rules_are_reported() {
        let text = passwords(&["a", "b", "c"]);
        let import = import(
            &text,
            "topic open\npattern d/%u\nuser c\ntopic x\nuser gone\ntopic y",
        )
        .unwrap();
        assert_eq!(import.users["a"].role, import.users["b"].role);
        assert_ne!(import.users["a"].role, import.users["c"].role);
        assert_eq!(import.warnings.len(), 2, "{:?}", import.warnings);
        assert!(!import.yaml("users.txt").contains("no_auth_user"));
    }

    #[test]
    fn every_invalid_line_is_reported_without_its_password() {
        let text = passwords(&["a", "a", "b c"]) + "d:s3cret\ns3cret\ne:$argon2id$s3cret\n";
        let errors = import(&text, "# fine\ntopic dney a\ntopic a/#/b\nusr a\nuser\ntopic").unwrap_err();
        let lines = ["passwd", "acl"].map(|file| (2..=6).map(move |line| format!("{file}:{line}: ")));
        assert_eq!(errors.len(), 10, "{errors:?}");
        for (error, location) in errors.iter().zip(lines.into_iter().flatten()) {
            assert!(
                error.starts_with(&location) && !error.contains("s3cret"),
                "{error}"
            );
        }
    }
}
