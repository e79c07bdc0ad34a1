//! Runs the stomp.py and stompjs checks described in `tests/clients/README.md`.

use anyhow::{Context, Result};
use mainstem_tests::clients::{Client, check_stomp};
use mainstem_tests::stomp::{address, start, start_balanced_cluster};

fn check_stomp_py(version: &str) -> Result<()> {
    let server = start("")?;
    let url = format!("stomp://{}", address(&server)?);
    check_stomp(&url, version).with_context(|| format!("the broker wrote:\n{}", server.log()))
}

#[test]
fn stomp_py_speaks_1_0() -> Result<()> {
    check_stomp_py("1.0")
}

#[test]
fn stomp_py_speaks_1_1() -> Result<()> {
    check_stomp_py("1.1")
}

#[test]
fn stomp_py_speaks_1_2() -> Result<()> {
    check_stomp_py("1.2")
}

#[test]
fn stomp_py_speaks_over_websocket() -> Result<()> {
    let server = start("")?;
    let url = format!("ws://{}", server.address("stomp_websocket")?);
    check_stomp(&url, "1.2").with_context(|| format!("the broker wrote:\n{}", server.log()))
}

#[test]
fn stomp_py_works_on_three_nodes() -> Result<()> {
    let nodes = start_balanced_cluster()?;
    check_stomp(&format!("stomp://{}", address(&nodes[2])?), "1.2")
}

#[test]
fn stompjs_works_on_one_node_and_on_three() -> Result<()> {
    for nodes in [vec![start("")?], start_balanced_cluster()?] {
        Client::Node.run_checks(
            "stomp",
            &[format!("ws://{}", nodes[0].address("stomp_websocket")?)],
            &["work"],
        )?;
    }
    Ok(())
}
