//! A client of the admin API. Passwords must not travel on NATS subjects, where other subscribers could see them.

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use clap::Args;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::http::{self, Unreachable, encode};
use crate::response::WithJson;
use crate::{args, errln, escape, print, secret};

const PASSWORD_VARIABLE: &str = "NATS_PASSWORD";
const PAGE_ITEMS: &str = "1000";

/// How to reach the admin API, and how to print.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Admin API")]
pub struct ApiArgs {
    /// URL of any node's console port
    #[arg(
        long,
        global = true,
        value_name = "url",
        default_value = "http://127.0.0.1:9080"
    )]
    url: String,
    /// Administrator's name. Its password comes from --password-file, NATS_PASSWORD or a prompt
    #[arg(long = "user", id = "administrator", global = true, value_name = "name", env = "NATS_USER", value_parser = secret::parse_argument)]
    user: Option<String>,
    /// File with the administrator's password, or with a token if --user is not set
    #[arg(long, global = true, value_name = "file")]
    password_file: Option<PathBuf>,
    /// Account to act in [default: the administrator's own]
    #[arg(long, global = true, value_name = "name")]
    account: Option<String>,
    /// CA certificates for verifying the server (PEM) [default: the system CAs]
    #[arg(long, global = true, value_name = "file", env = "NATS_CA")]
    tls_ca: Option<PathBuf>,
    /// Client certificate (PEM)
    #[arg(long, global = true, value_name = "file", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, global = true, value_name = "file", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Request timeout
    #[arg(long, global = true, value_name = "time", default_value = "60s", value_parser = args::duration)]
    timeout: u64,
    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("{message} ({status})")]
pub(crate) struct Refusal {
    pub(crate) status: u16,
    message: String,
}

/// The JSON body of an error response from the admin API.
#[derive(Deserialize)]
struct Problem {
    error: String,
}

#[derive(Deserialize)]
struct Page {
    items: Vec<Value>,
    #[serde(default)]
    total: usize,
    /// The cluster nodes that did not answer, so that the list may be incomplete.
    #[serde(default)]
    missing: Vec<String>,
}

/// The admin API's response to a create, update or delete request.
#[derive(Deserialize)]
struct Confirmation {
    /// The cluster nodes that did not confirm that they applied the change.
    #[serde(default)]
    missing: Vec<String>,
    #[serde(default)]
    routes: Vec<ChangedRoute>,
}

/// A binding, source or the like whose state a change of users has altered.
#[derive(Deserialize)]
struct ChangedRoute {
    name: String,
    kind: String,
    account: String,
    state: String,
}

impl ChangedRoute {
    fn report(&self) {
        let Self {
            name, kind, account, ..
        } = self;
        let effect = match self.state.as_str() {
            "suspended" => "is suspended",
            "orphaned" => "continues with the last permissions of its deleted owner",
            _ => "is active again",
        };
        errln!("{} {name:?} in account {account:?} {effect}", escape::text(kind));
    }
}

/// A path below `/api/v1/`, and its query parameters.
#[derive(Clone)]
pub(crate) struct Route {
    path: String,
    query: Vec<(&'static str, String)>,
}

impl Route {
    pub(crate) fn new(segments: &[&str]) -> Self {
        Self {
            path: segments
                .iter()
                .map(|segment| format!("/{}", encode(segment)))
                .collect(),
            query: Vec::new(),
        }
    }

    pub(crate) fn with(mut self, name: &'static str, value: Option<impl ToString>) -> Self {
        self.query.extend(value.map(|value| (name, value.to_string())));
        self
    }
}

pub(crate) struct Api {
    args: ApiArgs,
    authorization: Option<String>,
}

impl Api {
    pub(crate) fn new(args: &ApiArgs) -> Result<Self> {
        // The URL is not echoed, because any part of it may be a password.
        ensure!(
            http::is_base_url(&args.url),
            "invalid --url; expected http://host:port or https://host:port, without credentials"
        );
        let of_variable = std::env::var(PASSWORD_VARIABLE).ok();
        let password = match (
            &args.password_file,
            of_variable.as_deref().and_then(secret::read),
            &args.user,
        ) {
            (Some(file), ..) => {
                Some(secret::read_file(file).map_err(|error| anyhow!("{}: {error}", file.display()))?)
            }
            (None, Some(password), _) => Some(password.to_owned()),
            (None, None, Some(user)) if std::io::stdin().is_terminal() => Some(rpassword::prompt_password(
                format!("Password of administrator {}: ", escape::text(user)),
            )?),
            (None, None, Some(_)) => {
                bail!("--user needs a password in --password-file or {PASSWORD_VARIABLE}")
            }
            (None, None, None) => None,
        };
        ensure!(
            args.user.is_some() || !password.as_ref().is_some_and(|token| token.contains('\n')),
            "without --user, --password-file or {PASSWORD_VARIABLE} must hold one line: a token or a bearer JWT, \
             not a credentials file"
        );
        let authorization = password.map(|password| http::authorization(args.user.as_deref(), &password));
        Ok(Self {
            args: args.clone(),
            authorization,
        })
    }

    pub(crate) fn account(&self) -> Option<&str> {
        self.args.account.as_deref()
    }

    pub(crate) fn as_json(&self) -> bool {
        self.args.json
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, route: &Route) -> Result<T> {
        self.send(Method::GET, route, &Value::Null).await
    }

    /// Reads all pages of a list.
    pub(crate) async fn list(&self, route: &Route) -> Result<Vec<Value>> {
        let mut items = Vec::new();
        loop {
            let route = route
                .clone()
                .with("limit", Some(PAGE_ITEMS))
                .with("offset", Some(items.len()));
            let page: Page = self.get(&route).await?;
            let is_empty = page.items.is_empty();
            items.extend(page.items);
            if is_empty || items.len() >= page.total {
                warn_of_missing(&page.missing, "these nodes did not answer");
                return Ok(items);
            }
        }
    }

    /// Sends a write request to the admin API, and warns about the nodes that did not confirm the change.
    pub(crate) async fn change(&self, method: Method, route: &Route, body: &impl Serialize) -> Result<()> {
        let response: WithJson<Confirmation> = self.send(method, route, body).await?;
        warn_of_missing(
            &response.missing,
            "these nodes did not confirm the change, and apply it when they return",
        );
        if self.as_json() {
            return print::json(&response);
        }
        response.routes.iter().for_each(ChangedRoute::report);
        Ok(())
    }

    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        route: &Route,
        body: &impl Serialize,
    ) -> Result<T> {
        let route = route.clone().with("account", self.account());
        let query = route
            .query
            .iter()
            .map(|(name, value)| format!("{name}={}", encode(value)));
        let base = self.args.url.trim_end_matches('/');
        let url = format!(
            "{base}/api/v1{}?{}",
            route.path,
            query.collect::<Vec<_>>().join("&")
        );
        let mut request = Request::builder()
            .method(method)
            .uri(url)
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let body = match serde_json::to_value(body)? {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let limit = Duration::from_millis(self.args.timeout);
        let exchanged = tokio::time::timeout(limit, self.exchange(request.body(Full::from(body))?)).await;
        let response = exchanged.map_err(|_| {
            anyhow!("request timed out after {limit:?} (--timeout): a change may have taken effect")
        })??;
        T::deserialize(response).context("invalid response")
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Value> {
        let identity = self.args.tls_cert.as_deref().zip(self.args.tls_key.as_deref());
        let client = http::client(
            &self.args.url,
            args::ca_file(&self.args.tls_ca).as_deref(),
            identity,
        )?;
        let response = match client.request(request).await {
            Err(error) if error.is_connect() => {
                return Err(anyhow!(error).context(Unreachable(self.args.url.clone())));
            }
            response => response.context(
                "no response from the admin API: the node has stopped, or --url must name the console's port",
            )?,
        };
        let status = response.status();
        let body = http::read_body(response).await?;
        let body: Value = serde_json::from_slice(&body).map_err(|_| {
            anyhow!("HTTP {status} is no response of the admin API: --url must name the console's port")
        })?;
        if status.is_success() {
            return Ok(body);
        }
        bail!(Refusal {
            status: status.as_u16(),
            message: Problem::deserialize(body)
                .map_or_else(|_| "-".to_owned(), |problem| escape::text(&problem.error)),
        })
    }
}

fn warn_of_missing(missing: &[String], problem: &str) {
    if !missing.is_empty() {
        errln!("warning: {problem}: {}", escape::text(&missing.join(", ")));
    }
}
