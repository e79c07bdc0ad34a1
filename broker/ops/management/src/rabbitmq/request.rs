//! A request's actor, virtual hosts, parameters and body.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use axum::extract::{FromRequestParts, Path, Query};
use axum::http::{StatusCode, request};
use front_http_common::{Rejection, RequestActor};
use mainstem_auth::Actor;
use mainstem_core::config::GLOBAL_ACCOUNT;
use serde_json::{Map, Value};

use super::State;
use super::rates::Rates;
use crate::{Error, Kind, Result, Service};

pub(super) const DEFAULT_VHOST: &str = "/";

pub(super) struct Request {
    pub(super) service: Arc<Service>,
    pub(super) rates: Arc<Rates>,
    pub(super) actor: Actor,
    path: HashMap<String, String>,
    query: HashMap<String, String>,
}

pub(super) struct Vhost {
    pub(super) name: String,
    pub(super) actor: Actor,
}

impl Vhost {
    pub(super) fn account(&self) -> &str {
        &self.actor.account().name
    }
}

impl FromRequestParts<State> for Request {
    type Rejection = Rejection;

    async fn from_request_parts(parts: &mut request::Parts, state: &State) -> Result<Self, Rejection> {
        let invalid = |text| Rejection::new(StatusCode::BAD_REQUEST, text);
        let RequestActor(actor) = RequestActor::from_request_parts(parts, state).await?;
        let Path(path) = Path::from_request_parts(parts, state)
            .await
            .map_err(|error| invalid(error.body_text()))?;
        let Query(query) = Query::try_from_uri(&parts.uri).map_err(|error| invalid(error.body_text()))?;
        let State { service, rates } = state.clone();
        Ok(Self {
            service,
            rates,
            actor,
            path,
            query,
        })
    }
}

impl Request {
    /// Returns a path parameter that only some of the handler's routes have.
    pub(super) fn optional_path(&self, name: &str) -> Option<&str> {
        match (name, self.path.get(name)?.as_str()) {
            ("exchange" | "destination", "amq.default") => Some(""),
            (_, value) => Some(value),
        }
    }

    pub(super) fn path(&self, name: &str) -> &str {
        self.optional_path(name).unwrap_or_default()
    }

    /// Returns a query parameter, treating an empty value as absent.
    pub(super) fn query(&self, name: &str) -> Option<&str> {
        self.query
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    pub(super) fn flag(&self, name: &str) -> bool {
        self.query(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// The account for the virtual host `/`: as in AMQP, the user's own. The system account is not a virtual host, so its users
    /// get the global account.
    pub(super) fn default_account(&self) -> &str {
        match &self.actor.account().name {
            own if *own == self.service.system_account => GLOBAL_ACCOUNT,
            own => own,
        }
    }

    /// Resolves a virtual host for the actor. One that it may not access is reported as not found.
    pub(super) fn resolve_vhost(&self, name: &str) -> Result<Vhost> {
        let account = if name == DEFAULT_VHOST {
            self.default_account()
        } else {
            name
        };
        self.service.store()?.queues.vhost_principal(account);
        match self.actor.in_account(&self.service.node.accounts, account) {
            Ok(actor) if account != self.service.system_account && self.service.has_account(account) => {
                Ok(Vhost {
                    name: name.to_owned(),
                    actor,
                })
            }
            _ => Err(Error::not_found("virtual host", name)),
        }
    }

    pub(super) fn vhost(&self) -> Result<Vhost> {
        self.resolve_vhost(self.optional_path("vhost").unwrap_or(DEFAULT_VHOST))
    }

    /// The virtual host in the path, or else all that the actor may access.
    pub(super) fn vhosts(&self) -> Result<Vec<Vhost>> {
        if let Some(name) = self.optional_path("vhost") {
            return Ok(vec![self.resolve_vhost(name)?]);
        }
        let store = self.service.store()?;
        let accounts = self.service.account_names(&self.actor)?;
        let names = accounts
            .iter()
            .filter(|name| store.streams.is_enabled(name))
            .map(|name| {
                if name == self.default_account() {
                    DEFAULT_VHOST
                } else {
                    name
                }
            });
        let mut vhosts: Vec<_> = names.filter_map(|name| self.resolve_vhost(name).ok()).collect();
        vhosts.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(vhosts)
    }
}

/// A JSON object, read as leniently as RabbitMQ does: numbers and booleans may be strings, and an empty table may be `[]`.
pub(super) struct Fields(pub(super) Map<String, Value>);

impl Fields {
    pub(super) fn parse(body: &[u8]) -> Result<Self> {
        match body.trim_ascii() {
            b"" => Ok(Self(Map::new())),
            body => front_http_common::parse_json(body)
                .map(Self)
                .map_err(|error| Kind::Invalid.with(error)),
        }
    }

    fn field<'a, T>(
        &'a self,
        name: &str,
        expected: &str,
        read: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>> {
        let value = self.0.get(name).filter(|value| !value.is_null());
        value
            .map(|value| read(value).ok_or_else(|| Kind::Invalid.with(format!("{name} must be {expected}"))))
            .transpose()
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<&str>> {
        self.field(name, "a string", Value::as_str)
    }

    pub(super) fn required(&self, name: &str) -> Result<&str> {
        self.text(name)?
            .ok_or_else(|| Kind::Invalid.with(format!("{name} is required")))
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool> {
        Ok(self
            .field(name, "true or false", |value| {
                value.as_bool().or_else(|| value.as_str()?.parse().ok())
            })?
            .unwrap_or(false))
    }

    pub(super) fn integer<T: TryFrom<i64>>(&self, name: &str) -> Result<Option<T>> {
        self.field(name, "an integer in its valid range", |value| {
            value
                .as_i64()
                .or_else(|| value.as_str()?.parse().ok())?
                .try_into()
                .ok()
        })
    }

    pub(super) fn table(&self, name: &str) -> Result<Option<Map<String, Value>>> {
        self.field(name, "an object", |value| {
            value
                .as_object()
                .cloned()
                .or_else(|| value.as_array()?.is_empty().then(Map::new))
        })
    }

    pub(super) fn strings(&self, name: &str) -> Result<Option<Vec<String>>> {
        self.field(name, "a list of strings", |value| {
            value
                .as_array()?
                .iter()
                .map(|item| item.as_str().map(str::to_owned))
                .collect()
        })
    }

    /// Reads a list of strings, or one string with commas.
    pub(super) fn tags(&self, name: &str) -> Result<Option<Vec<String>>> {
        let Some(Value::String(text)) = self.0.get(name) else {
            return self.strings(name);
        };
        let tags = text.split(',').map(str::trim).filter(|tag| !tag.is_empty());
        Ok(Some(tags.map(str::to_owned).collect()))
    }

    pub(super) fn arguments(&self) -> Result<BTreeMap<String, Value>> {
        Ok(self.table("arguments")?.into_iter().flatten().collect())
    }

    pub(super) fn objects(&self, name: &str) -> Result<Vec<Self>> {
        let read = |value: &Value| {
            value
                .as_array()?
                .iter()
                .map(|item| item.as_object().cloned().map(Self))
                .collect()
        };
        Ok(self.field(name, "a list of objects", read)?.unwrap_or_default())
    }
}
