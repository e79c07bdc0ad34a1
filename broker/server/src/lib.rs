//! The `mainstem` program. The package in `main/` links it into a binary.

#![deny(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "they panic on a closed pipe: use `output`"
)]

mod cli;
mod command_list;
mod doctor;
mod fixtures;
#[cfg(test)]
mod grammar;
mod logging;
mod manual;
mod start;
mod users;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use mainstem_cli::{self as client, errln, exit, output};
use mainstem_config::options::{Options, Personality};
use mainstem_config::{self as config, nats_server};
use mainstem_core::profile::BUILD_WARNING;

use crate::cli::{Action, Mode, Serve};
use crate::exit::{Exit, Failure};
use crate::start::Reload;

/// When invoked under this name, the binary emulates nats-server.
const NATS_SERVER: &str = "nats-server";

/// Runs the command in the process's arguments. `commit` identifies the source that the binary was built from.
pub fn main(commit: &str) -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    run(&args, commit).unwrap_or_else(|failure| failure.print())
}

fn run(args: &[OsString], commit: &str) -> Result<ExitCode, Failure> {
    if args.first().is_some_and(is_nats_server) {
        return nats_server(&args[1..], commit);
    }
    match cli::parse(args)? {
        Action::Serve(command) => serve(command, commit),
        Action::Bench(args) => {
            if let Some(warning) = BUILD_WARNING {
                errln!("warning: {warning}");
            }
            mainstem_load::cli::run(*args)
                .map(|()| Exit::Ok.into())
                .map_err(|error| Failure::new(Exit::General, format!("{error:#}")))
        }
        Action::Client(command) => client::run(*command, start::data_dir::recover::request).map(Into::into),
        Action::Identity(command) => client::identity::run(*command).map(Into::into),
        Action::Doctor(args) => doctor::run(&args).map(Into::into),
        Action::Fixtures(args) => fixtures::run(&args).map(Into::into),
        Action::Man(args) => args.write(cli::command()).map(Into::into),
        Action::User(args) => users::run(&args).map(Into::into),
        Action::NatsServer(args) => nats_server(&args, commit),
        Action::Print(text) => print(&text),
        Action::VerboseVersion => {
            let warning = BUILD_WARNING.map(|text| format!("{text}\n")).unwrap_or_default();
            print(&format!("{}commit {commit}\n{warning}", cli::VERSION_LINE))
        }
    }
}

fn is_nats_server(program: &OsString) -> bool {
    Path::new(program)
        .file_name()
        .is_some_and(|name| name == NATS_SERVER)
}

fn serve(Serve { sources, mode }: Serve, commit: &str) -> Result<ExitCode, Failure> {
    let options = sources.load().map_err(config_failure)?;
    match mode {
        Mode::Print => print(&config::effective_yaml(&options)),
        Mode::Check => {
            let memory_warning = start::memory_plan(&options).warning();
            for warning in options
                .warnings
                .iter()
                .chain(&start::fixture_warnings(&options))
                .chain(&memory_warning)
            {
                errln!("warning: {warning}");
            }
            start::check(&options).map_err(|error| Failure::new(error.exit(), error.to_string()))?;
            errln!("the configuration is valid");
            Ok(Exit::Ok.into())
        }
        Mode::Run => run_broker(
            options,
            Box::new(move |_| sources.load().map_err(|failure| failure.to_string())),
            commit,
        ),
    }
}

fn config_failure(error: config::LoadError) -> Failure {
    Failure {
        exit: if error.is_usage { Exit::Usage } else { Exit::Config },
        lines: error.lines,
    }
}

/// Runs the broker until it exits.
fn run_broker(options: Options, reload: Reload, commit: &str) -> Result<ExitCode, Failure> {
    let log = logging::init(&options.log).map_err(|error| match options.personality {
        Personality::NatsServer => Failure::new(Exit::General, format!("nats-server: {error}")),
        Personality::Mainstem => Failure::new(Exit::CannotCreate, error.to_string()),
    })?;
    let code = start::run(options, log.clone(), reload, commit);
    log.flush();
    if code == ExitCode::SUCCESS {
        // A background thread may still be closing RocksDB, which aborts once its static objects are destroyed.
        exit::terminate_now(Exit::Ok);
    }
    Ok(code)
}

fn print(text: &str) -> Result<ExitCode, Failure> {
    output::print(text)?;
    Ok(Exit::Ok.into())
}

fn nats_server(args: &[OsString], commit: &str) -> Result<ExitCode, Failure> {
    match nats_server::parse(args) {
        Ok(nats_server::Command::Run(options)) => run_broker(
            config::with_variables(*options).map_err(config_failure)?,
            Box::new(|options| {
                config::with_variables(nats_server::reload(options)?).map_err(|failure| failure.to_string())
            }),
            commit,
        ),
        Ok(nats_server::Command::Print(text, code)) => print(&text).map(|_| ExitCode::from(code)),
        Ok(nats_server::Command::TestConfig(line, options)) => match start::check(&options) {
            Ok(()) => {
                errln!("{line}");
                Ok(Exit::Ok.into())
            }
            Err(error) => Ok(nats_server::Failure::new(&error.to_string()).print()),
        },
        Ok(nats_server::Command::Signal(signal)) => match signal.send() {
            Ok(()) => Ok(Exit::Ok.into()),
            Err(failure) => Ok(failure.print()),
        },
        Err(failure) => Ok(failure.print()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_flags_exit_with_64_and_other_sources_with_78() {
        for (is_usage, code) in [(true, 64), (false, 78)] {
            let lines = Vec::new();
            assert_eq!(
                config_failure(config::LoadError { is_usage, lines }).exit as u8,
                code
            );
        }
    }
}
