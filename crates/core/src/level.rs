//! Feature levels: what the members of a release can decode and apply.
//!
//! Each member reports [`FEATURE_LEVEL`], and the cluster uses the lowest level of its members,
//! `ClusterState::feature_level`. This version works at its own level and at that of the previous release. Only
//! `cluster::earlier` knows lower ones.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use serde::Serialize;
use serde_content::{Data, Serializer, Value};

pub const V0_6_0: u32 = 6;
pub const V0_7_0: u32 = 7;

/// The highest feature level that this version supports.
pub const FEATURE_LEVEL: u32 = V0_7_0;
/// The level of the previous release, whose members can run beside those of this version.
pub const PREVIOUS_LEVEL: u32 = V0_6_0;

/// Each variant and each field that the previous release can store, as `Type.name` or `Type.Variant.name`.
/// `tests/released/` derives this list from the types.
static RELEASED: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| include_str!("level/released.txt").lines().collect());

/// Whether the previous release knows each variant and each field in this value, however deeply it is nested. It would end
/// at an unknown variant, and would ignore an unknown field, so that the members' states would differ.
pub fn is_released(value: &impl Serialize) -> bool {
    Serializer::new().human_readable().serialize(value).is_ok_and(|value| has_only_released(&value))
}

fn has_only_released(value: &Value<'_>) -> bool {
    match value {
        Value::Struct(value) => has_released_data(&value.name, &value.data),
        Value::Enum(value) => {
            let variant = format!("{}.{}", value.name, value.variant);
            RELEASED.contains(&*variant) && has_released_data(&variant, &value.data)
        }
        Value::Seq(values) | Value::Tuple(values) => values.iter().all(has_only_released),
        Value::Map(entries) => {
            entries.iter().all(|(key, value)| has_only_released(key) && has_only_released(value))
        }
        Value::Option(value) => value.as_deref().is_none_or(has_only_released),
        Value::Unit
        | Value::Bool(_)
        | Value::Number(_)
        | Value::Char(_)
        | Value::String(_)
        | Value::Bytes(_) => true,
    }
}

/// `owner` is the name of the struct, or of the variant.
fn has_released_data(owner: &str, data: &Data<'_>) -> bool {
    match data {
        Data::Unit => true,
        Data::NewType { value } => has_only_released(value),
        Data::Tuple { values } => values.iter().all(has_only_released),
        Data::Struct { fields } => fields.iter().all(|(name, value)| {
            RELEASED.contains(&*format!("{owner}.{name}")) && has_only_released(value)
        }),
    }
}
