//! The format of `auth.users_file`: one user per line.

pub mod file;
pub mod line;

pub(crate) use file::load;
