//! Finds the set of optional CONNECT features (a dialect) that the peer accepts. This takes trial and error: MQTT 3.1.1 brokers
//! often close the connection without a reason, and so does a load balancer without a backend.

use crate::config::{BridgeConfig, Version};

/// Number of consecutive unexplained refusals after which a previously accepted dialect is renegotiated.
const MAX_REFUSALS: usize = 8;

/// The optional features that a CONNECT uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dialect {
    pub(crate) bridge_flag: bool,
    pub(crate) retain: bool,
    pub(crate) will_qos: u8,
}

impl Dialect {
    pub(crate) fn full(config: &BridgeConfig) -> Self {
        Self {
            bridge_flag: config.bridge_flag && config.version == Version::V3_1_1,
            retain: config.remote_retain,
            will_qos: config.last_will().map_or(0, |will| will.qos),
        }
    }

    /// Returns the dialect without the feature that a CONNACK code refuses; `None` if the code names no such feature.
    pub(crate) fn without(self, code: u8) -> Option<Self> {
        let reduced = match code {
            0x01 | 0x84 => Self {
                bridge_flag: false,
                ..self
            },
            0x9A => Self {
                retain: false,
                ..self
            },
            0x9B => Self {
                will_qos: self.will_qos.saturating_sub(1),
                ..self
            },
            _ => self,
        };
        (reduced != self).then_some(reduced)
    }
}

/// The results of earlier connection attempts.
#[derive(Debug, Default)]
pub(crate) struct Negotiation {
    pub(crate) accepted: Option<Dialect>,
    pub(crate) refusals: usize,
}

impl Negotiation {
    pub(crate) fn next_dialect(&self, config: &BridgeConfig) -> Dialect {
        let full = Dialect::full(config);
        match self.accepted {
            _ if config.version == Version::V5 => full,
            Some(accepted) if self.refusals < MAX_REFUSALS => accepted,
            _ => {
                let has_retained_will = config.last_will().is_some_and(|will| will.retain);
                // Drop the bridge flag last, because without it the peer echoes messages.
                let (drops_retain, drops_flag) = if has_retained_will {
                    (self.refusals & 1 != 0, self.refusals & 2 != 0)
                } else {
                    (false, self.refusals & 1 != 0)
                };
                Dialect {
                    bridge_flag: full.bridge_flag && !drops_flag,
                    retain: full.retain && !drops_retain,
                    ..full
                }
            }
        }
    }
}
