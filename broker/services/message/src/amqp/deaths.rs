//! `x-death` as AMQP clients see it: an array of tables.

use wire_amqp::{Array, Table, Value};

use crate::deaths::{Death, Deaths};

pub(super) fn from_array(array: Array<'_>) -> Option<Deaths> {
    array.iter().map(decode_death).collect::<Option<_>>().map(Deaths)
}

fn decode_death(value: Value<'_>) -> Option<Death> {
    let Value::Table(table) = value else { return None };
    let text = |name| Some(Box::from(table.get(name)?.text()?));
    let keys = match table.get("routing-keys") {
        Some(Value::Array(keys)) => keys.iter().map(|key| Some(Box::from(key.text()?))).collect(),
        _ => None,
    };
    Some(Death {
        count: table.get("count")?.integer()?.try_into().ok()?,
        reason: text("reason")?,
        queue: text("queue")?,
        time: table.get("time")?.integer()?.try_into().ok()?,
        exchange: text("exchange")?,
        routing_keys: keys?,
        original_expiration: text("original-expiration"),
    })
}

pub(super) fn to_array<'a>(json: &[u8], buffer: &'a mut Vec<u8>) -> Option<Value<'a>> {
    let deaths: Vec<Death> = serde_json::from_slice(json).ok()?;
    let tables: Vec<Vec<u8>> = deaths.iter().map(encode_death).collect();
    let tables = tables
        .iter()
        .map(|table| Value::Table(Table::new(table).unwrap_or_default()));
    Some(Value::Array(Array::build(buffer, tables)))
}

fn encode_death(death: &Death) -> Vec<u8> {
    let mut keys = Vec::new();
    let mut table = Vec::new();
    let key_values = death.routing_keys.iter().map(|key| Value::Text(key.as_bytes()));
    let key_values = Array::build(&mut keys, key_values);
    let fields = [
        ("count", Value::I64(death.count as i64)),
        ("reason", Value::Text(death.reason.as_bytes())),
        ("queue", Value::Text(death.queue.as_bytes())),
        ("time", Value::Timestamp(death.time)),
        ("exchange", Value::Text(death.exchange.as_bytes())),
        ("routing-keys", Value::Array(key_values)),
    ];
    let expiration = death.original_expiration.as_ref();
    let expiration = expiration.map(|text| ("original-expiration", Value::Text(text.as_bytes())));
    Table::build(&mut table, fields.into_iter().chain(expiration));
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deaths_round_trip() {
        let text = "[{\"count\":2,\"reason\":\"expired\",\"queue\":\"a\",\"time\":7,\"exchange\":\"\",\"routing-keys\":[\"a\"],\
                    \"original-expiration\":\"5\"}]";
        let mut buffer = Vec::new();
        let value = to_array(text.as_bytes(), &mut buffer).unwrap();
        let Value::Array(deaths) = value else {
            panic!("{value:?}")
        };
        let Some(Value::Table(death)) = deaths.iter().next() else {
            panic!("{deaths:?}")
        };
        assert_eq!(death.get("count"), Some(Value::I64(2)));
        assert_eq!(from_array(deaths).unwrap().to_json(), text);
        assert_eq!(to_array(b"no list", &mut Vec::new()), None);
    }
}
