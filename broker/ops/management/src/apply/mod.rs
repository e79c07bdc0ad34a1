//! Makes the broker match declarations, and exports them.

mod handler;
mod kinds;
