//! Users in a file of their own, a line each: reading it, and `mainstem user`, which writes it.

mod command;
mod edit;
mod file;
mod import;
mod line;

pub use command::{User, run};
pub use file::load;
