//! Which queues a message goes to.

use std::pin::Pin;

use mainstem_streams::error::Error;

/// The names of the queues that a message goes to: none if there is no such exchange. An error: that is not known now.
pub type Routed<'a> = Pin<Box<dyn Future<Output = Result<Vec<Box<str>>, Error>> + Send + 'a>>;

/// What exchanges know.
pub trait Routes: Send + Sync + 'static {
    /// Finds the queues of a message with these routing keys and this block of headers.
    fn route<'a>(
        &'a self,
        account: &'a str,
        exchange: &'a str,
        keys: &'a [Box<str>],
        headers: &'a [u8],
    ) -> Routed<'a>;
}
