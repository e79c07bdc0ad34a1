//! Loads the configuration from the file, then environment variables, then flags, each overriding the previous.
//!
//! Everything derives from one table of keys ([`table`]). Each error is one line with the source location, the key, the value
//! found and the allowed values. No port is bound if there is any error.
//!
//! This crate turns text into [`Options`]: Mainstem's own sources here, and nats-server's in [`nats_server`]. It starts
//! nothing, and must not depend on the server or the CLI.

pub mod aliases;
mod cross_checks;
mod image_defaults;
mod key_table;
mod kind;
mod leafnodes;
mod leaves;
pub mod memory_plan;
mod nats_auth;
pub mod nats_server;
mod nkey;
pub mod options;
mod print;
mod report;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod samples;
mod schema;
mod secret;
mod sharing;
mod telemetry;
#[cfg(test)]
mod tests;
mod topic_filters;
pub mod users;
mod variables;

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use mainstem_core::config::AuthConfig;
use mainstem_monitoring::config::AdminConfig;
use mainstem_text::{self as yaml, lookalike, suggest, units};

use self::leaves::{env_name, leaves};
use self::report::{Origin, Report};
use self::schema::Entry;
use self::variables::Variables;
use self::yaml::{Body, Name, Node};
use crate::options::{LimitsOptions, Options};

/// Variable that names the configuration file, as `--config` does.
pub const FILE_VARIABLE: &str = "MAINSTEM_CONFIG";
const VARIABLE_PREFIX: &str = "MAINSTEM_";

/// The configuration sources, before they are loaded.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// YAML file.
    pub file: Option<PathBuf>,
    /// Variables whose name starts with `MAINSTEM_` or `OTEL_`.
    pub environment: Vec<(String, String)>,
    /// Values given by flags.
    pub flags: Vec<Setting>,
    /// `--admin`: open the monitoring port even if the file or a variable turns it off.
    pub admin: bool,
    /// `--metrics` without a port: serve metrics even if monitoring is off.
    pub metrics: bool,
}

/// One key set by a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The flag with its dashes, for messages.
    pub flag: String,
    /// Dotted path of the key.
    pub key: String,
    pub text: String,
}

/// A key that a flag can set.
pub struct SettableKey {
    /// Dotted path.
    pub key: String,
    /// The key's dedicated flag, if any, without the leading dashes.
    pub flag: Option<&'static str>,
    /// Name of the value's type, used as its placeholder in help.
    pub noun: &'static str,
    /// Help text: description, allowed values and default.
    pub help: String,
}

/// An invalid or unreadable configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .lines.join("\n"))]
pub struct LoadError {
    /// Whether all problems are in flags, rather than in a file or a variable.
    pub is_usage: bool,
    /// One line per problem, without a line ending.
    pub lines: Vec<String>,
}

impl LoadError {
    fn new(line: String) -> Self {
        Self {
            is_usage: false,
            lines: vec![line],
        }
    }
}

/// Sizes thread pools and memory, and configures telemetry from the environment, for nats-server mode, whose file and flags have no such settings.
///
/// # Errors
/// A `MAINSTEM_LIMITS_*` variable is invalid.
pub fn with_variables(mut options: Options) -> Result<Options, LoadError> {
    let mut environment = Sources::environment();
    telemetry::resolve(&environment, &mut options, &mut Report::default());
    environment.retain(|(name, _)| name.starts_with("MAINSTEM_LIMITS_"));
    if !environment.is_empty() {
        let limits = Sources {
            environment,
            ..Sources::default()
        }
        .load()?
        .limits;
        options.limits = LimitsOptions {
            max_pending_bytes: options.limits.max_pending_bytes,
            ..limits
        };
    }
    Ok(options)
}

impl Sources {
    /// Returns this process's `MAINSTEM_*` and `OTEL_*` variables, except `MAINSTEM_CONFIG`.
    pub fn environment() -> Vec<(String, String)> {
        std::env::vars_os()
            .map(|(name, value)| {
                (
                    name.to_string_lossy().into_owned(),
                    value.to_string_lossy().into_owned(),
                )
            })
            .filter(|(name, _)| {
                name.starts_with(VARIABLE_PREFIX) || name.starts_with(telemetry::VARIABLE_PREFIX)
            })
            .filter(|(name, _)| name != FILE_VARIABLE)
            .collect()
    }

    /// Reads and validates all sources.
    ///
    /// # Errors
    /// One line per problem. The exit code is 64 if all problems come from flags, and otherwise 78.
    pub fn load(&self) -> Result<Options, LoadError> {
        let mut options = Options {
            config_file: self.file.clone(),
            ..Options::default()
        };
        image_defaults::set_data_dir(&self.environment, &mut options);
        let settables = settable_keys().into_iter().map(|settable| settable.key);
        let mut report = Report::new(settables.collect());
        let mut variables = Variables::new(&self.environment);
        if let Some(file) = &self.file {
            let text = read_file(file)?;
            match yaml::parse(&file.to_string_lossy(), &text) {
                Ok(node) => read_document(node, &mut variables, &mut options, &mut report),
                Err(problem) => return Err(LoadError::new(format!("{problem}{}", format_hint(file, &text)))),
            }
            report.add_lookalike_hints(&text);
        }
        self.read_environment(&mut variables, &mut options, &mut report);
        let default_port = AdminConfig::default().port;
        if self.admin {
            options.admin.port = options.admin.port.or(default_port);
        }
        for Setting { flag, key, text } in &self.flags {
            set_key(
                key,
                text,
                Origin::Flag(flag.clone()),
                &mut variables,
                &mut options,
                &mut report,
            );
        }
        if self.metrics && options.admin.port.is_none() {
            options.admin.metrics_port = options.admin.metrics_port.or(default_port);
        }
        if report.is_clean() {
            close_ports(&mut options, &report);
            image_defaults::set_missing_hosts(&self.environment, &mut options);
            normalize(&mut options);
            cross_checks::disable_apis_with_taken_default_ports(&mut options);
            for (key, warning) in topic_filters::translate(&mut options.auth) {
                options
                    .warnings
                    .push(format!("{}: {key}: {warning}", report.origin(&key)));
            }
            users::load(&mut options.auth, &mut variables, &mut report);
            cross_checks::accounts::resolve(&mut options, &mut report);
            if is_auth_disabled(&options.auth) && report.is_given("auth.users") {
                let origin = report.exact_origin("auth.users");
                let warning = format!("{origin}: auth.users is empty: authentication is disabled");
                options.warnings.push(warning);
            }
            options.warnings.extend(secret::warnings(&options.auth));
            options
                .warnings
                .extend(cross_checks::issuers::warnings(&options.auth, &report));
            telemetry::resolve(&self.environment, &mut options, &mut report);
            cross_checks::check(&options, &mut report);
        }
        if !report.is_clean() {
            return Err(LoadError {
                is_usage: report.has_only_flag_problems(),
                lines: report.lines(),
            });
        }
        Ok(options)
    }

    fn read_environment(&self, variables: &mut Variables<'_>, options: &mut Options, report: &mut Report) {
        let defaults = default_entries();
        let known: Vec<(String, String)> = leaves(&defaults)
            .into_iter()
            .filter(|leaf| !leaf.in_records)
            .map(|leaf| (env_name(&leaf.path), leaf.path))
            .chain(aliases::ALIASES.map(|(alias, _)| (env_name(alias), alias.to_owned())))
            .collect();
        for (name, text) in &self.environment {
            match known.iter().find(|(variable, _)| variable == name) {
                Some(_) if text.starts_with("tcp://") || text.starts_with("udp://") => {
                    options.warnings.push(format!(
                        "{name} looks like a Kubernetes service link and is ignored"
                    ));
                }
                Some((_, key)) => set_key(
                    key,
                    text,
                    Origin::Environment(name.clone()),
                    variables,
                    options,
                    report,
                ),
                None if image_defaults::VARIABLES.contains(&name.as_str())
                    || name.starts_with(telemetry::VARIABLE_PREFIX)
                    || is_service_link(name)
                    || variables.is_referenced(name) => {}
                None => {
                    let near = suggest::nearest(name, known.iter().map(|(variable, _)| variable.as_str()));
                    let hint = near
                        .map(|near| format!("; did you mean {near}?"))
                        .unwrap_or_default();
                    options
                        .warnings
                        .push(format!("{name} is not a known variable and is ignored{hint}"));
                }
            }
        }
    }
}

/// Renders the effective configuration as commented YAML that loads to the same options.
pub fn effective_yaml(options: &Options) -> String {
    print::yaml(&schema::entries(key_table::ROOT, options, &Options::default()))
}

/// Whether generated YAML is small enough to load as a configuration file.
pub fn is_within_limits(text: &str) -> bool {
    text.len() <= yaml::MAX_FILE_BYTES && yaml::parse("", text).is_ok()
}

/// Renders the reference of all keys as a Markdown table.
pub fn reference() -> String {
    print::table(&leaves(&default_entries()))
}

/// Renders the reference of all keys as a man page.
pub fn man_page() -> String {
    print::man_page(&default_entries())
}

/// Every key that a flag can set, in the order of the table.
pub fn settable_keys() -> Vec<SettableKey> {
    let settable = |leaf: leaves::LeafInfo<'_>| SettableKey {
        help: format!(
            "{} [{}] [default: {}]",
            leaf.doc,
            leaf.kind.allowed(),
            leaf.default_behavior()
                .map_or_else(|| leaf.kind.print(leaf.default), str::to_owned)
        ),
        noun: leaf.kind.type_name(),
        flag: leaf.flag,
        key: leaf.path,
    };
    leaves(&default_entries())
        .into_iter()
        .filter(|leaf| !leaf.in_records)
        .map(settable)
        .collect()
}

/// Suggests the key that is closest to `typo`.
pub fn nearest_key(typo: &str) -> Option<String> {
    let keys: Vec<String> = settable_keys().into_iter().map(|settable| settable.key).collect();
    suggest::nearest(typo, keys.iter().map(String::as_str)).map(str::to_owned)
}

fn default_entries() -> Vec<Entry> {
    let default = Options::default();
    schema::entries(key_table::ROOT, &default, &default)
}

fn read_file(path: &Path) -> Result<String, LoadError> {
    let name = path.display();
    let failure = |text: String| LoadError::new(format!("{name}: {text}"));
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(yaml::MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| failure(format!("cannot read the configuration file: {error}")))?;
    if bytes.len() > yaml::MAX_FILE_BYTES {
        return Err(failure(format!(
            "too large; allowed: {} bytes",
            yaml::MAX_FILE_BYTES
        )));
    }
    mainstem_text::text::decode_lines(&bytes).map_err(|error| failure(error.to_string()))
}

/// A hint for a file that is not YAML, if it has the name or a `block {` of nats-server's format.
fn format_hint(path: &Path, text: &str) -> &'static str {
    let is_name = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    let mut blocks = text.lines().filter_map(|line| line.split_once('{'));
    if path.extension() == Some("conf".as_ref()) || blocks.any(|(name, _)| is_name(name.trim_end())) {
        "; for a file in nats-server's format, use `mainstem nats-server -c FILE`"
    } else {
        ""
    }
}

fn read_document(mut node: Node, variables: &mut Variables<'_>, options: &mut Options, report: &mut Report) {
    if variables.expand(&mut node, "", report) {
        schema::read_section(key_table::ROOT, &node, "", options, report);
    }
}

/// Sets one key from a flag or variable, by reading it as a YAML document with only that key.
fn set_key(
    key: &str,
    text: &str,
    origin: Origin,
    variables: &mut Variables<'_>,
    options: &mut Options,
    report: &mut Report,
) {
    let had_token = options.auth.token.is_some();
    let had_users = options.auth.users_file.is_some();
    let leaf = Node::scalar(origin.clone(), text);
    let node = key.rsplit('.').fold(leaf, |inner, name| {
        let name = Name {
            origin: origin.clone(),
            text: name.to_owned(),
        };
        Node {
            origin: origin.clone(),
            body: Body::Map(vec![(name, inner)]),
        }
    });
    read_document(node, variables, options, report);
    let unset = [
        ("token", had_token && options.auth.token.is_none()),
        ("users file", had_users && options.auth.users_file.is_none()),
    ];
    for (what, _) in unset.iter().filter(|(_, is_unset)| *is_unset) {
        let warning = format!("{origin} unsets the {what} that was configured earlier");
        options.warnings.push(warning);
    }
}

/// Whether authentication is disabled.
pub fn is_auth_disabled(auth: &AuthConfig) -> bool {
    auth.token.is_none()
        && auth.users.is_empty()
        && auth.users_file.is_none()
        && auth.issuers.is_empty()
        && auth.operator.is_none()
        && auth.callout.is_none()
}

/// Applies `off` after all sources are read, so that a later source can reopen a port with its other settings intact.
fn close_ports(options: &mut Options, report: &Report) {
    for http in &mut options.http {
        // Setting a port enables an HTTP API that is off by default, unless `enabled` is set explicitly.
        http.enabled |= http.port.is_some() && !report.is_given(&format!("{}.enabled", http.api.section()));
        http.enabled &= !report.is_off(cross_checks::http_port_key(http.api));
    }
    if report.is_off("leafnodes.port") {
        options.leaf.listen = None;
    }
    if report.is_off("kafka.external.port") {
        options.kafka.external = None;
    }
    for (key, websocket) in [
        ("nats.websocket.port", &mut options.nats.websocket),
        ("mqtt.websocket.port", &mut options.mqtt.websocket),
        ("stomp.websocket.port", &mut options.stomp.websocket),
    ] {
        if report.is_off(key) {
            *websocket = None;
        }
    }
    for (key, enabled, has_websocket) in [
        (
            "mqtt.port",
            &mut options.mqtt.enabled,
            options.mqtt.websocket.is_some(),
        ),
        (
            "stomp.port",
            &mut options.stomp.enabled,
            options.stomp.websocket.is_some(),
        ),
        ("amqp.port", &mut options.amqp.enabled, false),
        ("kafka.port", &mut options.kafka.enabled, false),
    ] {
        if report.is_off(key) {
            *enabled = false;
            if has_websocket {
                options.warnings.push(format!(
                    "{key} is off, which also disables the protocol's WebSocket port"
                ));
            }
        }
    }
}

/// Normalizes settings that depend on each other, and warns about risky combinations.
fn normalize(options: &mut Options) {
    let kafka = &options.kafka;
    if kafka.tls.is_some()
        && kafka
            .external
            .as_ref()
            .is_some_and(|external| external.tls.is_none())
    {
        let warning = "kafka.external is plaintext: it does not inherit kafka.tls; set kafka.external.tls";
        options.warnings.push(warning.to_owned());
    }
    if options.admin.metrics_port == options.admin.port && options.admin.port != Some(0) {
        options.admin.metrics_port = None;
    }
}

/// Whether `name` is one of the variables that Kubernetes sets in every pod for a service called `mainstem`.
fn is_service_link(name: &str) -> bool {
    name.contains("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.contains("_PORT_")
        || name == "MAINSTEM_PORT"
}
