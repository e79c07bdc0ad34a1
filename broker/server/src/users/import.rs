//! `mainstem user import`: adds mosquitto's users to a users file and prints their roles.

use std::io::{self, Write as _};
use std::path::Path;

use clap::Args;
use mainstem_cli::errln;
use mainstem_cli::import::mosquitto::{Import, ROLE_PREFIX, Source};
use mainstem_config as config;
use mainstem_config::users::line::{Line, name_of};

use super::edit::edit;
use crate::exit::{Exit, Failure};

#[derive(Clone, Debug, Args)]
pub struct ImportArgs {
    /// mosquitto's password_file
    #[arg(value_name = "password-file")]
    passwords: String,
    /// mosquitto's acl_file [default: all users can use all topics]
    #[arg(long, value_name = "file")]
    acl: Option<String>,
    /// Admit MQTT clients without credentials, like mosquitto's allow_anonymous
    #[arg(long)]
    allow_anonymous: bool,
}

pub fn run(args: &ImportArgs, file: &Path) -> Result<Exit, Failure> {
    let read = |path: &str| {
        mainstem_config::users::file::read(Path::new(path))
            .map_err(|error| Failure::new(Exit::NoInput, format!("cannot read {path}: {error}")))
    };
    let passwords = read(&args.passwords)?;
    let passwords = Source {
        path: &args.passwords,
        text: &passwords,
    };
    let rules = args.acl.as_deref().map(read).transpose()?;
    let acl = args
        .acl
        .as_deref()
        .zip(rules.as_deref())
        .map(|(path, text)| Source { path, text });
    let import = Import::new(passwords, acl, args.allow_anonymous).map_err(|lines| Failure {
        exit: Exit::Config,
        lines,
    })?;

    let write_failure = |error: io::Error| {
        Failure::new(
            Exit::IoError,
            format!("cannot change {}: {error}", file.display()),
        )
    };
    let yaml = import.yaml(
        &std::path::absolute(file)
            .map_err(write_failure)?
            .to_string_lossy(),
    );
    if !config::is_within_limits(&yaml) {
        let message = "the roles exceed the size of a configuration file: replace per-user topic rules with pattern rules";
        return Err(Failure::new(Exit::Config, message));
    }
    edit(file, |text| -> io::Result<String> {
        let merged = merge(&text, &import)?;
        // The users cannot be loaded without their roles, so print those first.
        io::stdout().lock().write_all(yaml.as_bytes())?;
        Ok(merged)
    })
    .map_err(write_failure)?;
    for warning in &import.warnings {
        errln!("warning: {warning}");
    }
    errln!(
        "{} users written to {}; add the printed section to the configuration",
        import.users.len(),
        file.display()
    );
    Ok(Exit::Ok)
}

/// Appends the imported users. Users from an earlier import are replaced; any other existing user with the same name is an
/// error.
fn merge(text: &str, import: &Import<'_>) -> io::Result<String> {
    let mut merged = String::new();
    for (index, text) in text.lines().enumerate() {
        let invalid = |message: String| io::Error::other(format!("line {}: {message}", index + 1));
        let line = Line::read(text)
            .map_err(|_| invalid("expected NAME PASSWORD [account=NAME] [role=NAME]".to_owned()))?;
        let was_imported = line.is_some_and(|line| {
            line.account.is_none() && line.role.is_some_and(|role| role.starts_with(ROLE_PREFIX))
        });
        match name_of(text).filter(|name| import.users.contains_key(*name)) {
            None => merged.extend([text, "\n"]),
            Some(_) if was_imported => {}
            Some(name) => return Err(invalid(format!("user {name:?} already exists"))),
        }
    }
    for (&name, user) in &import.users {
        let line = Line {
            name,
            secret: user.hash,
            account: None,
            role: Some(&user.role),
        };
        merged.push_str(&format!("{line}\n"));
    }
    Ok(merged)
}
