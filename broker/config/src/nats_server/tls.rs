//! The `tls` block: certificate, key, and client certificate verification.

use std::path::{Path, PathBuf};

use mainstem_net::config::{HandshakeFirst, TlsConfig};
use mainstem_net::tls::server_config;
use mainstem_text::duration;
use nats_conf::{Node, Value};

use super::files;
use super::reading::{ReadResult, Report, array_or, error_at, go_type, map, seconds};

/// Cipher suites that nats-server accepts. The listener always offers those with forward secrecy and authenticated encryption,
/// regardless of the file.
pub(super) const CIPHER_SUITES: [&str; 13] = [
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Cipher suites that nats-server accepts only with `allow_insecure_cipher_suites`. They are never offered here.
const INSECURE_CIPHER_SUITES: [&str; 12] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

pub(super) const CURVES: [&str; 5] = ["X25519MLKEM768", "X25519", "CurveP256", "CurveP384", "CurveP521"];

/// Default TLS handshake timeout.
pub(super) const DEFAULT_TIMEOUT_MS: u64 = 2_000;

/// With `handshake_first: auto`, how long to wait for a ClientHello before sending INFO in plaintext.
const AUTO_FALLBACK_MS: u64 = 50;

/// A `tls` block.
#[derive(Clone, Debug, Default)]
pub(super) struct Tls {
    pub config: TlsConfig,
    /// Handshake timeout; 0: the default.
    pub timeout_seconds: f64,
    /// The block's location in the file, for errors.
    pub location: String,
    /// The client port's `connection_rate_limit`; 0: no limit.
    pub handshakes_per_second: u32,
    is_client_port: bool,
    insecure_suites: Vec<&'static str>,
    insecure_suites_allowed: bool,
}

/// Reads a block and checks its files. The certificate may be missing here: see [`Tls::for_listener`].
pub(super) fn read_block(node: &Node, report: &mut Report) -> ReadResult<Tls> {
    read(node, false, report)
}

/// Like [`read_block`], for the top-level block. Flags can supply its certificate.
pub(super) fn read_client_block(node: &Node, report: &mut Report) -> ReadResult<Tls> {
    read(node, true, report)
}

fn read(node: &Node, is_client_port: bool, report: &mut Report) -> ReadResult<Tls> {
    let mut tls = Tls {
        is_client_port,
        location: node.at.to_string(),
        ..Tls::default()
    };
    let keys = map(node)?;
    for (written, node) in keys.iter() {
        tls.read_key(&written.to_lowercase(), written, node, report)?;
    }
    if !tls.insecure_suites_allowed && !tls.insecure_suites.is_empty() {
        let suites = tls.insecure_suites.join(", ");
        let reason = "insecure cipher suites configured without 'allow_insecure_cipher_suites' option set";
        return Err(error_at(node, format_args!("{reason}: {suites}")));
    }
    tls.config.timeout_ms = duration::seconds_to_ms(tls.timeout_seconds);
    check_files(&tls.config).map_err(|reason| error_at(node, reason))?;
    Ok(tls)
}

/// Loads the certificate, key and CAs as a listener would. Errors use nats-server's wording.
pub(super) fn check_files(config: &TlsConfig) -> Result<(), String> {
    let cert = &config.cert_file;
    let key = &config.key_file;
    let is_set = |path: &Path| !path.as_os_str().is_empty();
    match (is_set(cert), is_set(key)) {
        (true, false) => return Err("missing 'key_file' in TLS configuration".into()),
        (false, true) => return Err("missing 'cert_file' in TLS configuration".into()),
        _ => {}
    }
    for (path, what) in [(cert, "certificate"), (key, "key")]
        .into_iter()
        .filter(|(path, _)| is_set(path))
    {
        let context = "error parsing X509 certificate/key pair";
        if !files::has_pem(path).map_err(|error| format!("{context}: {error}"))? {
            return Err(format!(
                "{context}: tls: failed to find any PEM data in {what} input"
            ));
        }
    }
    match &config.ca_file {
        Some(path) if !files::has_pem(path)? => return Err("failed to parse root ca certificate".into()),
        _ => {}
    }
    if !is_set(cert) {
        return Ok(());
    }
    server_config(config)
        .map(drop)
        .map_err(|error| match error.setting() {
            "cert_file" | "key_file" => format!("error parsing X509 certificate/key pair: {error}"),
            _ => error.to_string(),
        })
}

impl Tls {
    /// Returns the final configuration for a listener, with defaults applied.
    ///
    /// # Errors
    /// There is no certificate, so every handshake would fail.
    pub fn for_listener(mut self) -> Result<TlsConfig, String> {
        if self.config.cert_file.as_os_str().is_empty() {
            return Err(format!(
                "{}: a listener needs 'cert_file' and 'key_file'",
                self.location
            ));
        }
        if self.config.timeout_ms == 0 {
            self.config.timeout_ms = DEFAULT_TIMEOUT_MS;
        }
        Ok(self.config)
    }

    fn read_key(&mut self, key: &str, written: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
        match key {
            "cert_file" => self.config.cert_file = read_path(key, node)?,
            "key_file" => self.config.key_file = read_path(key, node)?,
            "ca_file" => self.config.ca_file = Some(read_path(key, node)?),
            "verify" => self.config.verify = read_bool(key, node)?,
            "verify_and_map" => {
                self.config.verify_and_map = read_bool(key, node)?;
                self.config.verify |= self.config.verify_and_map;
            }
            "insecure" => {
                read_bool(key, node)?;
            }
            "verify_cert_and_check_known_urls" => {
                if read_bool(key, node)? {
                    report.refuse(node, key);
                }
            }
            "allow_insecure_cipher_suites" => self.insecure_suites_allowed = read_bool(key, node)?,
            "cipher_suites" => self.read_cipher_suites(node, report)?,
            "curve_preferences" => check_curve_preferences(node, report)?,
            "timeout" => self.timeout_seconds = seconds("tls", node)?,
            "connection_rate_limit" => match node.value {
                Value::Integer(..=0) => {}
                Value::Integer(limit) if self.is_client_port => {
                    self.handshakes_per_second = u32::try_from(limit).unwrap_or(u32::MAX);
                }
                Value::Integer(_) => {
                    report.refuse(node, "connection_rate_limit outside the top-level tls block")
                }
                _ => {
                    return Err(error_at(
                        node,
                        "error parsing tls config, 'connection_rate_limit' wrong type",
                    ));
                }
            },
            "pinned_certs" => self.config.pinned_certs = pinned_certs(node)?,
            "handshake_first" | "first" | "immediate" => {
                self.config.handshake_first = handshake_first(written, node)?
            }
            "ocsp_peer" if node.value == Value::Bool(false) => {}
            "ocsp_peer" => report.refuse(node, "checking client certificates by OCSP"),
            "certs" | "certificates" => self.read_certificates(node)?,
            "min_version" => self.config.min_version = Some(min_version(node)?),
            "cert_store" => return Err(error_at(node, "cert store type not implemented")),
            "cert_match_by" | "cert_match" | "ca_certs_match" | "cert_match_skip_invalid" => {
                report.warn_unsupported(node, "a certificate store");
            }
            _ => {
                return Err(error_at(
                    node,
                    format_args!("error parsing tls config, unknown field {written:?}"),
                ));
            }
        }
        Ok(())
    }

    fn read_cipher_suites(&mut self, node: &Node, report: &mut Report) -> ReadResult<()> {
        for suite in read_string_array(node, "cipher_suites")? {
            let (node, name) = suite?;
            if let Some(insecure) = INSECURE_CIPHER_SUITES.iter().find(|known| **known == name) {
                self.insecure_suites.push(insecure);
            } else if !CIPHER_SUITES.contains(&name) {
                return Err(error_at(node, format_args!("unrecognized cipher {name}")));
            }
        }
        report.warn_unsupported(node, "cipher suite selection (all offered suites are strong)");
        Ok(())
    }

    /// Reads a list of certificate and key pairs. Only one pair is supported.
    fn read_certificates(&mut self, node: &Node) -> ReadResult<()> {
        let pairs = array_or(node, "error parsing certificates config: unsupported type %T")?;
        for (index, node) in pairs.iter().enumerate() {
            if index > 0 {
                return Err(error_at(node, "more than one certificate is not supported"));
            }
            let Value::Map(pair) = &node.value else {
                let found = go_type(&node.value);
                let reason = format!("error parsing certificates config: unsupported type {found}");
                return Err(error_at(node, reason));
            };
            for (key, node) in pair.iter() {
                match key {
                    "cert_file" => self.config.cert_file = read_path(key, node)?,
                    "key_file" => self.config.key_file = read_path(key, node)?,
                    _ => {
                        let reason = format!("error parsing tls certs config, unknown field {key:?}");
                        return Err(error_at(node, reason));
                    }
                }
            }
        }
        Ok(())
    }
}

fn read_path(key: &str, node: &Node) -> ReadResult<PathBuf> {
    match &node.value {
        Value::String(path) => Ok(path.into()),
        _ => Err(error_at(
            node,
            format_args!("error parsing tls config, expected '{key}' to be filename"),
        )),
    }
}

fn read_bool(key: &str, node: &Node) -> ReadResult<bool> {
    match node.value {
        Value::Bool(on) => Ok(on),
        _ => Err(error_at(
            node,
            format_args!("error parsing tls config, expected '{key}' to be a boolean"),
        )),
    }
}

/// Reads a non-empty array of strings.
fn read_string_array<'n>(
    node: &'n Node,
    key: &str,
) -> ReadResult<impl Iterator<Item = ReadResult<(&'n Node, &'n str)>>> {
    let nodes = array_or(
        node,
        "interface conversion: interface {} is %T, not []interface {}",
    )?;
    if nodes.is_empty() {
        return Err(error_at(
            node,
            format_args!("error parsing tls config, '{key}' cannot be empty"),
        ));
    }
    Ok(nodes
        .iter()
        .map(|node| super::reading::text(node).map(|name| (node, name))))
}

fn check_curve_preferences(node: &Node, report: &mut Report) -> ReadResult<()> {
    for curve in read_string_array(node, "curve_preferences")? {
        let (node, name) = curve?;
        if !CURVES.contains(&name) {
            return Err(error_at(
                node,
                format_args!("unrecognized curve preference {name}"),
            ));
        }
    }
    report.warn_unsupported(node, "curve selection");
    Ok(())
}

fn pinned_certs(node: &Node) -> ReadResult<Vec<String>> {
    let what = "hex-encoded sha256 of DER encoded SubjectPublicKeyInfo";
    let nodes = array_or(
        node,
        &format!("error parsing tls config, expected 'pinned_certs' to be a list of {what}"),
    )?;
    let pin = |node| {
        let pin = super::reading::text(node)?.to_lowercase();
        if pin.len() == 64 && pin.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(pin);
        }
        let reason = format!("error parsing tls config, 'pinned_certs' key {pin} does not look like {what}");
        Err(error_at(node, reason))
    };
    nodes.iter().map(pin).collect()
}

fn handshake_first(key: &str, node: &Node) -> ReadResult<HandshakeFirst> {
    match &node.value {
        Value::Bool(true) => Ok(HandshakeFirst::Always),
        Value::Bool(false) => Ok(HandshakeFirst::Never),
        Value::String(word) => match word.to_lowercase().as_str() {
            "true" | "on" => Ok(HandshakeFirst::Always),
            "false" | "off" => Ok(HandshakeFirst::Never),
            "auto" | "auto_fallback" => Ok(HandshakeFirst::Auto(AUTO_FALLBACK_MS)),
            _ => match duration::parse(word) {
                Ok(ns) if ns > 0 => Ok(HandshakeFirst::Auto(duration::to_ms(ns))),
                Ok(_) => Ok(HandshakeFirst::Always),
                Err(_) => Err(error_at(
                    node,
                    format_args!("field {key:?}'s value {word:?} is invalid"),
                )),
            },
        },
        other => {
            let found = go_type(other);
            Err(error_at(
                node,
                format_args!("field {key:?} should be a boolean or a string, got {found}"),
            ))
        }
    }
}

fn min_version(node: &Node) -> ReadResult<String> {
    let bad = |reason: String| error_at(node, format_args!("error parsing tls config: {reason}"));
    match &node.value {
        Value::String(version) => match version.as_str() {
            "1.2" | "1.3" => Ok(version.clone()),
            "1.0" | "1.1" => Err(bad(format!("unsupported TLS version: TLS {version}"))),
            _ => Err(bad(format!("unknown version: {version}"))),
        },
        other => Err(bad(format!(
            "'min_version' wrong type: {}",
            super::permissions::display_value(other)
        ))),
    }
}
