//! Tests of the command line: standard output, standard error and exit codes.

#![allow(clippy::unwrap_used)]

use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use mainstem_tests::binaries;
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Launch;

fn mainstem_command(args: &[&str]) -> Command {
    let mut command = Command::new(binaries::broker().unwrap());
    let inherited = std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("MAINSTEM_"));
    for (name, _) in inherited {
        command.env_remove(name);
    }
    command.args(args);
    command
}

fn run(command: Command) -> (i32, String, String) {
    run_with_stdin(command, Stdio::null())
}

fn run_with_stdin(mut command: Command, stdin: Stdio) -> (i32, String, String) {
    let Output {
        status,
        stdout,
        stderr,
    } = command.timed_output_from(stdin).unwrap();
    (
        status.code().unwrap(),
        String::from_utf8(stdout).unwrap(),
        String::from_utf8(stderr).unwrap(),
    )
}

fn serve_in_dir(dir: &Path, yaml: &str, args: &[&str]) -> (i32, String, String) {
    std::fs::write(dir.join("m.yaml"), yaml).unwrap();
    let mut command = mainstem_command(&["serve", "--config", "m.yaml"]);
    command.args(args).current_dir(dir);
    run(command)
}

#[test]
fn invalid_config_file_exits_78_with_line_numbers() {
    let dir = tempfile::tempdir().unwrap();
    let (code, out, err) = serve_in_dir(dir.path(), "nats:\n  prot: 1\n  port: 70000\n", &[]);
    assert_eq!((code, out.as_str()), (78, ""));
    assert_eq!(
        err,
        "m.yaml:2:3: nats.prot: unknown key; did you mean \"port\"?\n\
         m.yaml:3:9: nats.port: \"70000\" is not a port; allowed: 1 to 65535, 0 for any free port, or off\n"
    );
}

#[test]
fn the_configuration_is_checked_before_any_port_is_bound() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let yaml = format!("nats: {{host: 127.0.0.1, port: {port}}}\nlog: {{level: loud}}\n");
    let (code, _, err) = serve_in_dir(dir.path(), &yaml, &[]);
    assert_eq!(code, 78);
    assert_eq!(
        err,
        "m.yaml:2:14: log.level: \"loud\" is not a valid choice; allowed: error, warn, info, debug, trace\n"
    );
    assert!(!dir.path().join("mainstem-data").exists());
}

#[test]
fn invalid_flags_exit_64() {
    let (code, _, err) = run(mainstem_command(&["serve", "--nats-port", "x"]));
    assert_eq!(code, 64);
    assert_eq!(
        err,
        "--nats-port: nats.port: \"x\" is not a port; allowed: 1 to 65535, 0 for any free port, or off\n"
    );
    let (code, _, err) = run(mainstem_command(&["serve", "--nats-prot", "1"]));
    assert_eq!(code, 64);
    assert!(err.contains("--nats-prot"), "{err}");
}

#[test]
fn invalid_environment_variables_exit_78() {
    let mut command = mainstem_command(&["serve", "--check-config"]);
    command.env("MAINSTEM_NATS_PORT", "x");
    let (code, _, err) = run(command);
    assert_eq!(code, 78);
    assert!(
        err.starts_with("MAINSTEM_NATS_PORT: nats.port: \"x\" is not a port; "),
        "{err}"
    );
}

#[test]
fn missing_config_file_is_named_in_the_error() {
    let (code, _, err) = run(mainstem_command(&["serve", "--config", "/nowhere/m.yaml"]));
    assert_eq!(code, 78);
    let expected =
        "/nowhere/m.yaml: cannot read the configuration file: No such file or directory (os error 2)\n";
    assert_eq!(err, expected);
}

#[test]
fn config_variable_selects_the_file_unless_empty() {
    for (value, code) in [("", 0), ("/nowhere/m.yaml", 78)] {
        let mut command = mainstem_command(&["serve", "--check-config"]);
        command.env("MAINSTEM_CONFIG", value);
        assert_eq!(run(command).0, code, "{value:?}");
    }
}

#[test]
fn check_config_accepts_a_valid_file() {
    let dir = tempfile::tempdir().unwrap();
    let (code, out, err) = serve_in_dir(dir.path(), "nats: {port: 1}\n", &["--check-config"]);
    assert_eq!(
        (code, out.as_str(), err.as_str()),
        (0, "", "the configuration is valid\n")
    );
}

#[test]
fn print_config_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let args = [
        "--print-config",
        "--nats-port",
        "0",
        "--set",
        "nats.websocket.compression=true",
    ];
    let (code, printed, err) = serve_in_dir(
        dir.path(),
        "auth: {users: [{name: a, password: \"1 2\"}]}\n",
        &args,
    );
    assert_eq!((code, err.as_str()), (0, ""));
    let (_, again, _) = serve_in_dir(dir.path(), &printed, &["--print-config"]);
    assert_eq!(printed, again);
}

#[test]
fn unwritable_log_file_exits_73() {
    let (code, _, err) = run(mainstem_command(&[
        "serve",
        "--log-file",
        "/nowhere/log",
        "--nats-port",
        "0",
    ]));
    assert_eq!(code, 73);
    let expected = "cannot open the log file /nowhere/log: No such file or directory (os error 2)\n";
    assert_eq!(err, expected);
}

#[test]
fn unwritable_log_file_exits_1_in_nats_server_mode() {
    let (code, _, err) = run(mainstem_command(&[
        "nats-server",
        "-l",
        "/nowhere/log",
        "-a",
        "127.0.0.1",
        "-p",
        "-1",
    ]));
    assert_eq!(code, 1);
    let expected =
        "nats-server: cannot open the log file /nowhere/log: No such file or directory (os error 2)\n";
    assert_eq!(err, expected);
}

#[test]
fn empty_client_password_is_reported() {
    let mut command = mainstem_command(&["cluster", "status"]);
    command.env("NATS_PASSWORD", "");
    let (code, _, err) = run(command);
    assert_eq!(code, 64);
    assert!(err.contains("--password") && err.contains("is empty"), "{err}");
}

#[test]
fn invalid_users_file_line_exits_78() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("users"), "a x\n\nb y rule=z\n").unwrap();
    let (code, _, err) = serve_in_dir(dir.path(), "auth: {users_file: users}\n", &["--check-config"]);
    let expected = "users:3:5: unexpected field after the password (which cannot contain spaces); allowed: account=NAME, role=NAME\n";
    assert_eq!((code, err.as_str()), (78, expected));
}

#[test]
fn a_user_without_a_password_is_refused_and_keeps_its_role_when_it_gets_one() {
    let dir = tempfile::tempdir().unwrap();
    let [file, input] = ["users", "password"].map(|name| dir.path().join(name));
    let config = "auth: {users_file: users, roles: [{name: device}]}\n";
    std::fs::write(&file, "a  role=device\n").unwrap();
    let (code, _, err) = serve_in_dir(dir.path(), config, &["--check-config"]);
    assert!(
        code == 78 && err.starts_with("users:1:4: the password is missing"),
        "{err}"
    );

    std::fs::write(&input, "role=s3cret").unwrap();
    let command = mainstem_command(&["user", "set", "a", "--file", file.to_str().unwrap()]);
    assert_eq!(
        run_with_stdin(command, std::fs::File::open(input).unwrap().into()).0,
        0
    );
    assert!(
        std::fs::read_to_string(&file)
            .unwrap()
            .ends_with(" role=device\n")
    );
    assert_eq!(serve_in_dir(dir.path(), config, &["--check-config"]).0, 0);
}

#[test]
fn user_command_creates_and_edits_the_users_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users");
    let user = |args: &[&str], password: &str| {
        let input = dir.path().join("password");
        std::fs::write(&input, password).unwrap();
        let mut command = mainstem_command(&["user"]);
        command.args(args).env("MAINSTEM_AUTH_USERS_FILE", &file);
        run_with_stdin(command, std::fs::File::open(input).unwrap().into())
    };
    assert_eq!(user(&["set", "a"], "s3cret\n").0, 0);
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(
        text.starts_with("a SCRAM-SHA-256$4096:") && text.lines().count() == 1,
        "{text}"
    );
    for (args, password, code, expected) in [
        (&["set", "b"][..], "\n", 64, "the password is empty"),
        (&["set", "b"], &"x".repeat(2_000), 64, "exceeds 1024 bytes"),
        (&["set", "b c"], "x", 64, "a name without whitespace"),
        (&["set", "b", "--iterations", "1"], "x", 64, "4096"),
        (&["rm", "b"], "", 1, "has no user \"b\""),
        (
            &["rm", "b", "--file", "/nowhere/users"],
            "",
            74,
            "cannot change /nowhere/users",
        ),
        (&["rm", "b", "--file", ""], "", 64, "--file"),
    ] {
        let (got, _, err) = user(args, password);
        assert!(got == code && err.contains(expected), "{args:?}: {got} {err}");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), text, "{args:?}");
    }
    assert_eq!(user(&["rm", "a"], "").0, 0);
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "");
}

#[test]
fn config_reference_goes_to_stdout() {
    let (code, out, err) = run(mainstem_command(&["help", "config"]));
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(out.contains("`MAINSTEM_NATS_PORT`"), "{out}");
}
#[test]
fn program_name_or_subcommand_selects_nats_server_mode() {
    for (name, args) in [
        ("nats-server", vec!["--version"]),
        ("mainstem", vec!["nats-server", "--version"]),
    ] {
        let mut command = mainstem_command(&args);
        command.arg0(format!("/some/where/{name}"));
        let (code, out, err) = run(command);
        assert_eq!(code, 0, "{err}");
        assert!(out.starts_with("nats-server: v2.14."), "{out}");
    }
}

const VERSION_LINE: &str = concat!("mainstem ", env!("CARGO_PKG_VERSION"), "\n");

/// The commit that `version --verbose` prints after the version.
fn reported_commit() -> String {
    let (code, out, err) = run(mainstem_command(&["version", "--verbose"]));
    assert_eq!((code, err.as_str()), (0, ""));
    let commit = out.strip_prefix(&format!("{VERSION_LINE}commit "));
    commit
        .and_then(|rest| rest.lines().next())
        .expect(&out)
        .to_owned()
}

#[test]
fn version_prints_the_commit_only_if_verbose() {
    for argument in ["version", "--version"] {
        let (code, out, _) = run(mainstem_command(&[argument]));
        assert_eq!((code, out.as_str()), (0, VERSION_LINE));
    }
    let commit = reported_commit();
    assert_eq!(commit.split_whitespace().count(), 1, "{commit:?}");
}

#[test]
fn serve_logs_its_own_version_and_commit() -> anyhow::Result<()> {
    let server = Launch::serve(&binaries::broker()?, "")?.start()?;
    server.await_log("Server is ready")?;
    let log = server.log();
    let expected = format!(
        "Starting {} (commit {})\n",
        VERSION_LINE.trim_end(),
        reported_commit()
    );
    assert!(log.contains(&expected), "{log}");
    assert!(log.contains("Using configuration file: "), "{log}");
    for unwanted in ["Version:", "[not set]", "()\n"] {
        assert!(!log.contains(unwanted), "{unwanted:?}: {log}");
    }
    Ok(())
}

#[test]
fn nats_server_mode_logs_the_version_of_nats_server() -> anyhow::Result<()> {
    let server = Launch::nats_server(&binaries::broker()?, "")?.start()?;
    server.await_log("Server is ready")?;
    let log = server.log();
    for expected in [
        "] Starting nats-server\n",
        "]   Version:  2.14.",
        "]   Git:      [not set]\n",
        " (sha256:",
    ] {
        assert!(log.contains(expected), "{expected:?}: {log}");
    }
    Ok(())
}
