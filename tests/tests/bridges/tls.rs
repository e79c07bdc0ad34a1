//! Bridge TLS with the kinds of certificates that devices use: valid ones connect, and forged ones are refused.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use mainstem_tests::deadline::in_time;
use mainstem_tests::mqtt::Broker;
use mainstem_tests::process::Timed as _;
use mainstem_tests::watch;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

use crate::bridges::peer::{Mosquitto, bridge_yaml};

/// Script that generates the test certificates. Without extensions, OpenSSL before 3.2 issues X.509 version 1.
const CERTIFICATE_SCRIPT: &str = r#"
key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
own() { openssl req -x509 $key -keyout $1.key -out $1.crt -subj /CN=$2 ${3:+-addext "$3"}; }
sign() {
    echo "$4" > extensions
    openssl req $key -keyout $1.key -subj /CN=$2 |
        openssl x509 -req -CA $3.crt -CAkey $3.key -set_serial 1 -days ${5:-2} ${4:+-extfile extensions} > $1.crt
    cat $3.crt >> $1.crt
}
own ca authority; own impostor authority; own self device; own twin device
own limited limited "nameConstraints=permitted;DNS:example.com"
sign v1 localhost ca; sign v3 localhost ca basicConstraints=CA:FALSE
sign middle middle ca basicConstraints=CA:TRUE; sign chained localhost middle
sign other other ca; sign by-leaf localhost other; sign forged localhost impostor
sign named localhost ca subjectAltName=DNS:other; sign escaped localhost limited basicConstraints=CA:FALSE
sign expired localhost ca "" 0
"#;

/// Starts a bridge that trusts `trusted` against a peer with the certificate `server`. Returns the connection error, or an empty
/// string on success.
async fn tls_connection_error(directory: &Path, server: &str, trusted: &str) -> Result<String> {
    let dir = directory.display();
    let mosquitto = Mosquitto::start_with(&format!(
        "allow_anonymous true\ncafile {dir}/ca.crt\ncertfile {dir}/{server}.crt\nkeyfile {dir}/{server}.key\nrequire_certificate true"
    ))?;
    let keys = format!(
        "tls: {{ca_file: {dir}/{trusted}.crt, cert_file: {dir}/other.crt, key_file: {dir}/other.key, server_name: localhost}},"
    );
    let broker = Broker::start_with(&bridge_yaml(mosquitto.address(), &keys, "{filter: a}"))?;
    let bridgez = watch::until(&broker.server, "/bridgez", |bridgez| {
        bridgez["bridges"][0]["state"] == "connected" || bridgez["bridges"][0]["error"].is_string()
    })
    .await?;
    Ok(bridgez["bridges"][0]["error"]
        .as_str()
        .unwrap_or_default()
        .to_owned())
}

#[tokio::test]
async fn device_certificates_are_verified() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let output = Command::new("sh")
        .args(["-ec", CERTIFICATE_SCRIPT])
        .current_dir(&directory)
        .timed_output()?;
    ensure!(output.status.success(), "{output:?}");
    let expiry = tokio::time::sleep(std::time::Duration::from_secs(1));
    for (server, trusted) in [("self", "self"), ("v1", "ca"), ("v3", "ca"), ("chained", "ca")] {
        assert_eq!(
            tls_connection_error(directory.path(), server, trusted).await?,
            "",
            "{server}"
        );
    }
    expiry.await;
    for (server, trusted, expected) in [
        ("twin", "self", "invalid peer certificate"),
        ("other", "ca", "not valid for name"),
        ("named", "ca", "not valid for name"),
        ("by-leaf", "ca", "UnknownIssuer"),
        ("forged", "ca", "UnknownIssuer"),
        ("escaped", "limited", "UnknownIssuer"),
        ("expired", "ca", "Expired"),
    ] {
        let error = tls_connection_error(directory.path(), server, trusted).await?;
        assert!(error.contains(expected), "{server}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn an_empty_tls_section_enables_tls() -> Result<()> {
    const HANDSHAKE: u8 = 22;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let _broker = Broker::start_with(&format!(
        "bridges:\n- name: b\n  address: {address}\n  tls:\n  topics: [{{filter: a}}]\n"
    ))?;
    let (mut stream, _) = in_time(listener.accept()).await??;
    assert_eq!(in_time(stream.read_u8()).await??, HANDSHAKE);
    let error = format!("{:?}", Broker::start_with("mqtt:\n  tls:\n").err());
    assert!(error.contains("mqtt.tls"), "{error}");
    Ok(())
}
