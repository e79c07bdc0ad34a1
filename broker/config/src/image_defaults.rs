//! Variables that replace built-in defaults, for container images. Unlike the variables of keys, they yield to the file.

use std::path::PathBuf;

use crate::options::Options;

/// Replaces the default of `data_dir`.
const DATA_DIR: &str = "MAINSTEM_DEFAULT_DATA_DIR";
/// Replaces the default of every listener's `host`.
const HOST: &str = "MAINSTEM_DEFAULT_HOST";

pub const VARIABLES: [&str; 2] = [DATA_DIR, HOST];

fn value<'a>(environment: &'a [(String, String)], variable: &str) -> Option<&'a String> {
    let (_, text) = environment.iter().find(|(name, _)| name == variable)?;
    (!text.is_empty()).then_some(text)
}

/// Call it before the sources are read.
pub fn set_data_dir(environment: &[(String, String)], options: &mut Options) {
    if let Some(dir) = value(environment, DATA_DIR) {
        options.data_dir = PathBuf::from(dir);
    }
}

/// Call it after the sources are read, because they decide which listeners exist.
pub fn set_missing_hosts(environment: &[(String, String)], options: &mut Options) {
    let Some(default) = value(environment, HOST) else {
        return;
    };
    options.admin.default_host.clone_from(default);

    let mut hosts = vec![
        &mut options.mqtt.host,
        &mut options.stomp.host,
        &mut options.amqp.host,
        &mut options.kafka.host,
    ];
    hosts.extend(options.kafka.external.as_mut().map(|external| &mut external.host));
    hosts.extend(options.http.iter_mut().map(|http| &mut http.host));
    for host in hosts {
        host.get_or_insert_with(|| default.clone());
    }

    let websockets = [
        &mut options.nats.websocket,
        &mut options.mqtt.websocket,
        &mut options.stomp.websocket,
    ];
    let mut addrs = vec![&mut options.nats.listen];
    addrs.extend(
        websockets
            .into_iter()
            .flatten()
            .map(|websocket| &mut websocket.listen),
    );
    addrs.extend(&mut options.leaf.listen);
    for addr in addrs {
        if addr.host.is_empty() {
            addr.host.clone_from(default);
        }
    }
}
