//! `mainstem user`: adds, changes and removes users in a users file, or the managed users of a running broker.

use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use mainstem_auth::scram::{MAX_ITERATIONS, MIN_ITERATIONS, Mechanism, Verifier};
use mainstem_cli::errln;
use mainstem_config::users::line::{ADMINISTRATOR, Line, is_field, name_of, option_of};

use super::edit::edit;
use super::import::{self, ImportArgs};
use crate::client::identity::args::{UserRemoval, UserVerb, WithApi};
use crate::client::identity::{self, Command};
use crate::client::password::read_password;
use crate::exit::{Exit, Failure};

const SALT_BYTES: usize = 16;
const FILE_VARIABLE: &str = "MAINSTEM_AUTH_USERS_FILE";

/// `mainstem user`.
#[derive(Clone, Debug, Args)]
pub struct User {
    /// Users file (auth.users_file), with one user per line. Only for set, rm and import
    #[arg(
        long,
        short,
        global = true,
        value_name = "file",
        env = FILE_VARIABLE
    )]
    file: Option<PathBuf>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Clone, Debug, Subcommand)]
enum Verb {
    #[command(flatten)]
    Managed(UserVerb),
    #[command(flatten)]
    File(FileVerb),
}

#[derive(Clone, Debug, Subcommand)]
enum FileVerb {
    /// Add a user to the users file, or change its password, account or role. Prompts for the password, or reads it from standard input
    Set {
        #[arg(value_parser = parse_name)]
        name: String,
        /// Account of the user [default: unchanged; the global account for a new user]
        #[arg(long, value_name = "name", value_parser = parse_name)]
        account: Option<String>,
        /// Role from auth.roles, or `administrator` [default: unchanged; a new user is unrestricted]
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
    /// Remove a user from the users file or, without one, a managed user
    Rm {
        #[command(flatten)]
        target: WithApi<UserRemoval>,
        /// Remove the managed user, although MAINSTEM_AUTH_USERS_FILE is set
        #[arg(long)]
        managed: bool,
    },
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
/// The file cannot be written, there is no such user, or the broker refuses the request.
pub fn run(User { file, verb }: &User) -> Result<Exit, Failure> {
    let command = match verb {
        Verb::Managed(verb) => Command::User(verb.clone()),
        Verb::File(FileVerb::Rm { target, managed }) if *managed || file.is_none() => {
            Command::RemoveUser(target.clone())
        }
        Verb::File(FileVerb::Rm { target, .. }) if target.args.suspend_routes => {
            let reason = "--suspend-routes applies to managed users: reload the broker, then run `mainstem route suspend`";
            return Err(Failure::new(Exit::Usage, reason));
        }
        Verb::File(verb) => return edit_file(file.as_deref(), verb),
    };
    if file
        .as_ref()
        .is_some_and(|file| std::env::var_os(FILE_VARIABLE).is_none_or(|value| value != file.as_os_str()))
    {
        return Err(Failure::new(
            Exit::Usage,
            "--file does not apply to managed users: edit it with set, rm or import",
        ));
    }
    identity::run(command)
}

fn edit_file(file: Option<&Path>, verb: &FileVerb) -> Result<Exit, Failure> {
    let Some(file) = file else {
        let message = format!("specify the users file with --file or {FILE_VARIABLE}");
        return Err(Failure::new(Exit::Usage, message));
    };
    let result = match verb {
        FileVerb::Import(args) => return import::run(args, file),
        FileVerb::Set {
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
            edit(file, |text| {
                warn_of_new_names(&text, &line);
                Ok(set_user(&text, line))
            })
        }
        FileVerb::Rm { target, .. } => edit(file, |text| {
            let name = &target.args.name;
            let rest = without_user(&text, name);
            rest.ok_or_else(|| EditError::NoUser(format!("{} has no user {name:?}", file.display())))
        }),
    };
    result.map_err(|error| error.failure(file))?;
    errln!("users file updated; send SIGHUP to a running broker to reload it");
    Ok(Exit::Ok)
}

/// The command does not read the configuration, so it points out an account or role that no user of the file has yet.
fn warn_of_new_names(text: &str, new: &Line<'_>) {
    let lines = || text.lines().filter_map(|line| Line::read(line).ok().flatten());
    let account = new
        .account
        .filter(|name| !name.starts_with('$') && lines().all(|line| line.account != new.account));
    let role = new
        .role
        .filter(|name| *name != ADMINISTRATOR && lines().all(|line| line.role != new.role));
    for (name, key) in [(account, "auth.accounts"), (role, "auth.roles")] {
        if let Some(name) = name {
            errln!(
                "note: the broker rejects this file unless {key} defines {name:?}; check with `mainstem serve --check-config`"
            );
        }
    }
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
            // A malformed line keeps them too: without its role, the user would have full access.
            new.account = new.account.or(option_of(line, "account"));
            new.role = new.role.or(option_of(line, "role"));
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
