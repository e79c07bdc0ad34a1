//! Permission checks on the commands of an archive, for users with deny rules.

use mainstem_core::auth::Reader;
use mainstem_record::Record;

use crate::command::{Command, Decoded, MoveStep};
use crate::keys::outbox::OutboxRow;

/// Whether `reader` may receive the command. Also `false` if the subject of its message cannot be determined.
pub fn may_export(reader: &Reader, command: &[u8]) -> bool {
    let may_read = |record: Record<'_>| match record {
        Record::Native(native) => reader.may_read(native.subject),
        Record::Batch(batch) => reader.may_read(batch.subject),
        Record::Reference(_) => false,
    };
    match Decoded::decode(command) {
        Ok(Decoded::MovedMessage(_, taken)) => may_read(taken.record),
        Ok(Decoded::Other(command)) => match *command {
            // An outbox row holds a copy of a message to republish, which can outlive the message itself. The row at sequence 0
            // holds only totals.
            Command::Moving {
                step: MoveStep::Outbox { seq: 1.., row },
                ..
            } => OutboxRow::decode(&row).is_ok_and(|row| may_read(row.record)),
            _ => true,
        },
        _ => false,
    }
}
