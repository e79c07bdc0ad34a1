//! What routing does when a message with `x-delay` reaches a delayed exchange.

/// A caller's choice for the delayed exchanges on a message's way.
#[derive(Debug)]
pub enum Delays<'a> {
    /// Stop at them, and record them. The caller stores the message, and routes it through them when it is due.
    Hold(&'a mut Held),
    /// Pass through them, because the delay is over or the message is not sent.
    Pass,
    /// Pass through them with a warning, because only AMQP publishes and dead letters are delayed.
    NotAmqp,
}

/// The delayed exchanges at which a message has stopped, if any.
#[derive(Debug, Default)]
pub struct Held {
    pub exchanges: Vec<Box<str>>,
    pub delay_ms: u64,
}
