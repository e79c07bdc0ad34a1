//! paho-mqtt, MQTT.js and mosquitto's commands: the checks of `tests/clients/README.md`.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use mainstem_tests::clients::{Client, check_mqtt, mosquitto};
use mainstem_tests::mqtt::{Broker, Version};
use mainstem_tests::process::Timed as _;

/// Runs the client's checks over TCP and over WebSocket, each against a fresh broker.
fn run_client_checks(client: Client, version: Version) -> Result<()> {
    for is_websocket in [false, true] {
        let broker = Broker::start()?;
        let url = if is_websocket {
            broker.websocket_url()?
        } else {
            format!("mqtt://{}", broker.address()?)
        };
        check_mqtt(client, &url, version)
            .with_context(|| format!("{url}; the broker wrote:\n{}", broker.server.log()))?;
    }
    Ok(())
}

#[test]
fn paho_speaks_3_1_1() -> Result<()> {
    run_client_checks(Client::Python, Version::V3_1_1)
}

#[test]
fn paho_speaks_5() -> Result<()> {
    run_client_checks(Client::Python, Version::V5)
}

#[test]
fn mqtt_js_speaks_3_1_1() -> Result<()> {
    run_client_checks(Client::Node, Version::V3_1_1)
}

#[test]
fn mqtt_js_speaks_5() -> Result<()> {
    run_client_checks(Client::Node, Version::V5)
}

fn run(command: &mut Command) -> Result<String> {
    let output = command.stdin(Stdio::null()).timed_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {stderr}");
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn mosquitto_sub_gets_what_mosquitto_pub_sends() -> Result<()> {
    let broker = Broker::start()?;
    for version in ["mqttv31", "mqttv311", "mqttv5"] {
        let command = |program, arguments: &[&str]| {
            let mut command = mosquitto(program, broker.address()?)?;
            run(command.args(["-V", version, "-q", "1"]).args(arguments))
        };
        // Create a persistent session before publishing. It receives all messages when it reconnects.
        let session = ["-i", version, "-c", "-t", "a/+"];
        command("mosquitto_sub", &[&session[..], &["-E"]].concat())?;
        for payload in ["1", "2"] {
            command("mosquitto_pub", &["-t", "a/b", "-m", payload])?;
        }
        let take = ["-C", "2", "-W", "30", "-F", "%t %p"];
        let got = command("mosquitto_sub", &[&session[..], &take].concat())?;
        assert_eq!(got, "a/b 1\na/b 2\n", "{version}");
    }
    Ok(())
}
