//! Tests of log formats, levels, and reconfiguration at run time.

#![allow(clippy::unwrap_used)]

use std::fs;

use tracing::subscriber::with_default;

use super::*;

/// Runs `log` with a logger that writes to a temporary file, and returns the file's contents.
fn capture_log(options: LogOptions, log: impl FnOnce(&LogHandle, &Path)) -> String {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let (subscriber, handle) = build(&LogOptions {
        file: Some(path.clone()),
        ..options
    })
    .unwrap();
    with_default(subscriber, || log(&handle, &path));
    handle.flush();
    fs::read_to_string(&path).unwrap_or_default()
}

fn log_at_every_level() {
    tracing::trace!("wire");
    tracing::debug!("detail");
    tracing::info!("notice");
    tracing::warn!("care");
    tracing::error!("wrong");
    crate::fatal!("end");
    tracing::debug!(target: "rustls", "of a library");
}

fn nats_server_options() -> LogOptions {
    LogOptions {
        format: LogFormat::NatsServer,
        time: false,
        debug: true,
        trace: true,
        ..LogOptions::default()
    }
}

#[test]
fn nats_server_format_matches_nats_server() {
    let pid = std::process::id();
    let text = capture_log(nats_server_options(), |_, _| log_at_every_level());
    let expected = [
        ("TRC", "wire"),
        ("DBG", "detail"),
        ("INF", "notice"),
        ("WRN", "care"),
        ("ERR", "wrong"),
    ];
    let mut expected: Vec<String> = expected
        .iter()
        .map(|(level, text)| format!("[{pid}] [{level}] {text}"))
        .collect();
    expected.push(format!("[{pid}] [FTL] end"));
    assert_eq!(text.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn nats_server_time_has_microseconds() {
    let options = LogOptions {
        time: true,
        utc: true,
        ..nats_server_options()
    };
    let text = capture_log(options, |_, _| tracing::info!("Server is ready"));
    let rest = text.strip_prefix(&format!("[{}] ", std::process::id())).unwrap();
    let shape: String = rest
        .chars()
        .map(|c| if c.is_ascii_digit() { '0' } else { c })
        .collect();
    assert_eq!(shape, "0000/00/00 00:00:00.000000 [INF] Server is ready\n");
}

#[test]
fn levels_and_filters_select_lines() {
    let levels = |options: LogOptions| {
        let options = LogOptions {
            format: LogFormat::NatsServer,
            time: false,
            ..options
        };
        let text = capture_log(options, |_, _| log_at_every_level());
        let codes = text
            .lines()
            .filter_map(|line| line.split(['[', ']']).nth(3))
            .collect::<Vec<_>>();
        codes.join(" ")
    };
    let default = LogOptions::default;
    assert_eq!(levels(default()), "INF WRN ERR FTL");
    assert_eq!(
        levels(LogOptions {
            debug: true,
            ..default()
        }),
        "DBG INF WRN ERR FTL"
    );
    assert_eq!(
        levels(LogOptions {
            trace: true,
            ..default()
        }),
        "TRC INF WRN ERR FTL"
    );
    assert_eq!(
        levels(LogOptions {
            level: LogLevel::Warn,
            ..default()
        }),
        "WRN ERR FTL"
    );
    assert_eq!(
        levels(LogOptions {
            level: LogLevel::Error,
            ..default()
        }),
        "ERR FTL"
    );
    assert_eq!(
        levels(LogOptions {
            filter: Some("warn".into()),
            debug: true,
            ..default()
        }),
        "WRN ERR FTL"
    );
    assert_eq!(
        levels(LogOptions {
            filter: Some("off,rustls=debug".into()),
            ..default()
        }),
        "DBG"
    );
}

#[test]
fn calls_to_a_stopped_group_are_errors_only_if_it_failed() {
    let text = capture_log(LogOptions::default(), |_, _| {
        for cause in ["raft stopped", "panicked", "when Write Log: disk failure"] {
            tracing::error!(target: "openraft::raft::raft_inner", "failed to send RaftMsg to RaftCore: Vote, error: {cause}");
        }
        tracing::error!(target: "openraft::raft::raft_inner", "response dropped without a reply while RaftCore is running");
    });
    assert_eq!(text.lines().count(), 3, "{text}");
    assert!(!text.contains("raft stopped"), "{text}");
}

#[test]
fn raft_heartbeat_warnings_are_suppressed() {
    let warned = |options: LogOptions| {
        let text = capture_log(options, |_, _| {
            tracing::warn!(target: "openraft::core", "a warning");
            tracing::error!(target: "openraft::core::heartbeat::worker", "a warning");
            tracing::error!(target: "openraft::core", "an error");
        });
        (text.contains("a warning"), text.contains("an error"))
    };
    assert_eq!(warned(LogOptions::default()), (false, true));
    let debug = LogOptions {
        debug: true,
        ..LogOptions::default()
    };
    assert_eq!(warned(debug), (true, true));
    let filter = LogOptions {
        filter: Some("warn".into()),
        ..LogOptions::default()
    };
    assert_eq!(warned(filter), (true, true));
}

#[test]
fn text_and_json_carry_fields() {
    let options = LogOptions {
        time: false,
        ..LogOptions::default()
    };
    let text = capture_log(options.clone(), |_, _| tracing::info!(port = 4222, "listening"));
    assert_eq!(text, " INFO listening port=4222\n");
    let json = capture_log(
        LogOptions {
            format: LogFormat::Json,
            ..options
        },
        |_, _| {
            tracing::info!(port = 4222, "listening \"here\"\n");
        },
    );
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["message"], "listening \"here\"\n");
    assert_eq!(json["port"], 4222);
    assert_eq!(json["level"], "INFO");
}

#[test]
fn json_time_is_rfc_3339() {
    let options = LogOptions {
        format: LogFormat::Json,
        utc: true,
        ..LogOptions::default()
    };
    let json = capture_log(options, |_, _| tracing::info!("x"));
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    let time: jiff::Timestamp = json["timestamp"].as_str().unwrap().parse().unwrap();
    assert!(time.as_second() > 0);
}

#[test]
fn reload_changes_level_format_and_file() {
    let dir = tempfile::tempdir().unwrap();
    let second = dir.path().join("second");
    let first = capture_log(
        LogOptions {
            debug: false,
            ..nats_server_options()
        },
        |log, path| {
            tracing::debug!("too early");
            let options = LogOptions {
                file: Some(path.to_owned()),
                ..nats_server_options()
            };
            log.reload(&options).unwrap();
            tracing::debug!("now");
            log.reload(&LogOptions {
                file: Some(second.clone()),
                format: LogFormat::Text,
                ..options
            })
            .unwrap();
            tracing::debug!("elsewhere");
            log.flush();
        },
    );
    assert_eq!(first, format!("[{}] [DBG] now\n", std::process::id()));
    assert!(fs::read_to_string(second).unwrap().ends_with("DEBUG elsewhere\n"));
}

#[test]
fn a_refused_reload_changes_nothing() {
    let text = capture_log(nats_server_options(), |log, path| {
        let file = Some(path.to_owned());
        let bad_file = LogOptions {
            file: Some("/nowhere/at/all".into()),
            ..nats_server_options()
        };
        let message = log.reload(&bad_file).unwrap_err().to_string();
        assert!(
            message.starts_with("cannot open the log file /nowhere/at/all: "),
            "{message}"
        );
        assert!(
            log.reload(&LogOptions {
                filter: Some("=!".into()),
                file,
                ..nats_server_options()
            })
            .is_err()
        );
        tracing::debug!("still here");
    });
    assert!(text.ends_with("[DBG] still here\n"));
}

#[test]
fn reopen_after_rotation_creates_a_new_file() {
    let text = capture_log(nats_server_options(), |log, path| {
        tracing::info!("old");
        log.flush();
        fs::rename(path, path.with_extension("1")).unwrap();
        assert!(log.reopen().unwrap());
        tracing::info!("new");
        log.flush();
        assert!(
            fs::read_to_string(path.with_extension("1"))
                .unwrap()
                .ends_with("old\n")
        );
    });
    assert!(text.ends_with("new\n") && !text.contains("old"));
}

#[test]
fn aliases_apply_at_startup_and_after_a_reload() {
    let filtered = |filter: &str| LogOptions {
        filter: Some(filter.into()),
        ..nats_server_options()
    };
    let log = |round: u8| {
        tracing::debug!(target: "front_jetstream::api", "jetstream {round}");
        tracing::debug!(target: "mainstem_monitoring::checks", "monitoring {round}");
        tracing::debug!(target: "front_http_common::serve", "common {round}");
    };
    let text = capture_log(filtered("front_nats=debug"), |handle, path| {
        log(1);
        let options = LogOptions {
            file: Some(path.to_owned()),
            ..filtered("mainstem_admin=debug")
        };
        handle.reload(&options).unwrap();
        log(2);
    });
    let messages: Vec<_> = text.lines().filter_map(|line| line.rsplit("] ").next()).collect();
    assert_eq!(messages, ["jetstream 1", "monitoring 2"]);
}
