//! The list of commands in `mainstem --help`, grouped by task.

use clap::Command;

/// Headings and their commands. A command that is not named here is listed under [`OTHER`].
const TASKS: &[(&str, &[&str])] = &[
    ("Run a broker", &["serve", "nats-server", "fixtures", "bench"]),
    ("Send and follow messages", &["pub", "sub", "flow", "trace"]),
    (
        "Manage what is stored",
        &["stream", "kv", "topic", "schema", "queue", "exchange", "policy"],
    ),
    ("Keep resources in files", &["apply", "export"]),
    (
        "Manage clients",
        &[
            "connection",
            "consumer",
            "group",
            "mqtt",
            "bridge",
            "leaf",
            "kafka",
        ],
    ),
    (
        "Control access",
        &["user", "role", "account", "quota", "revocation", "route"],
    ),
    (
        "Operate a cluster",
        &["cluster", "backup", "restore", "definitions", "migrate", "doctor"],
    ),
];
const OTHER: &str = "Other commands";

/// Replaces the flat list in the help text. The subcommands themselves stay as they are, for completions and man pages.
pub fn group_by_task(command: Command) -> Command {
    let is_placed = |name: &&str| TASKS.iter().any(|(_, names)| names.contains(name));
    let all = || command.get_subcommands().map(Command::get_name);
    let others: Vec<_> = all().filter(|name| !is_placed(name)).collect();
    let width = all().map(str::len).max().unwrap_or_default();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in TASKS.iter().copied().chain([(OTHER, &others[..])]) {
        template += &format!("\n{heading}:\n");
        for subcommand in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = subcommand.get_about().map(ToString::to_string);
            template += &format!(
                "  {:width$}  {}\n",
                subcommand.get_name(),
                about.unwrap_or_default()
            );
        }
    }
    command.help_template(template + "\nOptions:\n{options}{after-help}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_listed_once() {
        let mut command = crate::cli::command();
        let help = command.render_help().to_string();
        for name in command.get_subcommands().map(Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
        for name in TASKS.iter().flat_map(|(_, names)| *names) {
            assert!(command.find_subcommand(name).is_some(), "{name} is not a command");
        }
    }
}
