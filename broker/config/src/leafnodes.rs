//! Validates leaf node settings, for both YAML and nats-server configuration files.

use front_nats::leaf::RemoteConfig;
use nats_jwt::KeyPair;

pub fn check_urls(remote: &RemoteConfig) -> Result<(), &'static str> {
    let Some(first) = remote.urls.first() else {
        return Err("a remote needs at least one URL");
    };
    if remote
        .urls
        .iter()
        .any(|url| url.is_websocket != first.is_websocket)
    {
        return Err("a remote cannot mix WebSocket URLs with others");
    }
    Ok(())
}

/// Whether one of `others` has the name and account of `remote`, which identify it in metrics and across reloads.
pub fn is_name_taken(others: &[RemoteConfig], remote: &RemoteConfig) -> bool {
    let name = remote.display_name();
    others
        .iter()
        .any(|other| other.account == remote.account && other.display_name() == name)
}

pub fn is_user_seed(text: &str) -> bool {
    text.starts_with("SU") && KeyPair::from_seed(text).is_ok()
}
