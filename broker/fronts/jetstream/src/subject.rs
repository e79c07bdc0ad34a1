//! Parses JetStream API subjects into operations and their operands.

use mainstem_core::subject::tokens;

use super::backup::Transfer;

/// Prefix of every API subject.
pub const PREFIX: &str = "$JS.API.";

/// Subject filters served to ordinary accounts. Any other subject under [`PREFIX`] gets an error.
pub(crate) const ACCOUNT_SUBJECTS: &[&str] = &[
    "INFO",
    "STREAM.CREATE.*",
    "STREAM.UPDATE.*",
    "STREAM.NAMES",
    "STREAM.LIST",
    "STREAM.INFO.*",
    "STREAM.DELETE.*",
    "STREAM.PURGE.*",
    "STREAM.SNAPSHOT.*",
    "STREAM.RESTORE.*",
    "BACKUP.CREATE",
    "BACKUP.RESTORE",
    "STREAM.IMPORT.*",
    "STREAM.MSG.GET.*",
    "STREAM.MSG.DELETE.*",
    "STREAM.LEADER.STEPDOWN.*",
    "STREAM.PEER.REMOVE.*",
    "CONSUMER.CREATE.*",
    "CONSUMER.CREATE.*.>",
    "CONSUMER.DURABLE.CREATE.*.*",
    "CONSUMER.NAMES.*",
    "CONSUMER.LIST.*",
    "CONSUMER.INFO.*.*",
    "CONSUMER.DELETE.*.*",
    "CONSUMER.PAUSE.*.*",
    "CONSUMER.RESET.*.*",
    "CONSUMER.UNPIN.*.*",
    "CONSUMER.LEADER.STEPDOWN.*.*",
    "CONSUMER.MSG.NEXT.*.*",
    "DIRECT.GET.*",
    "DIRECT.GET.*.>",
];

/// Subject filters served to the system account.
pub(crate) const SYSTEM_SUBJECTS: &[&str] = &[
    "META.LEADER.STEPDOWN",
    "SERVER.REMOVE",
    "NODE.*",
    "BACKUP.CREATE",
    "BACKUP.RESTORE",
];

/// Whether the admin handler of another frontend serves this subject.
pub(crate) fn is_admin_route(subject: &[u8]) -> bool {
    let family = subject
        .strip_prefix(PREFIX.as_bytes())
        .and_then(|route| tokens(route).next());
    matches!(family, Some(b"ADMIN" | b"AMQP" | b"KAFKA" | b"MQTT" | b"TOPIC"))
}

/// An API operation, with operands borrowed from the subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op<'a> {
    AccountInfo,
    StreamCreate {
        stream: &'a str,
    },
    StreamUpdate {
        stream: &'a str,
    },
    StreamImport {
        stream: &'a str,
    },
    StreamNames,
    StreamList,
    StreamInfo {
        stream: &'a str,
    },
    StreamDelete {
        stream: &'a str,
    },
    StreamPurge {
        stream: &'a str,
    },
    MessageGet {
        stream: &'a str,
    },
    MessageDelete {
        stream: &'a str,
    },
    ConsumerCreate(ConsumerSubject<'a>),
    ConsumerNames {
        stream: &'a str,
    },
    ConsumerList {
        stream: &'a str,
    },
    ConsumerInfo {
        stream: &'a str,
        consumer: &'a str,
    },
    ConsumerDelete {
        stream: &'a str,
        consumer: &'a str,
    },
    ConsumerControl {
        verb: ControlVerb,
        stream: &'a str,
        consumer: &'a str,
    },
    /// Transfers the leadership of the stream's group.
    StreamStepDown {
        stream: &'a str,
    },
    ConsumerStepDown {
        stream: &'a str,
        consumer: &'a str,
    },
    /// Transfers the leadership of the metadata group.
    MetaStepDown,
    /// Moves the stream's replica off a node.
    StreamPeerRemove {
        stream: &'a str,
    },
    /// Removes a node from the cluster.
    ServerRemove,
    /// Node administration, a Mainstem extension.
    Nodes(NodeVerb),
    /// A backup or restore.
    Transfer(Transfer<'a>),
    /// A pull request.
    Next {
        stream: &'a str,
        consumer: &'a str,
    },
    /// A direct get whose selector is in the body.
    DirectGet {
        stream: &'a str,
    },
    DirectGetLast {
        stream: &'a str,
        subject: &'a str,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ControlVerb {
    Pause,
    Reset,
    Unpin,
}

/// Node administration verbs. nats-server has none of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeVerb {
    List,
    Add,
    Drain,
    Remove,
    Rebalance,
    Maintenance,
}

impl NodeVerb {
    fn parse(verb: &str) -> Option<Self> {
        Some(match verb {
            "LIST" => Self::List,
            "ADD" => Self::Add,
            "DRAIN" => Self::Drain,
            "REMOVE" => Self::Remove,
            "REBALANCE" => Self::Rebalance,
            "MAINTENANCE" => Self::Maintenance,
            _ => return None,
        })
    }
}

/// The three subject forms that create a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConsumerSubject<'a> {
    /// `CONSUMER.CREATE.<stream>`
    Ephemeral { stream: &'a str },
    /// `CONSUMER.DURABLE.CREATE.<stream>.<durable>`
    Durable { stream: &'a str, durable: &'a str },
    /// `CONSUMER.CREATE.<stream>.<name>[.<filter>]`
    Named {
        stream: &'a str,
        name: &'a str,
        filter: Option<&'a str>,
    },
}

impl<'a> ConsumerSubject<'a> {
    pub(crate) fn stream(&self) -> &'a str {
        match *self {
            Self::Ephemeral { stream } | Self::Durable { stream, .. } | Self::Named { stream, .. } => stream,
        }
    }
}

impl<'a> Op<'a> {
    /// Parses a subject without its [`PREFIX`].
    pub(crate) fn parse(subject: &'a str) -> Option<Self> {
        // The fifth part keeps the remaining tokens: a filter, or a message's subject.
        let mut parts = subject.splitn(5, '.');
        let mut next = || parts.next();
        let op = match (next()?, next(), next(), next(), next()) {
            ("INFO", None, ..) => Self::AccountInfo,
            ("STREAM", Some("NAMES"), None, ..) => Self::StreamNames,
            ("STREAM", Some("LIST"), None, ..) => Self::StreamList,
            ("STREAM", Some(verb), Some(stream), None, _) => Self::parse_stream_verb(verb, stream)?,
            ("STREAM", Some("MSG"), Some("GET"), Some(stream), None) => Self::MessageGet { stream },
            ("STREAM", Some("MSG"), Some("DELETE"), Some(stream), None) => Self::MessageDelete { stream },
            ("STREAM", Some("LEADER"), Some("STEPDOWN"), Some(stream), None) => {
                Self::StreamStepDown { stream }
            }
            ("STREAM", Some("PEER"), Some("REMOVE"), Some(stream), None) => Self::StreamPeerRemove { stream },
            ("SERVER", Some("REMOVE"), None, ..) => Self::ServerRemove,
            ("BACKUP", Some(verb @ ("CREATE" | "RESTORE")), None, ..) => Self::Transfer(Transfer {
                is_restore: verb == "RESTORE",
                stream: None,
            }),
            ("NODE", Some(verb), None, ..) => Self::Nodes(NodeVerb::parse(verb)?),
            ("META", Some("LEADER"), Some("STEPDOWN"), None, _) => Self::MetaStepDown,
            ("CONSUMER", Some("CREATE"), Some(stream), name, filter) => Self::ConsumerCreate(match name {
                None => ConsumerSubject::Ephemeral { stream },
                Some(name) => ConsumerSubject::Named { stream, name, filter },
            }),
            ("CONSUMER", Some("NAMES"), Some(stream), None, _) => Self::ConsumerNames { stream },
            ("CONSUMER", Some("LIST"), Some(stream), None, _) => Self::ConsumerList { stream },
            ("CONSUMER", Some(verb), Some(a), Some(b), None) => Self::parse_consumer_verb(verb, a, b)?,
            ("CONSUMER", Some(verb), Some(noun), Some(stream), Some(consumer)) => {
                Self::parse_consumer_verb_pair(verb, noun, stream, consumer)?
            }
            ("DIRECT", Some("GET"), Some(stream), None, _) => Self::DirectGet { stream },
            ("DIRECT", Some("GET"), Some(stream), Some(_), _) => Self::DirectGetLast {
                stream,
                subject: &subject["DIRECT.GET.".len() + stream.len() + 1..],
            },
            _ => return None,
        };
        Some(op)
    }

    /// Whether messages and statuses go straight to the client's inbox, instead of a JSON response that the client's node
    /// relays.
    pub(crate) fn replies_directly(&self) -> bool {
        matches!(
            self,
            Self::Next { .. } | Self::DirectGet { .. } | Self::DirectGetLast { .. }
        )
    }

    /// The stream that the operation addresses, if any.
    pub(crate) fn stream(&self) -> Option<&'a str> {
        match *self {
            Self::AccountInfo
            | Self::StreamNames
            | Self::StreamList
            | Self::MetaStepDown
            | Self::ServerRemove
            | Self::Nodes(_) => None,
            Self::StreamCreate { stream }
            | Self::StreamUpdate { stream }
            | Self::StreamInfo { stream }
            | Self::StreamDelete { stream }
            | Self::StreamPurge { stream }
            | Self::StreamImport { stream }
            | Self::MessageGet { stream }
            | Self::MessageDelete { stream }
            | Self::ConsumerNames { stream }
            | Self::ConsumerList { stream }
            | Self::ConsumerInfo { stream, .. }
            | Self::ConsumerDelete { stream, .. }
            | Self::ConsumerControl { stream, .. }
            | Self::StreamStepDown { stream }
            | Self::StreamPeerRemove { stream }
            | Self::ConsumerStepDown { stream, .. }
            | Self::Next { stream, .. }
            | Self::DirectGet { stream }
            | Self::DirectGetLast { stream, .. } => Some(stream),
            Self::ConsumerCreate(subject) => Some(subject.stream()),
            Self::Transfer(transfer) => transfer.stream,
        }
    }

    fn parse_stream_verb(verb: &str, stream: &'a str) -> Option<Self> {
        Some(match verb {
            "CREATE" => Self::StreamCreate { stream },
            "UPDATE" => Self::StreamUpdate { stream },
            "INFO" => Self::StreamInfo { stream },
            "DELETE" => Self::StreamDelete { stream },
            "PURGE" => Self::StreamPurge { stream },
            "SNAPSHOT" | "RESTORE" => Self::Transfer(Transfer {
                is_restore: verb == "RESTORE",
                stream: Some(stream),
            }),
            "IMPORT" => Self::StreamImport { stream },
            _ => return None,
        })
    }

    fn parse_consumer_verb(verb: &str, stream: &'a str, consumer: &'a str) -> Option<Self> {
        let control = |verb| Self::ConsumerControl {
            verb,
            stream,
            consumer,
        };
        Some(match verb {
            "INFO" => Self::ConsumerInfo { stream, consumer },
            "DELETE" => Self::ConsumerDelete { stream, consumer },
            "PAUSE" => control(ControlVerb::Pause),
            "RESET" => control(ControlVerb::Reset),
            "UNPIN" => control(ControlVerb::Unpin),
            _ => return None,
        })
    }

    fn parse_consumer_verb_pair(verb: &str, noun: &str, stream: &'a str, consumer: &'a str) -> Option<Self> {
        if tokens(consumer.as_bytes()).count() != 1 {
            return None;
        }
        Some(match (verb, noun) {
            ("DURABLE", "CREATE") => Self::ConsumerCreate(ConsumerSubject::Durable {
                stream,
                durable: consumer,
            }),
            ("MSG", "NEXT") => Self::Next { stream, consumer },
            ("LEADER", "STEPDOWN") => Self::ConsumerStepDown { stream, consumer },
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_served_subjects_parse() {
        let named = |name, filter| {
            Op::ConsumerCreate(ConsumerSubject::Named {
                stream: "S",
                name,
                filter,
            })
        };
        let stream = "S";
        let consumer = "C";
        let table = [
            ("INFO", Op::AccountInfo),
            ("STREAM.CREATE.S", Op::StreamCreate { stream }),
            ("STREAM.UPDATE.S", Op::StreamUpdate { stream }),
            ("STREAM.NAMES", Op::StreamNames),
            ("STREAM.LIST", Op::StreamList),
            ("STREAM.INFO.S", Op::StreamInfo { stream }),
            ("STREAM.DELETE.S", Op::StreamDelete { stream }),
            ("STREAM.PURGE.S", Op::StreamPurge { stream }),
            ("STREAM.MSG.GET.S", Op::MessageGet { stream }),
            ("STREAM.MSG.DELETE.S", Op::MessageDelete { stream }),
            (
                "CONSUMER.CREATE.S",
                Op::ConsumerCreate(ConsumerSubject::Ephemeral { stream }),
            ),
            ("CONSUMER.CREATE.S.C", named("C", None)),
            ("CONSUMER.CREATE.S.C.a", named("C", Some("a"))),
            ("CONSUMER.CREATE.S.C.a.*.>", named("C", Some("a.*.>"))),
            (
                "CONSUMER.DURABLE.CREATE.S.C",
                Op::ConsumerCreate(ConsumerSubject::Durable { stream, durable: "C" }),
            ),
            ("CONSUMER.NAMES.S", Op::ConsumerNames { stream }),
            ("CONSUMER.LIST.S", Op::ConsumerList { stream }),
            ("CONSUMER.INFO.S.C", Op::ConsumerInfo { stream, consumer }),
            ("CONSUMER.DELETE.S.C", Op::ConsumerDelete { stream, consumer }),
            ("CONSUMER.MSG.NEXT.S.C", Op::Next { stream, consumer }),
            ("STREAM.LEADER.STEPDOWN.S", Op::StreamStepDown { stream }),
            (
                "CONSUMER.LEADER.STEPDOWN.S.C",
                Op::ConsumerStepDown { stream, consumer },
            ),
            ("META.LEADER.STEPDOWN", Op::MetaStepDown),
            ("STREAM.PEER.REMOVE.S", Op::StreamPeerRemove { stream }),
            ("SERVER.REMOVE", Op::ServerRemove),
            ("NODE.LIST", Op::Nodes(NodeVerb::List)),
            ("NODE.DRAIN", Op::Nodes(NodeVerb::Drain)),
            ("DIRECT.GET.S", Op::DirectGet { stream }),
            ("DIRECT.GET.S.a", Op::DirectGetLast { stream, subject: "a" }),
            (
                "DIRECT.GET.S.$KV.b.c.d",
                Op::DirectGetLast {
                    stream,
                    subject: "$KV.b.c.d",
                },
            ),
        ];
        for (subject, op) in table {
            assert_eq!(Op::parse(subject), Some(op), "{subject}");
            let served = ACCOUNT_SUBJECTS
                .iter()
                .chain(SYSTEM_SUBJECTS)
                .any(|filter| mainstem_core::subject::is_subset(subject.as_bytes(), filter.as_bytes()));
            assert!(served, "{subject}");
        }
    }

    #[test]
    fn unknown_subjects_do_not_parse() {
        for subject in [
            "",
            "X",
            "INFO.S",
            "STREAM",
            "STREAM.CREATE",
            "STREAM.SNAPSHOT.S.T",
            "STREAM.INFO.S.x",
            "CONSUMER.PAUSE.S",
            "CONSUMER.MSG.NEXT.S.C.x",
            "DIRECT.GET",
        ] {
            assert_eq!(Op::parse(subject), None, "{subject}");
        }
    }
}
