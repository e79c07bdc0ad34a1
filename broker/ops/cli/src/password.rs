//! Reads a new password, which must not appear among the process's arguments.

use std::io::{self, IsTerminal as _, Read as _};

use mainstem_auth::MAX_PASSWORD_BYTES;
use mainstem_text::secret;

use crate::exit::{Exit, Failure};

/// Prompts for the password twice on a terminal, and otherwise reads it from standard input.
///
/// # Errors
/// The password cannot be read, or is empty or too long.
pub fn read_password(name: &str) -> Result<String, Failure> {
    let failure = |error| Failure::new(Exit::IoError, format!("cannot read the password: {error}"));
    let usage_error = |message: &str| Err(Failure::new(Exit::Usage, message));
    let text = if io::stdin().is_terminal() {
        let prompt_for = |prompt: String| rpassword::prompt_password(prompt).map_err(failure);
        let text = prompt_for(format!("Password for {name}: "))?;
        if prompt_for("Repeat password: ".to_owned())? != text {
            return usage_error("the passwords do not match: nothing was changed");
        }
        text
    } else {
        let mut bytes = Vec::new();
        // Read enough for the longest password in UTF-16, with a byte order mark and a line ending.
        let mut input = io::stdin().lock().take(2 * (MAX_PASSWORD_BYTES as u64 + 4));
        input.read_to_end(&mut bytes).map_err(failure)?;
        mainstem_text::text::decode(&bytes).map_err(failure)?
    };
    match secret::read(&text) {
        None => usage_error("the password is empty: nothing was changed"),
        Some(password) if password.len() > MAX_PASSWORD_BYTES => usage_error(&format!(
            "the password exceeds {MAX_PASSWORD_BYTES} bytes: nothing was changed"
        )),
        Some(password) => Ok(password.to_owned()),
    }
}
