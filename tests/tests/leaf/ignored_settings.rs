//! Tests the startup warnings about settings that change nats-server's behavior, but have no effect here.

use anyhow::Result;

use super::support::{await_log_count, start};

#[test]
fn each_ignored_setting_is_named_at_startup() -> Result<()> {
    let server = start(
        r#"feature_flags { js_ack_fc_v2: true }
        server_metadata { site: plant }
        max_closed_clients: 5
        no_fast_producer_stall: true
        no_system_account: true
        cluster { ping_max: 1 }"#,
    )?;
    for key in [
        "feature_flags",
        "server_metadata",
        "max_closed_clients",
        "no_fast_producer_stall",
        "no_system_account",
        "ping_max of routes",
    ] {
        await_log_count(&server, &format!("{key} is not supported"), 1)?;
    }
    Ok(())
}
