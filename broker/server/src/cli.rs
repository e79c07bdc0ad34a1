//! The `mainstem` command line. Flags that set configuration keys are generated from the table of keys.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::error::ContextValue;
use clap::{Arg, ArgAction, ArgMatches, Command, FromArgMatches, value_parser};
use mainstem_config::{self as config, Setting, Sources};
use mainstem_load::cli::Args as BenchArgs;

use crate::client;
use crate::client::identity;
use crate::client::identity::args::{AccountVerb, Noun, QuotaVerb, RevocationVerb, RoleVerb, RouteVerb};
use crate::client::mqtt::args::Trace;
use crate::doctor::Doctor;
use crate::exit::{Exit, Failure};
use crate::fixtures::Fixtures;
use crate::manual;
use crate::users::User;

/// The output of `mainstem version`.
pub const VERSION_LINE: &str = concat!("mainstem ", env!("CARGO_PKG_VERSION"), "\n");

/// The parsed subcommand.
#[derive(Debug)]
pub enum Action {
    Serve(Serve),
    /// `mainstem bench`.
    Bench(Box<BenchArgs>),
    /// Subcommands that talk to a running broker.
    Client(Box<client::Command>),
    /// Subcommands that use the admin API.
    Identity(Box<identity::Command>),
    Doctor(Doctor),
    Fixtures(Fixtures),
    /// `mainstem man`.
    Man(manual::Man),
    User(Box<User>),
    /// `mainstem nats-server ...`: arguments in nats-server's style.
    NatsServer(Vec<OsString>),
    /// Text for standard output: help, version, reference.
    Print(String),
    /// `mainstem version --verbose`.
    VerboseVersion,
}

/// `mainstem serve`.
#[derive(Debug)]
pub struct Serve {
    pub sources: Sources,
    pub mode: Mode,
}

/// The action of `mainstem serve` on the loaded configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Run,
    /// Validate it and exit.
    Check,
    /// Print it and exit.
    Print,
}

/// Parses the arguments, of which the first is the program name.
///
/// # Errors
/// A usage error, with exit code 64.
pub fn parse(args: &[OsString]) -> Result<Action, Failure> {
    let matches = match command().try_get_matches_from(args) {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => return Err(usage_error(&error)),
        Err(help) => return Ok(Action::Print(help.render().to_string())),
    };
    match matches.subcommand() {
        Some(("serve", matches)) => serve(matches).map(Action::Serve),
        Some(("bench", matches)) => parse_args(matches).map(|args| Action::Bench(Box::new(args))),
        Some(("stream", matches)) => client_action(matches, client::Command::Stream),
        Some(("kv", matches)) => client_action(matches, client::Command::Kv),
        Some(("cluster", matches)) => client_action(matches, client::Command::Cluster),
        Some(("backup", matches)) => client_action(matches, client::Command::Backup),
        Some(("restore", matches)) => client_action(matches, client::Command::Restore),
        Some(("mqtt", matches)) => client_action(matches, client::Command::Mqtt),
        Some(("trace", matches)) => client_action(matches, |args: Trace| client::Command::Mqtt(args.into())),
        Some(("queue", matches)) => client_action(matches, client::Command::Queue),
        Some(("exchange", matches)) => client_action(matches, client::Command::Exchange),
        Some(("policy", matches)) => client_action(matches, client::Command::Policy),
        Some(("definitions", matches)) => client_action(matches, client::Command::Definitions),
        Some(("bridge", matches)) => client_action(matches, client::Command::Bridge),
        Some(("leaf", matches)) => client_action(matches, client::Command::Leaf),
        Some(("kafka", matches)) => client_action(matches, client::Command::Kafka),
        Some(("pub", matches)) => client_action(matches, client::Command::Pub),
        Some(("sub", matches)) => client_action(matches, client::Command::Sub),
        Some(("migrate", matches)) => client_action(matches, client::Command::Migrate),
        Some(("topic", matches)) => client_action(matches, client::Command::Topic),
        Some(("consumer", matches)) => client_action(matches, client::Command::Consumer),
        Some(("group", matches)) => client_action(matches, client::Command::Group),
        Some(("connection", matches)) => client_action(matches, client::Command::Connection),
        Some(("schema", matches)) => client_action(matches, client::Command::Schema),
        Some(("flow", matches)) => client_action(matches, client::Command::Flow),
        Some(("fixtures", matches)) => parse_args(matches).map(Action::Fixtures),
        Some(("doctor", matches)) => parse_args(matches).map(Action::Doctor),
        Some(("completions", matches)) => {
            parse_args(matches).map(|args: manual::Completions| Action::Print(args.script(command())))
        }
        Some(("man", matches)) => parse_args(matches).map(Action::Man),
        Some(("user", matches)) => parse_args(matches).map(|args| Action::User(Box::new(args))),
        Some(("role", matches)) => identity_action(matches, identity::Command::Role),
        Some(("account", matches)) => identity_action(matches, identity::Command::Account),
        Some(("quota", matches)) => identity_action(matches, identity::Command::Quota),
        Some(("revocation", matches)) => identity_action(matches, identity::Command::Revocation),
        Some(("route", matches)) => identity_action(matches, identity::Command::Route),
        Some(("apply", matches)) => identity_action(matches, identity::Command::Apply),
        Some(("export", matches)) => identity_action(matches, identity::Command::Export),
        Some(("nats-server", matches)) => Ok(Action::NatsServer(
            matches
                .get_many::<OsString>("args")
                .unwrap_or_default()
                .cloned()
                .collect(),
        )),
        Some(("version", matches)) if matches.get_flag("verbose") => Ok(Action::VerboseVersion),
        Some(("version", _)) => Ok(Action::Print(VERSION_LINE.to_owned())),
        Some(("help", matches)) => help(matches.get_one::<String>("topic")),
        _ => Ok(Action::Print(command().render_help().to_string())),
    }
}

fn parse_args<A: FromArgMatches>(matches: &ArgMatches) -> Result<A, Failure> {
    A::from_arg_matches(matches).map_err(|error| usage_error(&error))
}

fn client_action<A: FromArgMatches>(
    matches: &ArgMatches,
    command: impl FnOnce(A) -> client::Command,
) -> Result<Action, Failure> {
    parse_args(matches).map(|args| Action::Client(Box::new(command(args))))
}

fn identity_action<A: FromArgMatches>(
    matches: &ArgMatches,
    command: impl FnOnce(A) -> identity::Command,
) -> Result<Action, Failure> {
    parse_args(matches).map(|args| Action::Identity(Box::new(command(args))))
}

/// All commands, with their arguments.
pub fn command() -> Command {
    crate::command_list::group_by_task(ungrouped_command())
}

fn ungrouped_command() -> Command {
    Command::new("mainstem")
        .about("A message broker.")
        .version(env!("CARGO_PKG_VERSION"))
        .disable_help_subcommand(true)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(serve_command())
        .subcommand(subcommand::<client::pubsub::Pub>(
            "pub",
            "Publish a message, or send a request",
        ))
        .subcommand(subcommand::<client::pubsub::Sub>(
            "sub",
            "Print the live messages of a subject",
        ))
        .subcommand(subcommand::<client::topic::Topic>(
            "topic",
            "Manage Kafka topics, and produce and consume records",
        ))
        .subcommand(subcommand::<client::migrate::Migrate>(
            "migrate",
            "Copy the data of another broker or schema registry into this one",
        ))
        .subcommand(subcommand::<Fixtures>(
            "fixtures",
            "Check or preview fixture files, without a broker",
        ))
        .subcommand(subcommand::<BenchArgs>(
            "bench",
            "Benchmark a NATS, MQTT, AMQP or Kafka broker",
        ))
        .subcommand(subcommand::<client::args::Stream>(
            "stream",
            "Manage JetStream streams",
        ))
        .subcommand(subcommand::<client::args::Kv>("kv", "Manage key-value buckets"))
        .subcommand(subcommand::<client::args::Cluster>(
            "cluster",
            "Show cluster status, and add, drain or remove nodes",
        ))
        .subcommand(subcommand::<client::backup::Backup>(
            "backup",
            "Back up a running node or cluster to a file",
        ))
        .subcommand(subcommand::<client::backup::Restore>(
            "restore",
            "Restore a backup into an empty node or cluster",
        ))
        .subcommand(subcommand::<client::mqtt::args::Mqtt>(
            "mqtt",
            "List, disconnect and trace MQTT clients, and manage retained messages",
        ))
        .subcommand(subcommand::<Trace>(
            "trace",
            "Trace the packets between a client and the broker",
        ))
        .subcommand(subcommand::<client::amqp::args::Queue>(
            "queue",
            "Manage AMQP and STOMP queues",
        ))
        .subcommand(subcommand::<client::amqp::args::Exchange>(
            "exchange",
            "Manage exchanges and bindings",
        ))
        .subcommand(subcommand::<client::amqp::args::Policy>(
            "policy",
            "Manage queue policies, such as length limits and TTLs",
        ))
        .subcommand(subcommand::<client::amqp::args::Definitions>(
            "definitions",
            "Import or export definitions in RabbitMQ's format",
        ))
        .subcommand(subcommand::<client::args::Bridge>(
            "bridge",
            "Show the status of MQTT bridges, or convert Mosquitto's",
        ))
        .subcommand(subcommand::<client::leaf::Leaf>(
            "leaf",
            "Show the status of leaf links",
        ))
        .subcommand(subcommand::<client::kafka::Kafka>(
            "kafka",
            "Show Kafka groups and their lag",
        ))
        .subcommand(subcommand::<client::consumer::args::Consumer>(
            "consumer",
            "Manage, pause and reset JetStream consumers",
        ))
        .subcommand(subcommand::<client::admin::group::Group>(
            "group",
            "Show Kafka groups and their members, and reset offsets",
        ))
        .subcommand(subcommand::<client::admin::connection::Connection>(
            "connection",
            "List and disconnect the clients of all protocols",
        ))
        .subcommand(subcommand::<client::admin::schema::Schema>(
            "schema",
            "Manage the schema registry",
        ))
        .subcommand(subcommand::<client::admin::flow::Flow>(
            "flow",
            "Show where a message would go, without publishing it",
        ))
        .subcommand(subcommand::<Doctor>(
            "doctor",
            "Check the data directory of a stopped broker",
        ))
        .subcommand(subcommand::<User>(
            "user",
            "Manage the users of a running broker, or edit a users file",
        ))
        .subcommand(subcommand::<Noun<RoleVerb>>(
            "role",
            "Manage roles, which are named sets of permissions",
        ))
        .subcommand(subcommand::<Noun<AccountVerb>>(
            "account",
            "Manage accounts, which are also virtual hosts",
        ))
        .subcommand(subcommand::<Noun<QuotaVerb>>(
            "quota",
            "Manage the rate limits of users and accounts",
        ))
        .subcommand(subcommand::<client::apply::Apply>(
            "apply",
            "Make the broker's resources and users match YAML files",
        ))
        .subcommand(subcommand::<client::apply::Export>(
            "export",
            "Print the broker's resources and users as YAML",
        ))
        .subcommand(subcommand::<Noun<RevocationVerb>>(
            "revocation",
            "Revoke the OIDC tokens of a user",
        ))
        .subcommand(subcommand::<Noun<RouteVerb>>(
            "route",
            "List the owners of bindings and other routes, and suspend a deleted user's",
        ))
        .subcommand(
            Command::new("nats-server")
                .about("Run with nats-server's flags, configuration format and log format")
                .disable_help_flag(true)
                .arg(
                    Arg::new("args")
                        .value_name("ARGS")
                        .num_args(0..)
                        .allow_hyphen_values(true)
                        .trailing_var_arg(true)
                        .value_parser(value_parser!(OsString)),
                ),
        )
        .subcommand(subcommand::<manual::Completions>(
            "completions",
            "Generate a shell completion script",
        ))
        .subcommand(subcommand::<manual::Man>("man", "Write man pages to a directory"))
        .subcommand(Command::new("version").about("Print the version").arg(switch(
            "verbose",
            "Also print the commit that this binary was built from, and whether it is a quick build",
        )))
        .subcommand(
            Command::new("help")
                .about("Show help for a command, or the configuration reference (`help config`)")
                .arg(Arg::new("topic").value_name("TOPIC")),
        )
}

/// Builds a subcommand from the arguments in `A`. `about` replaces the struct's doc comment, which is not meant as help text.
fn subcommand<A: clap::Args>(name: &'static str, about: &'static str) -> Command {
    A::augment_args(Command::new(name)).about(about).long_about(None)
}

fn serve_command() -> Command {
    let command = Command::new("serve")
        .about("Run the broker")
        .after_help("Keys can also be set with environment variables, MAINSTEM_<SECTION>_<KEY>; `mainstem help config` lists them.")
        .arg(
            Arg::new("config")
                .long("config")
                .short('c')
                .value_name("file")
                .env(config::FILE_VARIABLE)
                .value_parser(OsStringValueParser::new().map(PathBuf::from))
                .help("Configuration file (YAML)"),
        )
        .arg(switch("admin", "Open the monitoring port, even if the file or a variable turns it off (it is open by default)"))
        .arg(switch("check-config", "Validate the configuration and exit"))
        .arg(switch("print-config", "Print the effective configuration, including passwords, and exit"))
        .arg(
            Arg::new("set")
                .long("set")
                .value_name("key=value")
                .action(ArgAction::Append)
                .help("Set a configuration key, such as nats.max_payload=2MiB"),
        );
    config::settable_keys()
        .into_iter()
        .fold(command, |command, key| match key.flag {
            Some(flag) => {
                let arg = Arg::new(flag).long(flag).value_name(key.noun).help(key.help);
                command.arg(if flag == "metrics" {
                    arg.num_args(0..=1)
                } else if key.noun == "boolean" {
                    arg.num_args(0..=1).default_missing_value("true")
                } else {
                    arg
                })
            }
            None => command,
        })
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn serve(matches: &ArgMatches) -> Result<Serve, Failure> {
    let settables = config::settable_keys();
    let mut flags: Vec<Setting> = settables
        .iter()
        .filter_map(|key| {
            let flag = key.flag?;
            let text = matches.get_one::<String>(flag)?.clone();
            Some(Setting {
                flag: format!("--{flag}"),
                key: key.key.clone(),
                text,
            })
        })
        .collect();
    for pair in matches.get_many::<String>("set").unwrap_or_default() {
        let Some((key, text)) = pair.split_once('=') else {
            return Err(usage(format!(
                "--set: {pair:?} is not a valid setting; allowed: KEY=VALUE"
            )));
        };
        if !settables.iter().any(|settable| settable.key == key) && config::aliases::resolve(key).is_none() {
            let near = config::nearest_key(key).map(|near| format!("did you mean {near:?}?"));
            let hint = near.unwrap_or_else(|| "`mainstem help config` lists all keys".to_owned());
            return Err(usage(format!("--set: {key}: unknown key; {hint}")));
        }
        flags.push(Setting {
            flag: "--set".to_owned(),
            key: key.to_owned(),
            text: text.to_owned(),
        });
    }
    // An empty environment variable means no file.
    let file = matches
        .get_one::<PathBuf>("config")
        .filter(|file| !file.as_os_str().is_empty())
        .cloned();
    let mode = if matches.get_flag("print-config") {
        Mode::Print
    } else if matches.get_flag("check-config") {
        Mode::Check
    } else {
        Mode::Run
    };
    Ok(Serve {
        sources: Sources {
            file,
            environment: Sources::environment(),
            flags,
            admin: matches.get_flag("admin"),
            metrics: matches.contains_id("metrics") && matches.get_one::<String>("metrics").is_none(),
        },
        mode,
    })
}

fn help(topic: Option<&String>) -> Result<Action, Failure> {
    let mut command = command();
    match topic.map(String::as_str) {
        None => Ok(Action::Print(command.render_long_help().to_string())),
        Some("config") => Ok(Action::Print(config::reference())),
        Some(topic) => match command.find_subcommand_mut(topic) {
            Some(command) => Ok(Action::Print(command.render_long_help().to_string())),
            None => Err(usage(format!(
                "help: {topic:?} is not a help topic; allowed: config, or a command"
            ))),
        },
    }
}

fn usage_error(error: &clap::Error) -> Failure {
    let mut text = error.render().to_string();
    // clap echoes the offending argument, which may be a URL with credentials.
    for (_, value) in error.context() {
        if let ContextValue::String(value) = value {
            text = text.replace(value.as_str(), &mainstem_text::url::redact(value));
        }
    }
    usage(text.trim_end().to_owned())
}

fn usage(line: String) -> Failure {
    Failure::new(Exit::Usage, line)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Action, Failure> {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        parse(&args)
    }

    fn serve_line(line: &str) -> Serve {
        match parse_line(&format!("mainstem serve {line}").replace("  ", " ")).unwrap() {
            Action::Serve(serve) => serve,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_command_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn flags_set_keys() {
        let serve = serve_line(
            "--config a.yaml --nats-port 1 --nats-host h --admin-port off --metrics 2 --data-dir d --log-format json \
             --log-level debug --server-name s --workers 3 --client-advertise c:1 --set nats.max_payload=2MiB",
        );
        assert_eq!(serve.mode, Mode::Run);
        assert_eq!(serve.sources.file, Some(PathBuf::from("a.yaml")));
        let set: Vec<String> = serve
            .sources
            .flags
            .iter()
            .map(|set| format!("{} {}={}", set.flag, set.key, set.text))
            .collect();
        assert_eq!(
            set,
            [
                "--server-name server_name=s",
                "--data-dir data_dir=d",
                "--nats-host nats.host=h",
                "--nats-port nats.port=1",
                "--client-advertise nats.client_advertise=c:1",
                "--admin-port admin.port=off",
                "--metrics admin.metrics_port=2",
                "--workers limits.workers=3",
                "--log-format log.format=json",
                "--log-level log.level=debug",
                "--set nats.max_payload=2MiB",
            ]
        );
    }

    #[test]
    fn every_subcommand_has_plain_help_text() {
        for command in command().get_subcommands() {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            assert!(
                about.len() > 10 && !about.starts_with('`'),
                "{}: {about:?}",
                command.get_name()
            );
            assert!(command.get_long_about().is_none(), "{}", command.get_name());
        }
    }

    #[test]
    fn admin_and_metrics_need_no_value() {
        for (line, configured, expected) in [
            (
                "--kafka-port 9092 --mqtt-port 1883 --amqp-port 5672 --admin --metrics",
                "7",
                (Some(7), None),
            ),
            ("--metrics --admin", "off", (Some(8222), None)),
            ("--metrics", "off", (None, Some(8222))),
            ("--metrics 9", "7", (Some(7), Some(9))),
            ("--metrics off", "off", (None, None)),
            ("--admin --admin-port off", "7", (None, None)),
        ] {
            let mut sources = serve_line(line).sources;
            sources.environment = vec![("MAINSTEM_ADMIN_PORT".to_owned(), configured.to_owned())];
            let admin = sources.load().unwrap().admin;
            assert_eq!((admin.port, admin.metrics_port), expected, "{line}");
        }
    }

    #[test]
    fn a_boolean_flag_without_a_value_means_true() {
        let flags = serve_line("--mqtt false --management --kafka").sources.flags;
        let set: Vec<_> = flags
            .iter()
            .map(|set| format!("{}={}", set.key, set.text))
            .collect();
        assert_eq!(
            set,
            [
                "mqtt.enabled=false",
                "kafka.enabled=true",
                "management.enabled=true"
            ]
        );
    }

    #[test]
    fn help_shows_effective_defaults() {
        let settables = config::settable_keys();
        for (flag, default) in [
            ("nats-port", "4222"),
            ("mqtt-port", "1883"),
            ("amqp-port", "5672"),
            ("stomp-port", "61613"),
            ("kafka-port", "9092"),
            ("websocket-port", "off"),
            ("max-store", "40% of the disk space"),
        ] {
            let help = &settables.iter().find(|key| key.flag == Some(flag)).unwrap().help;
            assert!(help.contains(&format!("[default: {default}")), "{help}");
        }
    }

    #[test]
    fn usage_errors_do_not_print_credentials() {
        for line in [
            "stream ls nats://ann:tulip@h",
            "nats://tulip@h",
            "bench idle --url tls://ann:tulip@h",
            "bench idle --url nats://ann:tulip,x@h",
            "bench mqtt idle --url mqtt://ann:tulip@h:x",
            "bench amqp idle --url amqp://ann:tulip@",
            "bench kafka produce --url nats://tulip@h",
        ] {
            let failure = parse_line(&format!("mainstem {line}")).unwrap_err();
            assert!(!failure.to_string().contains("tulip"), "{failure}");
        }
    }

    #[test]
    fn check_and_print_flags_select_the_mode() {
        assert_eq!(serve_line("--check-config").mode, Mode::Check);
        assert_eq!(serve_line("--print-config --check-config").mode, Mode::Print);
    }

    #[test]
    fn nats_server_arguments_pass_through_unchanged() {
        let Action::NatsServer(args) = parse_line("mainstem nats-server -DV -p -1 --help -- x").unwrap()
        else {
            panic!("another action");
        };
        assert_eq!(args, ["-DV", "-p", "-1", "--help", "--", "x"]);
    }

    #[test]
    fn bench_takes_its_own_arguments() {
        let action = parse_line("mainstem bench pubsub 2:3 --size 16").unwrap();
        assert!(matches!(action, Action::Bench(_)));
        let failure = parse_line("mainstem bench pubsub --size many").unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
    }

    #[test]
    fn client_and_doctor_subcommands_validate_their_arguments() {
        for line in [
            "stream ls --names",
            "stream create S --subjects a,b --max-age 1h --json",
            "stream purge S --keep 3 --force -s nats://h:1",
            "stream tail S -n 5 --no-follow",
            "kv put b k v --revision 3",
            "kv watch b a.> --user u --password p",
            "mqtt clients --state away --account A --json",
            "mqtt kick id --forget",
            "mqtt retained a/# --delete --force",
            "mqtt trace id --payload",
            "bridge ls --json",
            "leaf ls --json",
        ] {
            assert!(
                matches!(parse_line(&format!("mainstem {line}")), Ok(Action::Client(_))),
                "{line}"
            );
        }
        assert!(matches!(
            parse_line("mainstem doctor --accept-loss d"),
            Ok(Action::Doctor(_))
        ));
        for flag in ["--password=", "--password=\n", "--user="] {
            let failure = parse(&["mainstem", "cluster", "status", flag].map(OsString::from)).unwrap_err();
            assert!(failure.to_string().contains("is empty"), "{failure}");
        }
        for line in [
            "stream",
            "stream create",
            "stream purge S --keep 1 --seq 2",
            "kv get b",
            "doctor",
            "mqtt kick",
            "mqtt retained --force",
        ] {
            let failure = parse_line(&format!("mainstem {line}")).map(drop).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage, "{line}");
        }
    }

    #[test]
    fn help_and_version_go_to_standard_output() {
        for line in [
            "mainstem --help",
            "mainstem serve --help",
            "mainstem help",
            "mainstem help serve",
        ] {
            let Action::Print(text) = parse_line(line).unwrap() else {
                panic!("{line}")
            };
            assert!(text.contains("Usage:"), "{line}: {text}");
        }
        let Action::Print(text) = parse_line("mainstem help config").unwrap() else {
            panic!("no reference")
        };
        assert!(text.contains("| `nats.port` |"), "{text}");
        let Action::Print(text) = parse_line("mainstem version").unwrap() else {
            panic!("no version")
        };
        assert_eq!(text, format!("mainstem {}\n", env!("CARGO_PKG_VERSION")));
    }

    #[test]
    fn version_accepts_the_verbose_flag() {
        let action = parse_line("mainstem version --verbose").unwrap();
        assert!(matches!(action, Action::VerboseVersion), "{action:?}");
    }

    #[test]
    fn usage_errors_name_the_problem() {
        for (line, expected) in [
            ("mainstem", "Usage: mainstem"),
            ("mainstem swim", "unrecognized subcommand 'swim'"),
            (
                "mainstem serve --nats-prot 1",
                "unexpected argument '--nats-prot'",
            ),
            (
                "mainstem serve --nats-port",
                "a value is required for '--nats-port <port>'",
            ),
            (
                "mainstem serve --set nats.port",
                "--set: \"nats.port\" is not a valid setting; allowed: KEY=VALUE",
            ),
            (
                "mainstem serve --set nats.prot=1",
                "--set: nats.prot: unknown key; did you mean \"nats.port\"?",
            ),
            (
                "mainstem serve --set zebra=1",
                "--set: zebra: unknown key; `mainstem help config` lists all keys",
            ),
            (
                "mainstem help swim",
                "help: \"swim\" is not a help topic; allowed: config, or a command",
            ),
        ] {
            let failure = parse_line(line).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage, "{line}");
            assert!(failure.to_string().contains(expected), "{line}: {failure}");
        }
    }
}
