//! Handlers for the `/config`, `/mode`, `/contexts` and `/v1/metadata` routes.

use axum::http::StatusCode;
use mainstem_schema_registry::{Code, Config, Error, Mode, View};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;

use crate::registry::call::RegistryRequest;
use crate::registry::render::{Failure, Reply, reply};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ConfigBody {
    compatibility: Option<String>,
    compatibility_policy: Option<String>,
    compatibility_group: Option<String>,
    normalize: Option<bool>,
    // Requests that set the fields below are rejected: ignoring a rule set could leave record fields unencrypted.
    alias: Option<IgnoredAny>,
    default_metadata: Option<IgnoredAny>,
    override_metadata: Option<IgnoredAny>,
    default_rule_set: Option<IgnoredAny>,
    override_rule_set: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct ModeBody {
    mode: Option<String>,
}

/// Parses an enum variant, ignoring case. The error lists the valid names.
fn parse_variant<T: DeserializeOwned>(
    name: Option<String>,
    what: &str,
    code: Code,
) -> Result<Option<T>, Error> {
    let name = name.map(|name| format!("{name:.100}").to_uppercase());
    serde_json::from_value(name.into()).map_err(|error| code.with_message(format!("Invalid {what}: {error}")))
}

/// Renders a config. `level_key` names the compatibility field, which is `compatibility` in PUT requests and responses, and
/// `compatibilityLevel` elsewhere.
fn render_config(config: &Config, level_key: &str) -> Reply {
    reply(json!({
        level_key: config.compatibility,
        "compatibilityPolicy": config.policy,
        "compatibilityGroup": config.group,
        "normalize": config.normalize,
    }))
}

/// Adds the inherited level to a config that has none, because stock clients require that field.
fn with_level(mut config: Config, view: &View, subject: &str) -> Result<Config, Error> {
    config.compatibility = config.compatibility.or(view.config(subject, true)?.compatibility);
    Ok(config)
}

pub async fn get_config(call: RegistryRequest) -> Reply {
    let view = call.scope.view().await?;
    let config = view.config(call.subject(), call.flag("defaultToGlobal"))?;
    render_config(&with_level(config, &view, call.subject())?, "compatibilityLevel")
}

pub async fn set_config(call: RegistryRequest) -> Reply {
    let body: ConfigBody = call.body()?;
    if [
        body.alias,
        body.default_metadata,
        body.override_metadata,
        body.default_rule_set,
        body.override_rule_set,
    ]
    .iter()
    .any(Option::is_some)
    {
        return Err(Code::NotPermitted
            .with_message("Aliases, and default or override metadata and rule sets, are not supported")
            .into());
    }
    let config = Config {
        compatibility: parse_variant(
            body.compatibility,
            "compatibility level",
            Code::InvalidCompatibility,
        )?,
        policy: parse_variant(
            body.compatibility_policy,
            "compatibility policy",
            Code::InvalidCompatibility,
        )?,
        group: body.compatibility_group,
        normalize: body.normalize,
    };
    if config == Config::default() {
        return Err(Code::InvalidCompatibility
            .with_message("Expected compatibility, compatibilityPolicy, compatibilityGroup or normalize")
            .into());
    }
    call.scope.set_config(call.subject(), config.clone()).await?;
    let view = call.scope.view().await?;
    render_config(&with_level(config, &view, call.subject())?, "compatibility")
}

pub async fn delete_config(call: RegistryRequest) -> Reply {
    render_config(
        &call.scope.delete_config(call.subject()).await?,
        "compatibilityLevel",
    )
}

fn render_mode(mode: Mode) -> Reply {
    reply(json!({"mode": mode}))
}

pub async fn get_mode(call: RegistryRequest) -> Reply {
    render_mode(
        call.scope
            .view()
            .await?
            .mode(call.subject(), call.flag("defaultToGlobal"))?,
    )
}

pub async fn set_mode(call: RegistryRequest) -> Reply {
    let mode = parse_variant(call.body::<ModeBody>()?.mode, "mode", Code::InvalidMode)?;
    let mode = mode.ok_or_else(|| Code::InvalidMode.with_message("Expected a mode"))?;
    call.scope
        .set_mode(call.subject(), mode, call.flag("force"))
        .await?;
    render_mode(mode)
}

pub async fn delete_mode(call: RegistryRequest) -> Reply {
    render_mode(call.scope.delete_mode(call.subject()).await?)
}

pub async fn list_contexts(call: RegistryRequest) -> Reply {
    call.read(|call, view| call.render_page(view.contexts())).await
}

pub async fn delete_context(call: RegistryRequest) -> Result<StatusCode, Failure> {
    call.scope.delete_context(call.path("context")).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub async fn get_cluster_id(call: RegistryRequest) -> Reply {
    let clusters =
        json!({"kafka-cluster": call.scope.cluster_id()?, "schema-registry-cluster": "schema-registry"});
    reply(json!({"id": "", "scope": {"path": [], "clusters": clusters}}))
}
