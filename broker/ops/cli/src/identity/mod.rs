//! `mainstem user`, `role`, `account`, `quota`, `revocation` and `route`, which use the admin API.

pub(crate) mod api;
pub mod args;
mod settings;

use anyhow::{Result, ensure};
use hyper::Method;
use mainstem_admin_api::AccessAnswer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use self::api::ApiArgs;
use self::api::{Api, Refusal, Route};
use self::args::{
    AccountVerb, Name, Noun, QuotaTarget, QuotaVerb, RevocationVerb, RoleVerb, RouteVerb, Search, UserFields,
    UserRemoval, UserVerb, WithApi,
};
use self::settings::{Quota, QuotaInfo, UserInfo, UserSettings};
use crate::apply::{Apply, Export};
use crate::exit::{Exit, Failure};
use crate::http::Unreachable;
use crate::password::read_password;
use crate::response::WithJson;
use crate::{describe, escape, is_broken_pipe, output, print};

/// A command that uses the admin API over HTTP.
#[derive(Debug)]
pub enum Command {
    User(UserVerb),
    /// `mainstem user rm` when no users file is given, which deletes the user through the admin API.
    RemoveUser(WithApi<UserRemoval>),
    Role(Noun<RoleVerb>),
    Account(Noun<AccountVerb>),
    Quota(Noun<QuotaVerb>),
    Revocation(Noun<RevocationVerb>),
    Route(Noun<RouteVerb>),
    Apply(Apply),
    Export(Export),
}

/// A resource type, such as users or roles: its admin API path and its table columns.
struct Kind {
    path: &'static str,
    /// The fields that `ls` shows.
    columns: &'static [&'static str],
}

const USERS: Kind = Kind {
    path: "users",
    columns: &["name", "source", "account", "admin_role"],
};
const ROLES: Kind = Kind {
    path: "roles",
    columns: &["name", "source", "account", "admin_role", "full_access"],
};
const ACCOUNTS: Kind = Kind {
    path: "accounts",
    columns: &["name", "source", "max_connections", "description"],
};
const QUOTAS: Kind = Kind {
    path: "quotas",
    columns: &["account", "scope", "user", "source", "quota", "throttled_nodes"],
};
const REVOCATIONS: Kind = Kind {
    path: "revocations",
    columns: &["user", "account", "issued_until"],
};

const ROUTES: Kind = Kind {
    path: "routes",
    columns: &["name", "kind", "account", "state", "owners"],
};

impl Kind {
    fn item(&self, name: &str) -> Route {
        Route::new(&[self.path, name])
    }
}

/// Runs a command. The exit code is 0 on success, 69 if the admin API is unreachable, and otherwise 1.
///
/// # Errors
/// The command failed, or `mainstem user check` found that access is denied.
pub fn run(command: Command) -> Result<Exit, Failure> {
    match crate::runtime()?.block_on(execute(command)) {
        Ok(exit) => Ok(exit),
        Err(error) if is_broken_pipe(&error) => Ok(Exit::Ok),
        Err(error) if error.is::<Unreachable>() => Err(Failure::new(Exit::Unavailable, describe(&error))),
        Err(error) => Err(error
            .downcast()
            .unwrap_or_else(|error| Failure::new(Exit::General, describe(&error)))),
    }
}

async fn execute(command: Command) -> Result<Exit> {
    match command {
        Command::Apply(args) => return Ok(args.run().await?),
        Command::Export(args) => args.run().await,
        Command::User(verb) => user(verb).await,
        Command::RemoveUser(WithApi { args, api }) => {
            let route = USERS
                .item(&args.name)
                .with("suspend_routes", args.suspend_routes.then_some(true));
            Api::new(&api)?.remove(&route).await
        }
        Command::Role(Noun { api, verb }) => Api::new(&api)?.role(verb).await,
        Command::Account(Noun { api, verb }) => Api::new(&api)?.manage_account(verb).await,
        Command::Quota(Noun { api, verb }) => Api::new(&api)?.quota(verb).await,
        Command::Revocation(Noun { api, verb }) => Api::new(&api)?.revocation(verb).await,
        Command::Route(Noun { api, verb }) => Api::new(&api)?.manage_routes(verb).await,
    }?;
    Ok(Exit::Ok)
}

async fn user(verb: UserVerb) -> Result<()> {
    match verb {
        UserVerb::Ls(WithApi { args, api }) => Api::new(&api)?.print_list(&USERS, args).await,
        UserVerb::Info(WithApi { args, api }) => Api::new(&api)?.print_item(&USERS.item(&args.name)).await,
        UserVerb::Create(WithApi { args, api }) => {
            let api = Api::new(&api)?;
            let name = &args.common.name;
            let password = read_password(name)?;
            let fill = |user: &mut UserSettings| {
                args.apply(user);
                user.password = Some(password);
            };
            api.create(&USERS, name, fill).await
        }
        UserVerb::Update(WithApi { args, api }) => {
            Api::new(&api)?.update_user(&args.fields, args.new_password).await
        }
        UserVerb::RmAccess(WithApi { args, api }) => {
            Api::new(&api)?
                .remove(&Route::new(&[USERS.path, &args.name, "access"]))
                .await
        }
        UserVerb::Check(WithApi { args, api }) => {
            let api = Api::new(&api)?;
            let answer: WithJson<AccessAnswer> = api
                .send(Method::POST, &Route::new(&["access-check"]), &args.to_json())
                .await?;
            let verdict = if answer.allowed { "allowed" } else { "denied" };
            let printed = print::line(
                api.as_json(),
                &answer.json,
                &format!("{verdict}: {}", answer.reason),
            );
            // Fail on denied access before checking for a print error, because a broken pipe would exit with success.
            ensure!(
                answer.allowed,
                Failure {
                    exit: Exit::General,
                    lines: Vec::new()
                }
            );
            printed
        }
    }
}

impl Api {
    async fn role(&self, verb: RoleVerb) -> Result<()> {
        match verb {
            RoleVerb::Ls(search) => self.print_list(&ROLES, search).await,
            RoleVerb::Info(Name { name }) => self.print_item(&ROLES.item(&name)).await,
            RoleVerb::Create(fields) => self.create(&ROLES, &fields.name, |role| fields.apply(role)).await,
            RoleVerb::Update(fields) => self.update(&ROLES, &fields.name, |role| fields.apply(role)).await,
            RoleVerb::Rm(Name { name }) => self.remove(&ROLES.item(&name)).await,
        }
    }

    async fn manage_account(&self, verb: AccountVerb) -> Result<()> {
        match verb {
            AccountVerb::Ls(search) => self.print_list(&ACCOUNTS, search).await,
            AccountVerb::Info(Name { name }) => self.print_item(&ACCOUNTS.item(&name)).await,
            AccountVerb::Create(fields) => {
                self.create(&ACCOUNTS, &fields.name, |account| fields.apply(account))
                    .await
            }
            AccountVerb::Update(fields) => {
                self.update(&ACCOUNTS, &fields.name, |account| fields.apply(account))
                    .await
            }
            AccountVerb::Rm { name, force } => {
                self.remove(&ACCOUNTS.item(&name).with("force", Some(force)))
                    .await
            }
        }
    }

    async fn quota(&self, verb: QuotaVerb) -> Result<()> {
        let route = |target: QuotaTarget| {
            QUOTAS
                .item(&target.scope.replace('-', "_"))
                .with("user", target.name)
        };
        match verb {
            QuotaVerb::Ls(search) => self.print_list(&QUOTAS, search).await,
            QuotaVerb::Info(target) => self.print_item(&route(target)).await,
            QuotaVerb::Update { target, rates } => {
                let route = route(target);
                let mut quota = match self.get::<QuotaInfo>(&route).await {
                    Err(error)
                        if error
                            .downcast_ref::<Refusal>()
                            .is_some_and(|refusal| refusal.status == 404) =>
                    {
                        Quota::default()
                    }
                    found => found?.quota,
                };
                rates.apply(&mut quota);
                self.change(Method::PUT, &route, &quota).await
            }
            QuotaVerb::Rm(target) => self.remove(&route(target)).await,
        }
    }

    async fn revocation(&self, verb: RevocationVerb) -> Result<()> {
        match verb {
            RevocationVerb::Ls(search) => self.print_list(&REVOCATIONS, search).await,
            RevocationVerb::Create(Name { name }) => {
                self.change(Method::PUT, &REVOCATIONS.item(&name), &Value::Null)
                    .await
            }
            RevocationVerb::Rm(Name { name }) => self.remove(&REVOCATIONS.item(&name)).await,
        }
    }

    async fn manage_routes(&self, verb: RouteVerb) -> Result<()> {
        let suspension = |owner: &str| Route::new(&["route-suspensions", owner]);
        match verb {
            RouteVerb::Ls { search, state } => {
                let route = Route::new(&[ROUTES.path]).with("state", state);
                self.print_list_at(&ROUTES, route, search).await
            }
            RouteVerb::Suspend { owner } => self.change(Method::PUT, &suspension(&owner), &Value::Null).await,
            RouteVerb::Resume { owner } => self.remove(&suspension(&owner)).await,
        }
    }

    /// Changes the user's access to `--account`, or else to its own account.
    async fn update_user(&self, fields: &UserFields, has_new_password: bool) -> Result<()> {
        let name = &fields.common.name;
        // Prompt for the password before fetching the user, so that a slow prompt does not write back stale settings.
        let password = has_new_password.then(|| read_password(name)).transpose()?;
        let found: UserInfo = self.get(&USERS.item(name)).await?;
        let own_account = found.account.as_deref().filter(|_| self.account().is_none());
        let mut user = found.settings_in(self.account().or(own_account));
        user.password = password;
        fields.apply(&mut user);
        self.change(Method::PUT, &USERS.item(name).with("account", own_account), &user)
            .await
    }

    async fn create<T: Default + Serialize>(
        &self,
        kind: &Kind,
        name: &str,
        fill: impl FnOnce(&mut T),
    ) -> Result<()> {
        let mut item = T::default();
        fill(&mut item);
        self.change(
            Method::PUT,
            &kind.item(name).with("create_only", Some(true)),
            &item,
        )
        .await
    }

    async fn update<T: DeserializeOwned + Serialize>(
        &self,
        kind: &Kind,
        name: &str,
        edit: impl FnOnce(&mut T),
    ) -> Result<()> {
        let mut item: T = self.get(&kind.item(name)).await?;
        edit(&mut item);
        self.change(Method::PUT, &kind.item(name), &item).await
    }

    async fn remove(&self, route: &Route) -> Result<()> {
        self.change(Method::DELETE, route, &Value::Null).await
    }

    async fn print_list(&self, kind: &Kind, search: Search) -> Result<()> {
        self.print_list_at(kind, Route::new(&[kind.path]), search).await
    }

    async fn print_list_at(&self, kind: &Kind, route: Route, Search { search }: Search) -> Result<()> {
        let items = self.list(&route.with("search", search)).await?;
        if self.as_json() {
            return print::json(&items);
        }
        let titles: Vec<_> = kind
            .columns
            .iter()
            .map(|field| field.replace('_', " ").to_uppercase())
            .collect();
        let rows = items
            .iter()
            .map(|item| kind.columns.iter().map(|field| cell(&item[field])).collect());
        let titles: Vec<_> = titles.iter().map(String::as_str).collect();
        print::table(&mut output::stdout(), &titles, rows.collect())
    }

    async fn print_item(&self, route: &Route) -> Result<()> {
        let item: Value = self.get(route).await?;
        if self.as_json() {
            return print::json(&item);
        }
        let mut rows = Vec::new();
        flatten("", &item, &mut rows);
        let rows: Vec<_> = rows
            .iter()
            .map(|(name, value)| (name.as_str(), value.clone()))
            .collect();
        print::pairs(&rows)
    }
}

fn cell(value: &Value) -> String {
    let text = match value {
        Value::Array(_) => print::list(value),
        Value::Object(fields) => {
            let fields = fields
                .iter()
                .map(|(name, value)| format!("{name}={}", print::text(value)));
            fields.collect::<Vec<_>>().join(" ")
        }
        _ => return print::text(value),
    };
    if text.is_empty() { "-".to_owned() } else { text }
}

/// Flattens JSON into rows of dotted path and value. Array items are keyed by their account, or else by their position.
fn flatten(path: &str, value: &Value, rows: &mut Vec<(String, String)>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (name, value) in fields {
                flatten(format!("{path}.{name}").trim_start_matches('.'), value, rows);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (index, item) in items.iter().enumerate() {
                let name = item["account"]
                    .as_str()
                    .map_or_else(|| index.to_string(), str::to_owned);
                flatten(&format!("{path}[{name}]"), item, rows);
            }
        }
        _ => rows.push((escape::text(path), cell(value))),
    }
}
