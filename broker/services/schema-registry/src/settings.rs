//! Changing the configuration and the mode of a subject, a context, or (with an empty name) the registry.

use crate::access::Right;
use crate::model::split_context;
use crate::row::{Row, Subject};
use crate::state::State;
use crate::{Code, Compatibility, Config, Error, Mode, Scope};

const MAX_GROUP_BYTES: usize = 255;

impl Scope {
    /// Updates the fields that are set in `config`, and keeps the others.
    pub async fn set_config(&self, subject: &str, config: Config) -> Result<(), Error> {
        if config
            .group
            .as_ref()
            .is_some_and(|group| group.len() > MAX_GROUP_BYTES)
        {
            return Err(Code::InvalidCompatibility
                .with_message(format!("compatibilityGroup exceeds {MAX_GROUP_BYTES} bytes")));
        }
        self.configure(subject, move |state, name, subject| {
            subject.config = config.clone().or(&subject.config);
            state.check_writable(name)
        })
        .await
    }

    /// Sets a subject's own compatibility level; `None` makes it inherit one. `check` sees the level that is being replaced, and its
    /// error cancels the change.
    pub async fn replace_compatibility<E: Send + 'static>(
        &self,
        subject: &str,
        level: Option<Compatibility>,
        check: impl Fn(Option<Compatibility>) -> Result<(), E> + Send + Sync + 'static,
    ) -> Result<Result<(), E>, Error> {
        self.configure(subject, move |state, name, subject| {
            state.check_writable(name)?;
            let checked = check(subject.config.compatibility);
            if checked.is_ok() {
                subject.config.compatibility = level;
            }
            Ok(checked)
        })
        .await
    }

    /// Removes a subject's configuration, and returns the one that applied before.
    pub async fn delete_config(&self, subject: &str) -> Result<Config, Error> {
        self.configure(subject, |state, name, subject| {
            state.check_writable(name)?;
            let existed = std::mem::take(&mut subject.config) != Config::default() || name.is_empty();
            existed
                .then(|| state.config(name))
                .ok_or_else(|| Error::no_subject(name))
        })
        .await
    }

    /// Sets the mode. Without `force`, switching to import mode fails if it affects a live version.
    pub async fn set_mode(&self, subject: &str, mode: Mode, force: bool) -> Result<(), Error> {
        self.configure(subject, move |state, name, subject| {
            if mode == Mode::Import && state.mode(name) != Mode::Import && !force {
                let mut affected = state
                    .subjects
                    .iter()
                    .filter(|(other, _)| [&***other, split_context(other).0].contains(&name));
                if affected.any(|(_, subject)| subject.live_versions().next().is_some()) {
                    return Err(Code::NotPermitted
                        .with_message("Cannot import while subjects exist, unless force=true"));
                }
            }
            subject.mode = Some(mode);
            Ok(())
        })
        .await
    }

    /// Removes a subject's mode, and returns it.
    pub async fn delete_mode(&self, subject: &str) -> Result<Mode, Error> {
        self.configure(subject, |_, name, subject| {
            subject
                .mode
                .take()
                .or(name.is_empty().then(Mode::default))
                .ok_or_else(|| Error::no_subject(name))
        })
        .await
    }

    async fn configure<T: Send + 'static>(
        &self,
        name: &str,
        change: impl Fn(&State, &str, &mut Subject) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Result<T, Error> {
        let name = Right::Configure.check(&self.principal, name)?.to_owned();
        let plan = move |state: &State| {
            let mut subject = state.subject(&name).clone();
            if subject == Subject::default() {
                state.check_space()?;
            }
            let result = change(state, &name, &mut subject)?;
            let row = (subject != *state.subject(&name)).then(|| Row::Subject(name.clone(), subject));
            Ok((Vec::from_iter(row), result))
        };
        self.store.update(plan).await
    }
}
