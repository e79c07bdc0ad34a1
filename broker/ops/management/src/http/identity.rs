//! Admin API routes for users, roles, accounts, quotas, token revocations and the access check.
//!
//! Resource names are path segments here, because the user directory refuses names that a URL path cannot carry.

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Path, Query};
use axum::http::request;
use front_http_common::{Rejection, RequestActor};
use mainstem_auth::Actor;
use mainstem_identity::Applied;
use mainstem_identity::model::Quota;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::{Admin, Json, List, Routes};
use crate::model::{
    AccessAnswer, AccessQuestion, AccountInfo, AccountSettings, Confirmation, ListQuery, Page, QuotaInfo,
    QuotaScope, Revocation, RoleInfo, RoleSettings, Route, RouteState, UserBatch, UserInfo, UserSettings,
};
use crate::{Kind, Result, Service, WriteMode};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(users, put_users))
        .routes(routes!(user, put_user, delete_user))
        .routes(routes!(delete_user_access))
        .routes(routes!(roles))
        .routes(routes!(role, put_role, delete_role))
        .routes(routes!(accounts))
        .routes(routes!(account, put_account, delete_account))
        .routes(routes!(quotas))
        .routes(routes!(quota, put_quota, delete_quota))
        .routes(routes!(revocations))
        .routes(routes!(put_revocation, delete_revocation))
        .routes(routes!(owned_routes))
        .routes(routes!(suspend_routes, resume_routes))
        .routes(routes!(check_access))
}

/// Extracts the caller, scoped to the request's target account. A system account user must name the target account explicitly, so
/// that nothing is granted in the system account by accident.
struct AccountActor(Actor);

impl FromRequestParts<Arc<Service>> for AccountActor {
    type Rejection = Rejection;

    async fn from_request_parts(
        parts: &mut request::Parts,
        service: &Arc<Service>,
    ) -> Result<Self, Rejection> {
        let RequestActor(actor) = RequestActor::from_request_parts(parts, service).await?;
        let query = Query::<HashMap<String, String>>::try_from_uri(&parts.uri);
        let is_named = query.is_ok_and(|query| query.get("account").is_some_and(|name| !name.is_empty()));
        if !is_named && actor.account().name == service.system_account {
            let message = "a user of the system account must name the account: add ?account=NAME, or --account on the command line";
            return Err(Kind::Invalid.with(message).into());
        }
        Ok(Self(actor))
    }
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub(super) struct Creation {
    /// Fail with 409 instead of replacing what exists.
    create_only: bool,
}

impl Creation {
    pub(super) fn mode(&self) -> WriteMode {
        if self.create_only {
            WriteMode::Create
        } else {
            WriteMode::CreateOrReplace
        }
    }
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
struct Removal {
    /// Also delete the account's users and streams.
    force: bool,
}

#[derive(Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
struct UserRemoval {
    /// Suspend the user's routes, which otherwise continue with its last permissions.
    suspend_routes: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RouteFilter {
    /// Only routes in this state.
    #[param(inline)]
    state: Option<RouteState>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct QuotaUser {
    /// For the scope `user`: a configured or managed user, or `ISSUER:NAME`.
    user: Option<String>,
}

fn confirm(applied: Applied) -> Json<Confirmation> {
    Json(applied.into())
}

/// List configured and managed users
///
/// Sort keys: `name`.
#[utoipa::path(
    get, path = "/api/v1/users", tag = "users", params(ListQuery),
    responses((status = 200, body = Page<UserInfo>))
)]
async fn users(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<UserInfo>>> {
    service.users(&actor, &query).map(Json)
}

/// Create or replace several users, all or none
#[utoipa::path(
    post, path = "/api/v1/users", tag = "users", params(Creation),
    request_body = UserBatch, responses((status = 200, body = Confirmation))
)]
async fn put_users(
    service: Admin,
    AccountActor(actor): AccountActor,
    Query(creation): Query<Creation>,
    Json(batch): Json<UserBatch>,
) -> Result<Json<Confirmation>> {
    let change = service.put_users(&actor, &batch.users, creation.mode());
    service.confirm(&actor, change).await.map(Json)
}

/// Describe a user
#[utoipa::path(
    get, path = "/api/v1/users/{name}", tag = "users", params(("name" = String, Path)),
    responses((status = 200, body = UserInfo))
)]
async fn user(
    service: Admin,
    RequestActor(actor): RequestActor,
    Path(name): Path<String>,
) -> Result<Json<UserInfo>> {
    service.user(&actor, &name).map(Json)
}

/// Create a user, or replace its settings and its access to the account
#[utoipa::path(
    put, path = "/api/v1/users/{name}", tag = "users", params(("name" = String, Path), Creation),
    request_body = UserSettings, responses((status = 200, body = Confirmation))
)]
async fn put_user(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(name): Path<String>,
    Query(creation): Query<Creation>,
    Json(settings): Json<UserSettings>,
) -> Result<Json<Confirmation>> {
    let change = service.put_user(&actor, &name, &settings, creation.mode());
    service.confirm(&actor, change).await.map(Json)
}

/// Delete a user, and close its connections
#[utoipa::path(
    delete, path = "/api/v1/users/{name}", tag = "users", params(("name" = String, Path), UserRemoval),
    responses((status = 200, body = Confirmation))
)]
async fn delete_user(
    service: Admin,
    RequestActor(actor): RequestActor,
    Path(name): Path<String>,
    Query(removal): Query<UserRemoval>,
) -> Result<Json<Confirmation>> {
    let change = service.remove_user(&actor, &name, removal.suspend_routes);
    service.confirm(&actor, change).await.map(Json)
}

/// Remove a user's access to the account
#[utoipa::path(
    delete, path = "/api/v1/users/{name}/access", tag = "users", params(("name" = String, Path)),
    responses((status = 200, body = Confirmation))
)]
async fn delete_user_access(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(name): Path<String>,
) -> Result<Json<Confirmation>> {
    let change = service.remove_user_access(&actor, &name);
    service.confirm(&actor, change).await.map(Json)
}

/// List configured and managed roles
///
/// Sort keys: `name`.
#[utoipa::path(
    get, path = "/api/v1/roles", tag = "roles", params(ListQuery),
    responses((status = 200, body = Page<RoleInfo>))
)]
async fn roles(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<RoleInfo>>> {
    service.roles(&actor, &query).map(Json)
}

/// Describe a role
#[utoipa::path(
    get, path = "/api/v1/roles/{name}", tag = "roles", params(("name" = String, Path)),
    responses((status = 200, body = RoleInfo))
)]
async fn role(
    service: Admin,
    RequestActor(actor): RequestActor,
    Path(name): Path<String>,
) -> Result<Json<RoleInfo>> {
    service.role(&actor, &name).map(Json)
}

/// Create or replace a role
#[utoipa::path(
    put, path = "/api/v1/roles/{name}", tag = "roles", params(("name" = String, Path), Creation),
    request_body = RoleSettings, responses((status = 200, body = Confirmation))
)]
async fn put_role(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(name): Path<String>,
    Query(creation): Query<Creation>,
    Json(settings): Json<RoleSettings>,
) -> Result<Json<Confirmation>> {
    let change = service.put_role(&actor, &name, &settings, creation.mode());
    service.confirm(&actor, change).await.map(Json)
}

/// Delete a role that no user has
#[utoipa::path(
    delete, path = "/api/v1/roles/{name}", tag = "roles", params(("name" = String, Path)),
    responses((status = 200, body = Confirmation))
)]
async fn delete_role(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(name): Path<String>,
) -> Result<Json<Confirmation>> {
    service.remove_role(&actor, &name).await.map(confirm)
}

/// List the accounts that the caller can enter
///
/// Sort keys: `name`.
#[utoipa::path(
    get, path = "/api/v1/accounts", tag = "accounts", params(ListQuery),
    responses((status = 200, body = Page<AccountInfo>))
)]
async fn accounts(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<AccountInfo>>> {
    service.accounts(&actor, &query).map(Json)
}

/// Describe an account
#[utoipa::path(
    get, path = "/api/v1/accounts/{name}", tag = "accounts", params(("name" = String, Path)),
    responses((status = 200, body = AccountInfo))
)]
async fn account(
    service: Admin,
    RequestActor(actor): RequestActor,
    Path(name): Path<String>,
) -> Result<Json<AccountInfo>> {
    service.account(&actor, &name).map(Json)
}

/// Create or replace an account
#[utoipa::path(
    put, path = "/api/v1/accounts/{name}", tag = "accounts", params(("name" = String, Path), Creation),
    request_body = AccountSettings, responses((status = 200, body = Confirmation))
)]
async fn put_account(
    service: Admin,
    RequestActor(actor): RequestActor,
    Path(name): Path<String>,
    Query(creation): Query<Creation>,
    Json(settings): Json<AccountSettings>,
) -> Result<Json<Confirmation>> {
    service
        .put_account(&actor, &name, &settings, creation.mode())
        .await
        .map(confirm)
}

/// Delete an account
#[utoipa::path(
    delete, path = "/api/v1/accounts/{name}", tag = "accounts", params(("name" = String, Path), Removal),
    responses((status = 200, body = Confirmation))
)]
async fn delete_account(
    service: Admin,
    RequestActor(actor): RequestActor,
    Path(name): Path<String>,
    Query(removal): Query<Removal>,
) -> Result<Json<Confirmation>> {
    let change = service.remove_account(&actor, &name, removal.force);
    service.confirm(&actor, change).await.map(Json)
}

/// List quotas, and the throttling on all nodes
///
/// Sort keys: `name`, `throttled`.
#[utoipa::path(
    get, path = "/api/v1/quotas", tag = "quotas", params(ListQuery),
    responses((status = 200, body = Page<QuotaInfo>))
)]
async fn quotas(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<QuotaInfo>>> {
    service.quotas(&actor, &query).await.map(Json)
}

/// Describe a quota
#[utoipa::path(
    get, path = "/api/v1/quotas/{scope}", tag = "quotas", params(("scope" = QuotaScope, Path), QuotaUser),
    responses((status = 200, body = QuotaInfo))
)]
async fn quota(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(scope): Path<QuotaScope>,
    Query(params): Query<QuotaUser>,
) -> Result<Json<QuotaInfo>> {
    service
        .quota(&actor, scope, params.user.as_deref())
        .await
        .map(Json)
}

/// Set a quota
#[utoipa::path(
    put, path = "/api/v1/quotas/{scope}", tag = "quotas", params(("scope" = QuotaScope, Path), QuotaUser),
    request_body = Quota, responses((status = 200, body = Confirmation))
)]
async fn put_quota(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(scope): Path<QuotaScope>,
    Query(params): Query<QuotaUser>,
    Json(quota): Json<Quota>,
) -> Result<Json<Confirmation>> {
    service
        .set_quota(&actor, scope, params.user.as_deref(), Some(quota))
        .await
        .map(confirm)
}

/// Remove a quota
#[utoipa::path(
    delete, path = "/api/v1/quotas/{scope}", tag = "quotas", params(("scope" = QuotaScope, Path), QuotaUser),
    responses((status = 200, body = Confirmation))
)]
async fn delete_quota(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(scope): Path<QuotaScope>,
    Query(params): Query<QuotaUser>,
) -> Result<Json<Confirmation>> {
    service
        .set_quota(&actor, scope, params.user.as_deref(), None)
        .await
        .map(confirm)
}

/// List the revoked users of tokens
///
/// Sort keys: `name`.
#[utoipa::path(
    get, path = "/api/v1/revocations", tag = "revocations", params(ListQuery),
    responses((status = 200, body = Page<Revocation>))
)]
async fn revocations(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<Revocation>>> {
    service.revocations(&actor, &query).map(Json)
}

/// Revoke the tokens that were issued to a user until now
#[utoipa::path(
    put, path = "/api/v1/revocations/{user}", tag = "revocations", params(("user" = String, Path)),
    responses((status = 200, body = Confirmation))
)]
async fn put_revocation(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(user): Path<String>,
) -> Result<Json<Confirmation>> {
    let change = service.revoke(&actor, &user);
    service.confirm(&actor, change).await.map(Json)
}

/// Remove a revocation
#[utoipa::path(
    delete, path = "/api/v1/revocations/{user}", tag = "revocations", params(("user" = String, Path)),
    responses((status = 200, body = Confirmation))
)]
async fn delete_revocation(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(user): Path<String>,
) -> Result<Json<Confirmation>> {
    let change = service.remove_revocation(&actor, &user);
    service.confirm(&actor, change).await.map(Json)
}

/// List the bindings, sources and other routes that forward messages on the authority of a user
///
/// Sort keys: `name`.
#[utoipa::path(
    get, path = "/api/v1/routes", tag = "users", params(ListQuery, RouteFilter),
    responses((status = 200, body = Page<Route>))
)]
async fn owned_routes(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
    Query(filter): Query<RouteFilter>,
) -> Result<Json<Page<Route>>> {
    service.routes(&actor, &query, filter.state).await.map(Json)
}

/// Suspend the routes of a deleted user
#[utoipa::path(
    put, path = "/api/v1/route-suspensions/{user}", tag = "users", params(("user" = String, Path)),
    responses((status = 200, body = Confirmation))
)]
async fn suspend_routes(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(user): Path<String>,
) -> Result<Json<Confirmation>> {
    let change = service.suspend_routes(&actor, &user, true);
    service.confirm(&actor, change).await.map(Json)
}

/// Let the routes of a deleted user continue with its last permissions
#[utoipa::path(
    delete, path = "/api/v1/route-suspensions/{user}", tag = "users", params(("user" = String, Path)),
    responses((status = 200, body = Confirmation))
)]
async fn resume_routes(
    service: Admin,
    AccountActor(actor): AccountActor,
    Path(user): Path<String>,
) -> Result<Json<Confirmation>> {
    let change = service.suspend_routes(&actor, &user, false);
    service.confirm(&actor, change).await.map(Json)
}

/// Check whether a user may do something, and why
#[utoipa::path(
    post, path = "/api/v1/access-check", tag = "users",
    request_body = AccessQuestion, responses((status = 200, body = AccessAnswer))
)]
async fn check_access(
    service: Admin,
    AccountActor(actor): AccountActor,
    Json(question): Json<AccessQuestion>,
) -> Result<Json<AccessAnswer>> {
    service.check_access(&actor, &question).map(Json)
}
