//! Tests the default name of a node that has no `server_name` setting.

use anyhow::Result;
use mainstem_tests::binaries;
use mainstem_tests::server::Launch;

use super::support::Api;

#[test]
fn an_unnamed_node_shows_its_host_name() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, "")?;
    let server = launch.args(["--console-port", "0"]).start()?;
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")?;
    let overview = Api::new(&server)?.get("overview")?;
    assert_eq!(overview["node"], host.trim());
    assert_eq!(overview["nodes"][0]["name"], host.trim());
    Ok(())
}
