//! `mainstem user`: adds, changes and removes users in a users file.

use std::io::{self, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mainstem_config::users::line::{Line, is_field, name_of};
use mainstem_core::auth::MAX_PASSWORD_BYTES;
use mainstem_core::auth::scram::{MAX_ITERATIONS, MIN_ITERATIONS, Mechanism, Verifier};
use mainstem_text::secret;

use super::edit::edit;
use super::import::{self, ImportArgs};
use crate::exit::{Exit, Failure};

const SALT_BYTES: usize = 16;

/// `mainstem user`.
#[derive(Clone, Debug, Args)]
pub struct User {
    /// Users file (auth.users_file), with one user per line
    #[arg(
        long,
        short,
        global = true,
        value_name = "file",
        env = "MAINSTEM_AUTH_USERS_FILE"
    )]
    file: Option<PathBuf>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    /// Add a user, or change its password, account or role. Prompts for the password, or reads it from standard input
    Set {
        #[arg(value_parser = parse_name)]
        name: String,
        /// Account of the user [default: unchanged; the global account for a new user]
        #[arg(long, value_name = "name", value_parser = parse_name)]
        account: Option<String>,
        /// Role from auth.roles [default: unchanged; a new user is unrestricted]
        #[arg(long, value_name = "name", value_parser = parse_name)]
        role: Option<String>,
        /// Hash iterations: more make password cracking harder and authentication slower
        #[arg(
            long,
            value_name = "count",
            default_value_t = MIN_ITERATIONS,
            value_parser = clap::value_parser!(u32).range(i64::from(MIN_ITERATIONS)..=i64::from(MAX_ITERATIONS))
        )]
        iterations: u32,
    },
    /// Remove a user
    Rm { name: String },
    /// Import mosquitto's password and ACL files: adds the users, and prints their roles as configuration
    Import(ImportArgs),
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    if is_field(text) && !text.starts_with('#') {
        Ok(text.to_owned())
    } else {
        Err("allowed: a name without whitespace that does not begin with #")
    }
}

/// Runs the command.
///
/// # Errors
/// The file cannot be written, or there is no such user.
pub fn run(User { file, verb }: &User) -> Result<Exit, Failure> {
    let Some(file) = file else {
        let message = "specify the users file with --file or MAINSTEM_AUTH_USERS_FILE";
        return Err(Failure::new(Exit::Usage, message));
    };
    let result = match verb {
        Verb::Import(args) => return import::run(args, file),
        Verb::Set {
            name,
            account,
            role,
            iterations,
        } => {
            let password = read_password(name)?;
            let salt = rand::random::<[u8; SALT_BYTES]>().to_vec();
            let secret = Verifier::derive(Mechanism::Sha256, &password, salt, *iterations).to_string();
            let line = Line {
                name,
                secret: &secret,
                account: account.as_deref(),
                role: role.as_deref(),
            };
            edit(file, |text| Ok(set_user(&text, line)))
        }
        Verb::Rm { name } => edit(file, |text| {
            let rest = without_user(&text, name);
            rest.ok_or_else(|| EditError::NoUser(format!("{} has no user {name:?}", file.display())))
        }),
    };
    result.map_err(|error| error.failure(file))?;
    eprintln!("users file updated; send SIGHUP to a running broker to reload it");
    Ok(Exit::Ok)
}

/// The reason why an edit left the file unchanged.
#[derive(Debug)]
enum EditError {
    Io(io::Error),
    NoUser(String),
}

impl From<io::Error> for EditError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl EditError {
    fn failure(self, file: &Path) -> Failure {
        match self {
            Self::Io(error) => {
                let message = format!("cannot change {}: {error}", file.display());
                Failure::new(Exit::IoError, message)
            }
            Self::NoUser(message) => Failure::new(Exit::General, message),
        }
    }
}

/// Prompts for the password twice on a terminal, and otherwise reads it from standard input.
fn read_password(name: &str) -> Result<String, Failure> {
    let failure = |error| Failure::new(Exit::IoError, format!("cannot read the password: {error}"));
    let usage_error = |message: &str| Err(Failure::new(Exit::Usage, message));
    let text = if io::stdin().is_terminal() {
        let prompt_for = |prompt: String| rpassword::prompt_password(prompt).map_err(failure);
        let text = prompt_for(format!("Password for {name}: "))?;
        if prompt_for("Repeat password: ".to_owned())? != text {
            return usage_error("the passwords do not match: nothing was changed");
        }
        text
    } else {
        let mut bytes = Vec::new();
        // The limit allows for UTF-16, a byte order mark and a line ending.
        let mut input = io::stdin().lock().take(2 * (MAX_PASSWORD_BYTES as u64 + 4));
        input.read_to_end(&mut bytes).map_err(failure)?;
        mainstem_text::text::decode(&bytes).map_err(failure)?
    };
    match secret::read(&text) {
        None => usage_error("the password is empty: nothing was changed"),
        Some(password) if password.len() > MAX_PASSWORD_BYTES => usage_error(&format!(
            "the password exceeds {MAX_PASSWORD_BYTES} bytes: nothing was changed"
        )),
        Some(password) => Ok(password.to_owned()),
    }
}

/// Returns `text` with the user's line replaced by `new`, or `new` appended. An account or role that `new` omits is kept.
fn set_user(text: &str, new: Line<'_>) -> String {
    let mut output = String::with_capacity(text.len() + 200);
    let name = new.name;
    let mut new = Some(new);
    for line in text.lines() {
        if name_of(line) != Some(name) {
            output.push_str(line);
            output.push('\n');
        } else if let Some(mut new) = new.take() {
            if let Ok(Some(old)) = Line::read(line) {
                new.account = new.account.or(old.account);
                new.role = new.role.or(old.role);
            }
            output.push_str(&format!("{new}\n"));
        }
    }
    if let Some(new) = new {
        output.push_str(&format!("{new}\n"));
    }
    output
}

/// Returns `text` without the user's line; `None` if there is no such user.
fn without_user(text: &str, name: &str) -> Option<String> {
    let is_other = |line: &&str| name_of(line) != Some(name);
    let rest: Vec<&str> = text.lines().filter(is_other).collect();
    (rest.len() < text.lines().count()).then(|| rest.iter().flat_map(|line| [line, "\n"]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line<'a>(name: &'a str, role: Option<&'a str>) -> Line<'a> {
        Line {
            name,
            secret: "new",
            account: None,
            role,
        }
    }

    #[test]
    fn set_keeps_the_position_and_omitted_fields() {
        let text = "# devices\na x role=r\n\n b y  account=A role=r\nab z";
        assert_eq!(
            set_user(text, line("b", Some("s"))),
            "# devices\na x role=r\n\nb new account=A role=s\nab z\n"
        );
        assert_eq!(set_user(text, line("c", None)), format!("{text}\nc new\n"));
        assert_eq!(set_user("", line("c", None)), "c new\n");
        // A malformed line is replaced too.
        assert_eq!(set_user("c", line("c", None)), "c new\n");
    }

    #[test]
    fn removal_affects_only_the_named_user() {
        assert_eq!(
            without_user("# a\na x\nab y\n", "a").as_deref(),
            Some("# a\nab y\n")
        );
        assert_eq!(without_user("a x\n", "b"), None);
        assert_eq!(without_user("# a\n", "#"), None);
    }
}
