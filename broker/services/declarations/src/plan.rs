//! The admin API's requests and responses for planning, applying and exporting declarations.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::ResourceKind;

#[derive(Clone, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeclaredResource {
    /// By default the account of the request. An account itself has none.
    pub account: Option<String>,
    pub kind: ResourceKind,
    /// An entry of a file, as `mainstem apply --schema` describes it.
    #[schema(value_type = Object)]
    pub settings: Value,
}

#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PlanRequest {
    /// The name of the set that these resources form.
    pub set: String,
    /// Whether to delete the resources that the set created and no longer declares.
    #[serde(default)]
    pub prune: bool,
    /// Whether to remove those resources from the set instead, and keep them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub release: bool,
    /// The other sets whose declared resources move to this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub take_over_from: Vec<String>,
    pub resources: Vec<DeclaredResource>,
}

#[derive(Default, Deserialize, Serialize, ToSchema)]
pub struct Plan {
    /// The changes, in the order in which to make them.
    pub changes: Vec<PlannedChange>,
    pub unchanged: usize,
    pub warnings: Vec<PlanMessage>,
    /// The reasons why the plan cannot be applied.
    pub errors: Vec<PlanMessage>,
}

#[derive(Deserialize, Serialize, ToSchema)]
pub struct PlanMessage {
    /// The position of the resource in the request, if it is there.
    pub index: Option<usize>,
    pub text: String,
    /// Set if the error is that the resource belongs to this other set. The plan still has the resource's differences.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_set: Option<String>,
}

/// `forget` removes a resource from its set after someone else has deleted or replaced it. `release` removes one that
/// still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ChangeAction {
    Create,
    Update,
    Delete,
    Forget,
    Release,
}

#[derive(Clone, Deserialize, Serialize, ToSchema)]
pub struct PlannedChange {
    pub action: ChangeAction,
    pub account: Option<String>,
    pub kind: ResourceKind,
    pub name: String,
    pub diff: Vec<Difference>,
    /// The ways in which the change can delete messages.
    pub data_loss: Vec<String>,
    /// For a creation or an update, the position of the resource in the request.
    pub index: Option<usize>,
    /// For a deletion, the current settings. To make a creation or an update, put the declared settings here.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    #[schema(value_type = Object)]
    pub settings: Value,
    /// Whether the change replaces the caller's own password. It must not be made before all others have succeeded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_login: bool,
}

/// A setting that changes. Null means that it is not set.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize, ToSchema)]
pub struct Difference {
    pub key: String,
    pub from: Value,
    pub to: Value,
}

#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeRequest {
    pub set: String,
    #[serde(default)]
    pub allow_data_loss: bool,
    pub change: PlannedChange,
}

#[derive(Default, Deserialize, Serialize, ToSchema)]
pub struct ChangeResponse {
    pub warnings: Vec<String>,
}

#[derive(Default, Deserialize, Serialize, ToSchema)]
pub struct ResourceExport {
    /// The resources, sorted by account, kind and name.
    pub resources: Vec<DeclaredResource>,
    /// What the export leaves out.
    pub warnings: Vec<String>,
}

/// Compares two objects. The keys of nested objects are joined by dots.
pub fn diff(from: &Value, to: &Value) -> Vec<Difference> {
    let mut differences = Vec::new();
    compare("", from, to, &mut differences);
    differences
}

fn compare(path: &str, from: &Value, to: &Value, differences: &mut Vec<Difference>) {
    if from == to {
        return;
    }
    let count = differences.len();
    if [from, to]
        .iter()
        .all(|value| value.is_object() || value.is_null())
    {
        let objects = [from, to].into_iter().filter_map(Value::as_object);
        let dot = if path.is_empty() { "" } else { "." };
        for key in BTreeSet::from_iter(objects.flat_map(|object| object.keys())) {
            compare(&format!("{path}{dot}{key}"), &from[key], &to[key], differences);
        }
    }
    // An empty object differs from null, although none of its keys does.
    if differences.len() == count {
        differences.push(Difference {
            key: path.to_owned(),
            from: from.clone(),
            to: to.clone(),
        });
    }
}
