//! Output of `--version`, `--help` and `--help_tls`.

use super::tls::{CIPHER_SUITES, CURVES};

/// Output of `--version`.
pub(super) const VERSION: &str = "nats-server: v2.14.5\n";

/// Output of `--help`, also printed after an invalid flag.
pub(super) const USAGE: &str = "
Usage: nats-server [options]

This is Mainstem in nats-server mode. Flags take one or two dashes and override the configuration file.

Server:
    -a, --addr, --net <host>          Host to bind to (default 0.0.0.0)
    -p, --port <port>                 Port for clients (default 4222; -1: any free port)
    -n, --name, --server_name <name>  Name of this server (default: its id)
        --client_advertise <address>  Address to advertise to clients
    -m, --http_port <port>            Port for monitoring
    -ms, --https_port <port>          Port for monitoring over TLS
    -c, --config <file>               Configuration file
    -t                                Check the configuration file and exit
    -P, --pid <file>                  File to write the process id to
        --ports_file_dir <dir>        Directory for the ports file
    -sl, --signal <signal>[=<pid>]    Send ldm, stop, quit, term, reopen or reload to a process, given by its PID
                                      or PID file, and exit

Log:
    -l, --log <file>                  File to log to
    -T, --logtime                     Timestamps (default true)
        --logtime_utc                 Timestamps in UTC
    -D, --debug                       Enable debug logging
    -V, --trace                       Trace the raw protocol
    -DV, -VV, -DVV                    Debug and trace; verbose trace; debug and verbose trace

Streams:
    -js, --jetstream                  Enable JetStream
    -sd, --store_dir <dir>            Storage directory

Authentication:
        --user <name> --pass <word>   User and password required for connections
        --auth <token>                Token required for connections

TLS:
        --tls                         Use TLS
        --tlscert <file>              Certificate
        --tlskey <file>               Private key
        --tlsverify                   Require client certificates
        --tlscacert <file>            CA certificates for verifying clients

Cluster:
        --cluster, --cluster_listen <url> Address that other servers connect to
        --cluster_name <name>         Cluster name; must match on all servers
        --routes <url,url>            Routes to other servers; may include this one
        --cluster_advertise <address> Address to advertise to other servers
        --no_advertise                Do not advertise cluster addresses to clients
        --connect_retries <number>    Ignored: routes are retried indefinitely

Other:
    -h, --help                        Show this help
    -v, --version                     Show the version
        --help_tls                    Show TLS help

";

/// Returns the output of `--help_tls`.
pub(super) fn tls() -> String {
    let list = |names: &[&str]| {
        names
            .iter()
            .map(|name| format!("    {name}\n"))
            .collect::<String>()
    };
    format!(
        "A tls block in the configuration file:\n\n    \
         tls {{\n        cert_file: \"server-cert.pem\"\n        key_file: \"server-key.pem\"\n        \
         ca_file: \"ca.pem\"\n        verify: true\n        verify_and_map: false\n        \
         handshake_first: false\n        min_version: \"1.2\"\n        timeout: \"2s\"\n    }}\n\n\
         Names that cipher_suites may list:\n{}\nNames that curve_preferences may list:\n{}",
        list(&CIPHER_SUITES),
        list(&CURVES)
    )
}
