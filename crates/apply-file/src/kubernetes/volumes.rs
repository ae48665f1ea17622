//! Enlarges the volumes. Kubernetes cannot change the template of a StatefulSet's claims, so each claim is changed instead.

use serde::Deserialize;
use serde_json::{Value, json};

use super::ApiError;
use super::release::Release;

/// One volume of each pod of a StatefulSet.
#[derive(Clone, Deserialize)]
pub struct Volume {
    pub stateful_set: String,
    pub name: String,
    pub claims: Vec<String>,
    /// A quantity, such as `10Gi`.
    pub size: String,
    /// The size in the template of the StatefulSet.
    pub initial_size: String,
    /// Helm has found this size in the template, so the operator may be replacing the claims instead of enlarging them.
    pub may_stay_small: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(
        "the volume {claim} cannot grow to {size} ({why}); allow the expansion in its storage class, or restore the previous size"
    )]
    Refused { claim: String, size: String, why: String },
    #[error("the volume {claim} has not grown to {size} yet; see `kubectl describe pvc {claim}`")]
    Growing { claim: String, size: String },
}

/// The number of bytes in a quantity of Kubernetes.
fn bytes(quantity: &str) -> Option<f64> {
    let number = quantity.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = &quantity[number.len()..];
    let base: f64 = if unit.ends_with('i') { 1024.0 } else { 1000.0 };
    let exponent = match unit.chars().next() {
        None => 0,
        Some('m') => -1,
        Some(prefix) => i32::try_from("KMGTPE".find(prefix.to_ascii_uppercase())?).ok()? + 1,
    };
    Some(number.parse::<f64>().ok()? * base.powi(exponent))
}

fn is_smaller(quantity: &Value, than: &str) -> bool {
    quantity.as_str().and_then(bytes).zip(bytes(than)).is_some_and(|(one, other)| one < other)
}

/// Requests the size for each claim. Fails unless all volumes have it.
pub async fn enlarge(release: &Release) -> Result<(), VolumeError> {
    let mut result = Ok(());
    for volume in &release.volumes {
        for claim in &volume.claims {
            match enlarge_claim(claim, &volume.size).await {
                Err(VolumeError::Refused { .. } | VolumeError::Growing { .. })
                    if volume.may_stay_small => {}
                outcome => result = result.and(outcome),
            }
        }
    }
    result
}

async fn enlarge_claim(name: &str, size: &str) -> Result<(), VolumeError> {
    let path = format!("persistentvolumeclaims/{name}");
    let Some(seen) = super::get(&path).await? else { return Ok(()) };
    // A claim has no capacity until it has a volume, and cannot be changed until then.
    if !is_smaller(&seen["status"]["capacity"]["storage"], size) {
        return Ok(());
    }
    let (claim, size) = (name.to_owned(), size.to_owned());
    if is_smaller(&seen["spec"]["resources"]["requests"]["storage"], &size) {
        let changes = json!({ "spec": { "resources": { "requests": { "storage": size } } } });
        match super::patch(&path, &seen, changes).await {
            Err(why) if why.is_temporary() || why.is_conflict() => return Err(why.into()),
            Err(why) => return Err(VolumeError::Refused { claim, size, why: why.to_string() }),
            Ok(()) => tracing::info!("requested {size} for the volume {claim}"),
        }
    }
    Err(VolumeError::Growing { claim, size })
}

/// A chart that is rendered without access to Kubernetes, as by Argo CD, has the new size in the template, too. Such a
/// StatefulSet must be created again, so this deletes it, and keeps its pods. Returns what it has done.
pub async fn discard_smaller_templates(release: &Release) -> Result<Vec<String>, ApiError> {
    let mut done = Vec::new();
    for volume in &release.volumes {
        let path = format!("statefulsets/{}", volume.stateful_set);
        // A size that the storage class has refused can be taken back.
        let first = volume.claims.first().map_or("", String::as_str);
        let claim =
            super::get(&format!("persistentvolumeclaims/{first}")).await?.unwrap_or_default();
        let requested = claim["spec"]["resources"]["requests"]["storage"].as_str().and_then(bytes);
        let wanted = bytes(&volume.initial_size);
        let is_outgrown = |set: &Value| {
            let mut templates =
                set["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten();
            templates.any(|template| {
                let size = &template["spec"]["resources"]["requests"]["storage"];
                let size = size.as_str().and_then(bytes);
                template["metadata"]["name"] == *volume.name
                    && (size < wanted || size > wanted && requested == wanted)
            })
        };
        let mut has_deleted = false;
        while let Some(set) = super::get(&path).await?.filter(is_outgrown) {
            if set["metadata"]["deletionTimestamp"].is_null() {
                match super::delete(&path, &set, true).await {
                    Err(why) if !why.is_temporary() && !why.is_conflict() => return Err(why),
                    _ => has_deleted = true,
                }
            }
            tokio::time::sleep(super::FIRST_PAUSE).await;
        }
        if has_deleted {
            let name = &volume.stateful_set;
            done.push(format!(
                "deleted the StatefulSet {name} for its larger volumes; its pods remain"
            ));
        }
    }
    Ok(done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_are_compared_by_their_bytes() {
        for (one, other) in [("10G", "10Gi"), ("1023Mi", "1Gi"), ("900k", "1M"), ("1e3", "1Ki")] {
            assert!(is_smaller(&json!(one), other) && !is_smaller(&json!(other), one), "{one}");
        }
        assert!(!is_smaller(&json!("1536Mi"), "1.5Gi") && !is_smaller(&Value::Null, "1Gi"));
        assert_eq!(bytes("1288490188800m"), Some(1_288_490_188.8));
    }
}
