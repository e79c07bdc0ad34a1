//! `mainstem bridge convert`: the `connection` blocks of a mosquitto.conf as a `bridges` section.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

use crate::exit::{Exit, Failure};
use crate::{errln, output};

/// Prints the `bridges` section, with warnings on standard error for anything that is not converted.
pub(crate) fn run(files: &[PathBuf]) -> Result<Exit, Failure> {
    let mut converter = Converter::default();
    let invalid = |error: anyhow::Error| Failure::new(Exit::Config, format!("{error:#}"));
    for file in files {
        let name = file.display().to_string();
        let text = crate::text::read(file)
            .map_err(|error| Failure::new(Exit::NoInput, format!("cannot read {name}: {error}")))?;
        converter.read(&name, &text).map_err(invalid)?;
    }
    let yaml = converter.render_yaml();
    for warning in &converter.warnings {
        errln!("warning: {warning}");
    }
    output::print(&yaml.map_err(invalid)?)?;
    Ok(Exit::Ok)
}

/// A warning for an option that cannot be converted exactly.
type Caveat = Option<&'static str>;
type Keys = BTreeMap<&'static str, Value>;

#[derive(Default)]
struct Converter {
    connections: Vec<Connection>,
    warnings: Vec<String>,
}

#[derive(Default)]
struct Connection {
    name: String,
    keys: Keys,
    tls: Option<Keys>,
    topics: Vec<Keys>,
    notifications_disabled: bool,
    notifies_only_locally: bool,
}

impl Converter {
    fn read(&mut self, file: &str, text: &str) -> Result<()> {
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            let (apply_option, value) = line.split_once([' ', '\t']).unwrap_or((line, ""));
            // Values may be secrets, so messages name only the option.
            let location = format!(
                "{file}:{number}: {}",
                apply_option.split('=').next().unwrap_or_default().escape_debug()
            );
            if let Some(caveat) = self
                .apply_option(apply_option, value.trim())
                .context(location.clone())?
            {
                self.warnings.push(format!("{location}: {caveat}"));
            }
        }
        Ok(())
    }

    fn apply_option(&mut self, apply_option: &str, value: &str) -> Result<Caveat> {
        match (apply_option, self.connections.last_mut()) {
            _ if apply_option.is_empty() || apply_option.starts_with('#') => Ok(None),
            ("connection", _) => {
                let name = value
                    .split_whitespace()
                    .next()
                    .context("missing name")?
                    .to_owned();
                ensure!(
                    self.connections.iter().all(|other| other.name != name),
                    "the name is already defined"
                );
                let keys = Keys::from([("version", json!("3.1.1"))]);
                self.connections.push(Connection {
                    name,
                    keys,
                    ..Connection::default()
                });
                Ok(None)
            }
            ("include_dir", _) => Ok(Some("not followed; pass its files as further arguments")),
            (_, Some(connection)) => connection.apply_option(apply_option, value),
            (_, None) => Ok(None),
        }
    }

    fn render_yaml(&mut self) -> Result<String> {
        let mut lines = vec!["bridges:".to_owned()];
        for connection in &mut self.connections {
            let name = json!(connection.name);
            ensure!(
                connection.keys.contains_key("address"),
                "connection {name} has no address"
            );
            if connection.topics.is_empty() {
                self.warnings.push(format!(
                    "connection {name}: left out, because it has no supported topic"
                ));
                continue;
            }
            self.warnings.extend(
                connection
                    .convert_notifications()
                    .map(|caveat| format!("connection {name}: {caveat}")),
            );
            lines.push(format!("  - name: {name}"));
            lines.extend(
                connection
                    .keys
                    .iter()
                    .map(|(key, value)| format!("    {key}: {value}")),
            );
            lines.extend(
                connection
                    .tls
                    .iter()
                    .map(|tls| format!("    tls: {}", flow_mapping(tls))),
            );
            lines.push("    topics:".to_owned());
            lines.extend(
                connection
                    .topics
                    .iter()
                    .map(|topic| format!("      - {}", flow_mapping(topic))),
            );
        }
        ensure!(lines.len() > 1, "found no connection block to convert");
        Ok(lines.join("\n") + "\n")
    }
}

impl Connection {
    fn apply_option(&mut self, option: &str, value: &str) -> Result<Caveat> {
        ensure!(!value.is_empty(), "missing value");
        let (key, value) = match (option, value) {
            ("address" | "addresses", _) => return self.set_address(value),
            ("topic", _) => return self.add_topic(value),
            ("bridge_protocol_version", "mqttv50") => ("version", json!("5")),
            ("bridge_protocol_version", "mqttv311") => ("version", json!("3.1.1")),
            ("remote_clientid" | "clientid", _) => ("client_id", json!(value)),
            ("remote_username" | "username", _) => ("user", json!(value)),
            ("remote_password" | "password", _) => ("password", json!(value)),
            ("notification_topic", _) => ("state_topic", json!(value)),
            ("cleansession", _) => ("clean_start", json!(parse_bool(value)?)),
            ("try_private", _) => ("bridge_flag", json!(parse_bool(value)?)),
            ("bridge_outgoing_retain", _) => ("remote_retain", json!(parse_bool(value)?)),
            ("keepalive_interval", _) => (
                "keep_alive",
                json!(format!("{}s", parse_number(value)?.clamp(5, 18 * 3_600))),
            ),
            // MQTT's value for a session that never expires.
            ("bridge_session_expiry_interval", "4294967295") => ("session_expiry", json!("off")),
            ("bridge_session_expiry_interval", _) => (
                "session_expiry",
                json!(format!("{}s", parse_number(value)?.min(10_000 * 3_600))),
            ),
            ("bridge_max_packet_size", size) if size != "0" => (
                "max_packet",
                json!(format!("{}B", parse_number(value)?.min(256 << 20))),
            ),
            ("start_type", "once") => ("max_attempts", json!(1)),
            _ => return self.apply_other_option(option, value),
        };
        self.keys.insert(key, value);
        Ok(None)
    }

    fn apply_other_option(&mut self, option: &str, value: &str) -> Result<Caveat> {
        let mut tls = |key| drop(self.tls.get_or_insert_default().insert(key, json!(value)));
        match option {
            "bridge_cafile" => tls("ca_file"),
            "bridge_certfile" => tls("cert_file"),
            "bridge_keyfile" => tls("key_file"),
            "notifications" => self.notifications_disabled = !parse_bool(value)?,
            "notifications_local_only" => self.notifies_only_locally = parse_bool(value)?,
            "bridge_tls_use_os_certs" if !parse_bool(value)? => {}
            // These options imply TLS. Enable it even if the option is unsupported, so that the bridge does not fall back to
            // plaintext.
            "bridge_tls_use_os_certs" | "bridge_capath" | "bridge_psk" | "bridge_identity" => {
                self.tls.get_or_insert_default();
                return Ok(caveat(option, value));
            }
            _ => return Ok(caveat(option, value)),
        }
        Ok(None)
    }

    fn set_address(&mut self, value: &str) -> Result<Caveat> {
        let mut addresses = value.split_whitespace().take_while(|word| !word.starts_with('#'));
        let first = addresses.next().context("missing value")?;
        // Mosquitto's default port is the same with TLS, and its IPv6 addresses have no brackets.
        let (host, port) = first.rsplit_once(':').unwrap_or((first, "1883"));
        ensure!(
            !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0),
            "expected HOST or HOST:PORT"
        );
        let address = if host.contains(':') && !host.starts_with('[') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        };
        self.keys.insert("address", json!(address));
        Ok(addresses
            .next()
            .map(|_| "fallback addresses are unsupported; only the first is used"))
    }

    fn add_topic(&mut self, value: &str) -> Result<Caveat> {
        let words = split_words(value)?;
        let word = |at: usize, default| words.get(at).copied().unwrap_or(default);
        let direction = word(1, "out").to_ascii_lowercase();
        let qos = parse_number(word(2, "0"))?;
        ensure!(
            matches!(&*direction, "in" | "out" | "both"),
            "the direction must be in, out or both"
        );
        ensure!(qos <= 2, "the QoS must be 0, 1 or 2");
        let mut filter = word(0, "");
        let mut local = word(3, "");
        let mut remote = word(4, "");
        if filter.is_empty() {
            // With an empty pattern, the two prefixes are complete topic names, so their common suffix serves as the filter.
            let mut endings = local.char_indices().map(|(at, _)| &local[at..]);
            let Some(ending) = endings.find(|ending| remote.ends_with(ending)) else {
                return Ok(Some(
                    "renaming a whole topic is unsupported unless both names end alike; left out",
                ));
            };
            (filter, local, remote) = (
                ending,
                &local[..local.len() - ending.len()],
                &remote[..remote.len() - ending.len()],
            );
        }
        let texts = [
            ("filter", filter),
            ("direction", &*direction),
            ("local_prefix", local),
            ("remote_prefix", remote),
        ];
        let given = texts.into_iter().filter(|(_, text)| !text.is_empty());
        self.topics.push(
            given
                .map(|(key, text)| (key, json!(text)))
                .chain([("qos", json!(qos))])
                .collect(),
        );
        Ok(None)
    }

    fn convert_notifications(&mut self) -> Caveat {
        if self.notifications_disabled || self.notifies_only_locally {
            self.keys.remove("state_topic");
        } else if !self.keys.contains_key("state_topic") {
            let Some(id) = self.keys.get("client_id").and_then(Value::as_str) else {
                return Some(
                    "notifications: their default topic depends on the host name; set state_topic to keep them",
                );
            };
            self.keys
                .insert("state_topic", json!(format!("$SYS/broker/connection/{id}/state")));
        }
        (!self.notifications_disabled).then_some(
            "notifications: the local topic is now $SYS/broker/connection/NAME/state, with the bridge's name",
        )
    }
}

fn caveat(option: &str, value: &str) -> Caveat {
    Some(match (option, value) {
        ("bridge_insecure" | "bridge_require_ocsp" | "round_robin" | "local_cleansession", "false")
        | ("bridge_attempt_unsubscribe", "true")
        | ("bridge_tls_use_os_certs", _)
        | ("bridge_max_packet_size", "0")
        | ("bridge_tls_version", "tlsv1.2")
        | ("start_type", "automatic") => return None,
        ("bridge_insecure", _) => {
            "unsupported; set tls.server_name, or put the peer's own certificate in tls.ca_file"
        }
        ("bridge_capath", _) => "unsupported; the system's authorities apply unless tls.ca_file is set",
        ("bridge_psk" | "bridge_identity", _) => "pre-shared keys are unsupported; use certificates",
        ("bridge_tls_version", _) => "unsupported; TLS 1.2 and 1.3 are offered",
        ("bridge_protocol_version", _) => "this version is unsupported; using 3.1.1",
        ("restart_timeout", _) => "unsupported; retries back off from 1 s to 1 minute",
        ("start_type" | "idle_timeout" | "threshold", _) => {
            "lazy bridges are unsupported; the bridge stays connected"
        }
        ("local_username" | "local_password" | "local_clientid", _) => {
            "unsupported; account and topics decide what a bridge can reach"
        }
        ("round_robin" | "local_cleansession", _) => "unsupported",
        _ if option.starts_with("bridge_") => "unsupported",
        _ => "not a bridge option; ignored",
    })
}

/// Splits at whitespace outside double quotes, up to a comment.
fn split_words(mut rest: &str) -> Result<Vec<&str>> {
    let mut words = Vec::new();
    while !rest.is_empty() && (words.is_empty() || !rest.starts_with('#')) {
        let (word, after) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').context("missing closing quote")?,
            None => rest.split_once(char::is_whitespace).unwrap_or((rest, "")),
        };
        words.push(word);
        rest = after.trim_start();
    }
    Ok(words)
}

fn parse_bool(value: &str) -> Result<bool> {
    match value.split_whitespace().next() {
        Some("true" | "1") => Ok(true),
        Some("false" | "0") => Ok(false),
        _ => bail!("expected true or false"),
    }
}

fn parse_number(value: &str) -> Result<u32> {
    value
        .split_whitespace()
        .next()
        .and_then(|word| word.parse().ok())
        .context("expected a number")
}

/// Formats `keys` as a YAML flow mapping. JSON scalars are valid YAML.
fn flow_mapping(keys: &Keys) -> String {
    let pairs: Vec<_> = keys
        .iter()
        .map(|(key, value)| format!("{key}: {value}"))
        .collect();
    format!("{{{}}}", pairs.join(", "))
}
