//! Sanitizes header blocks imported from an export, which may have been edited.

use crate::block::{self, Writer};
use crate::table::{MQTT_PUBLISHER, MQTT_QOS, MQTT_RETAIN, USER_ID, VIA};
use crate::{deaths, kafka};

/// Prefixes of the JetStream headers that applied to the original publish only: its conditions and its atomic batch.
const PUBLISH_OPTIONS: [&[u8]; 2] = [b"Nats-Expected-", b"Nats-Batch-"];

/// Prepares an exported block for republishing. Lines that only the broker may write become user headers.
pub fn sanitize(exported: &[u8]) -> Vec<u8> {
    let mut writer = Writer::default();
    for line in block::lines(exported) {
        let header = line.decode();
        if header.is_hidden() || PUBLISH_OPTIONS.iter().any(|prefix| line.name.starts_with(prefix)) {
            continue;
        }
        if header.tag.is_trusted() && is_set_by_broker(&header.name) {
            kafka::write_header(&mut writer, &header.name, &header.value);
        } else {
            writer.copy(line);
        }
    }
    writer.finish()
}

fn is_set_by_broker(name: &[u8]) -> bool {
    name.starts_with(b"AMQP-")
        || deaths::is_history(name)
        || [USER_ID, VIA, MQTT_QOS, MQTT_RETAIN, MQTT_PUBLISHER]
            .iter()
            .any(|known| known.as_bytes() == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nats;

    #[test]
    fn client_headers_are_preserved() {
        let from_nats = nats::encode(b"NATS/1.0\r\nuser-id: ann\r\nraw: \xff\t%20\r\n\r\n");
        let from_kafka = kafka::encode(
            Some(b"\0key"),
            [(&b"a b"[..], Some(&b"\r\n\xff"[..]))].into_iter(),
        );
        for block in [from_nats, from_kafka] {
            assert_eq!(sanitize(&block), block);
        }
    }

    #[test]
    fn the_brokers_own_lines_cannot_be_forged() {
        for name in [
            USER_ID,
            VIA,
            MQTT_QOS,
            "x-death",
            "AMQP-Exchange",
            "AMQP-Properties",
        ] {
            let forged = format!("NATS/1.0\r\n{name}: 1\r\n\r\n");
            let block = sanitize(forged.as_bytes());
            assert!(block::find_trusted(&block, name).is_none(), "{name}");
            assert_eq!(nats::decode(&block), forged.as_bytes());
        }
    }

    #[test]
    fn conditions_of_the_original_publish_are_removed() {
        let block =
            b"NATS/1.0\r\nNats-Expected-Last-Sequence: 4\r\nNats-Batch-Id: b\r\nNats-Msg-Id: m\r\n\r\n";
        assert_eq!(sanitize(block), b"NATS/1.0\r\nNats-Msg-Id: m\r\n\r\n");
    }
}
