//! Loads the file named by `auth.users_file`.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use mainstem_auth::check_stored;
use mainstem_core::auth::Role;
use mainstem_core::config::{AuthConfig, Credential, GLOBAL_ACCOUNT, Quota, SYSTEM_ACCOUNT, UserConfig};

use super::line::{ADMINISTRATOR, Line, LineError};
use crate::cross_checks::issuers::check_user_name;
use crate::report::{Origin, Report};
use crate::variables::Variables;

/// Size limit of the users file; enough for about 350,000 users.
const MAX_FILE_BYTES: u64 = 64 << 20;
const KEY: &str = "auth.users_file";

/// Loads the file's users into `auth`, and records any problems in `report`.
pub(crate) fn load(auth: &mut AuthConfig, variables: &mut Variables<'_>, report: &mut Report) {
    let Some(path) = auth.users_file.clone() else {
        return;
    };
    match read(&path) {
        Ok(text) => auth.file_users = parse_users(auth, &path, &text, variables, report),
        Err(error) => report.problem_at_key(KEY, format!("cannot read {}: {error}", path.display())),
    }
}

pub fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    let file = File::open(path)?;
    if file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
        return Err(io::Error::other(format!(
            "the file exceeds {} MiB",
            MAX_FILE_BYTES >> 20
        )));
    }
    mainstem_text::text::decode_lines(&bytes)
}

fn parse_users(
    auth: &AuthConfig,
    path: &Path,
    text: &str,
    variables: &mut Variables<'_>,
    report: &mut Report,
) -> Vec<Arc<UserConfig>> {
    let system = auth.system_account.as_deref().unwrap_or(SYSTEM_ACCOUNT);
    let accounts = auth.accounts.iter().map(|account| account.name.as_str());
    let accounts: HashSet<&str> = accounts.chain([GLOBAL_ACCOUNT, system]).collect();
    let roles = auth.roles.iter().map(|role| (role.name.as_str(), role));
    let roles: HashMap<&str, _> = roles.collect();
    let mut names: HashSet<&str> = auth.users.iter().map(|user| user.name.as_str()).collect();
    let mut user = |text| -> Result<Option<Arc<UserConfig>>, LineError> {
        let Some(line) = Line::read(text)? else {
            return Ok(None);
        };
        let line_error = |text| LineError { column: 1, text };
        let Line { name, secret, .. } = line;
        let password = resolve_password(secret, variables).map_err(line_error)?;
        let account = line.account.unwrap_or(GLOBAL_ACCOUNT);
        if !accounts.contains(account) {
            return Err(line_error(format!(
                "unknown account {account:?}; allowed: a name from auth.accounts"
            )));
        }
        let (permissions, admin_role, quota) = match line.role.map(|role| roles.get(role).ok_or(role)) {
            None => Default::default(),
            Some(Ok(role)) => (role.permissions.clone(), role.admin_role, role.quota),
            // The lesser admin roles are not built in: users of a deleted role with such a name would gain full access.
            Some(Err(ADMINISTRATOR)) => (None, Some(Role::Administrator), Quota::default()),
            Some(Err(role)) => {
                return Err(line_error(format!(
                    "unknown role {role:?}; allowed: {ADMINISTRATOR}, or a name from auth.roles"
                )));
            }
        };
        check_user_name(auth, name).map_err(line_error)?;
        if !names.insert(name) {
            return Err(line_error(format!(
                "{name:?} is already defined; users must be unique"
            )));
        }
        Ok(Some(Arc::new(UserConfig {
            name: name.to_owned(),
            credential: Credential::Password(password),
            account: account.to_owned(),
            permissions,
            allowed_connection_types: None,
            virtual_hosts: Vec::new(),
            rabbitmq_tags: Vec::new(),
            admin_role,
            quota,
        })))
    };
    let display_path: Arc<str> = path.to_string_lossy().into();
    let mut users = Vec::new();
    for (index, line) in text.lines().enumerate() {
        match user(line) {
            Ok(user) => users.extend(user),
            Err(LineError { column, text }) => {
                let origin = Origin::File {
                    path: Arc::clone(&display_path),
                    line: index + 1,
                    column,
                };
                report.add_problem(&origin, "", text);
            }
        }
    }
    users
}

/// Returns a line's secret, resolving it if it is a `${NAME}` reference.
fn resolve_password(secret: &str, variables: &mut Variables<'_>) -> Result<String, String> {
    let Some((name, value)) = variables.resolve(secret)? else {
        return Ok(secret.to_owned());
    };
    let value =
        crate::secret::read(&value).ok_or_else(|| format!("the environment variable {name} is empty"))?;
    check_stored(value).map_err(|reason| format!("{name}: {reason}"))?;
    Ok(value.to_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use mainstem_core::config::{AccountConfig, RoleConfig};

    use super::*;

    fn read_all(text: &str) -> (Vec<Arc<UserConfig>>, Vec<String>) {
        let auth = AuthConfig {
            accounts: vec![AccountConfig {
                name: "A".into(),
                ..Default::default()
            }],
            roles: vec![RoleConfig {
                name: "device".into(),
                permissions: Some(Arc::default()),
                ..Default::default()
            }],
            users: vec![UserConfig {
                name: "boss".into(),
                credential: Credential::Certificate,
                account: "A".into(),
                permissions: None,
                allowed_connection_types: None,
                virtual_hosts: Vec::new(),
                rabbitmq_tags: Vec::new(),
                admin_role: None,
                quota: Default::default(),
            }],
            ..Default::default()
        };
        let mut report = Report::default();
        let environment = [("SET", "secret"), ("EMPTY", "")].map(|(name, value)| (name.into(), value.into()));
        let users = parse_users(
            &auth,
            Path::new("users.txt"),
            text,
            &mut Variables::new(&environment),
            &mut report,
        );
        (users, report.lines())
    }

    #[test]
    fn a_password_can_refer_to_a_variable() {
        let (users, problems) = read_all("a ${SET}\nb ${EMPTY}\nc ${NO_SUCH_VARIABLE}");
        assert!(matches!(&users[..], [user] if user.credential == Credential::Password("secret".into())));
        assert_eq!(
            problems,
            [
                "users.txt:2:1: the environment variable EMPTY is empty",
                "users.txt:3:1: the environment variable NO_SUCH_VARIABLE is not set",
            ]
        );
    }

    #[test]
    fn each_line_defines_a_user() {
        let (users, problems) = read_all("a x\r\n# none\n\nb y account=A role=device\r\nc z role=device");
        assert!(problems.is_empty(), "{problems:?}");
        let seen: Vec<_> = users.iter().map(|user| (&*user.name, &*user.account)).collect();
        assert_eq!(seen, [("a", "$G"), ("b", "A"), ("c", "$G")]);
        assert_eq!(users[0].credential, Credential::Password("x".into()));
        assert_eq!(users[0].permissions, None);
        let [b, c] = [1, 2].map(|index: usize| users[index].permissions.as_ref().unwrap());
        assert!(Arc::ptr_eq(b, c), "thousands of them would each have a copy");
    }

    #[test]
    fn only_the_administrator_role_is_built_in() {
        let (users, problems) = read_all("a x role=administrator\nb x role=viewer");
        assert!(matches!(&users[..], [user] if user.admin_role == Some(Role::Administrator)));
        assert!(matches!(&problems[..], [problem] if problem.contains("unknown role \"viewer\"")));
    }

    #[test]
    fn byte_order_mark_and_line_endings_are_normalized() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users");
        std::fs::write(&file, "\u{feff}# users\ra x\rb y\r\n").unwrap();
        assert_eq!(read(&file).unwrap(), "# users\na x\nb y\n");
    }

    #[test]
    fn every_invalid_line_is_reported() {
        let (_, problems) = read_all("a\nboss x\nb x\nb x\nc x account=B\nd x role=r\n");
        assert_eq!(
            problems,
            [
                "users.txt:1:1: the user has no password; expected NAME PASSWORD",
                "users.txt:2:1: \"boss\" is already defined; users must be unique",
                "users.txt:4:1: \"b\" is already defined; users must be unique",
                "users.txt:5:1: unknown account \"B\"; allowed: a name from auth.accounts",
                "users.txt:6:1: unknown role \"r\"; allowed: administrator, or a name from auth.roles",
            ]
        );
    }
}
