//! Enlarges the volumes. Kubernetes cannot change the template of a StatefulSet's claims, so each claim is changed instead.

use howdah_core::text::plain;
use serde::Deserialize;
use serde_json::{Value, json};

use super::ApiError;
use super::release::Release;

const SYNC_OPTIONS: &str = "argocd.argoproj.io/sync-options";
/// The chart's limit for `instances`.
const MAX_PODS: u32 = 50;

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
        "the volume {claim} cannot grow to {size} ({why}); allow the expansion in its storage class, or lower the size"
    )]
    Refused { claim: String, size: String, why: String },
    #[error(
        "the volume {claim} has not grown to {size} yet{why}; see `kubectl describe pvc {claim}`"
    )]
    Growing { claim: String, size: String, why: String },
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
    if let Some(seen) = super::get(&path).await? {
        keep_from_pruning(&path, &seen).await?;
    }
    let Some(seen) = super::get(&path).await? else { return Ok(()) };
    let capacity = &seen["status"]["capacity"]["storage"];
    let requested = &seen["spec"]["resources"]["requests"]["storage"];
    let failure = failure_of(&seen);
    let (claim, size) = (name.to_owned(), size.to_owned());
    // A claim has no capacity until it has a volume, and cannot be changed until then.
    let is_small = is_smaller(capacity, &size);
    let is_too_high = failure.is_some() && requested.as_str().and_then(bytes) > bytes(&size);
    if is_small && is_smaller(requested, &size) || is_too_high {
        // Kubernetes lets a request be lowered only to more than the capacity.
        let least = capacity.as_str().and_then(bytes).map(|bytes| format!("{:.0}", bytes + 1.0));
        let request = if is_small { &size } else { least.as_ref().unwrap_or(&size) };
        if requested.as_str().and_then(bytes) != bytes(request) {
            let changes =
                json!({ "spec": { "resources": { "requests": { "storage": request } } } });
            match super::patch(&path, &seen, changes).await {
                Err(why) if why.is_temporary() || why.is_conflict() => return Err(why.into()),
                Err(why) if is_small => {
                    return Err(VolumeError::Refused { claim, size, why: why.to_string() });
                }
                Err(why) => tracing::debug!(%why, "cannot take the request of {claim} back"),
                Ok(()) => tracing::info!("requested {request} for the volume {claim}"),
            }
        }
    }
    if !is_small {
        return Ok(());
    }
    let why = match failure {
        Some(why) => format!(" ({why}); if that size is not available, lower it"),
        None if super::condition(&seen, "FileSystemResizePending").is_some() => {
            "; if its file system grows only when it is mounted, delete the pods one at a time"
                .to_owned()
        }
        None => String::new(),
    };
    Err(VolumeError::Growing { claim, size, why })
}

/// Why the provider has not enlarged the volume of this claim. It may try again.
fn failure_of(claim: &Value) -> Option<String> {
    let errors = ["ControllerResizeError", "NodeResizeError"];
    let condition = errors.into_iter().find_map(|kind| super::condition(claim, kind));
    let state = claim["status"]["allocatedResourceStatuses"]["storage"].as_str();
    let failed = state.filter(|state| state.ends_with("Infeasible") || state.ends_with("Failed"));
    condition.and_then(|condition| condition["message"].as_str()).or(failed).map(plain)
}

/// Argo CD prunes what has its label and no owner, as pods and claims have while their StatefulSet is missing.
async fn keep_from_pruning(path: &str, seen: &Value) -> Result<(), ApiError> {
    let options = seen["metadata"]["annotations"][SYNC_OPTIONS].as_str().unwrap_or_default();
    if options.contains("Prune=false") {
        return Ok(());
    }
    // Only a pod may go with its application.
    let own = if path.starts_with("pods/") { "Prune=false" } else { "Prune=false,Delete=false" };
    let annotations = json!({
        SYNC_OPTIONS: format!("{own},{options}").trim_end_matches(','),
        "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
    });
    super::patch(path, seen, json!({ "metadata": { "annotations": annotations } })).await
}

/// Also those of members that were removed.
async fn keep_pods_and_claims(release: &Release, set: &str) -> Result<(), ApiError> {
    let volumes = release.volumes.iter().filter(|volume| volume.stateful_set == set);
    let claims = volumes.map(|volume| format!("persistentvolumeclaims/{}-{set}", volume.name));
    let most = if release.witness.as_ref().is_some_and(|pod| *pod == format!("{set}-1")) {
        1
    } else {
        MAX_PODS
    };
    for prefix in claims.chain([format!("pods/{set}")]) {
        for path in (1..=most).map(|ordinal| format!("{prefix}-{ordinal}")) {
            while let Some(seen) = super::get(&path).await? {
                match keep_from_pruning(&path, &seen).await {
                    Err(why) if why.is_conflict() => {}
                    Err(why) => return Err(why),
                    Ok(()) => break,
                }
            }
        }
    }
    Ok(())
}

/// A chart that is rendered without access to Kubernetes, as by Argo CD, has the new size in the template, too. Such a
/// StatefulSet must be created again, so this deletes it, and keeps its pods. Returns what it has done.
pub async fn discard_smaller_templates(release: &Release) -> Result<Vec<String>, ApiError> {
    let mut done = Vec::new();
    for volume in &release.volumes {
        let path = format!("statefulsets/{}", volume.stateful_set);
        let wanted = bytes(&volume.initial_size);
        // A size can be taken back unless each volume has got it.
        let mut may_be_lowered = false;
        for name in &volume.claims {
            let claim =
                super::get(&format!("persistentvolumeclaims/{name}")).await?.unwrap_or_default();
            let sizes = [&claim["spec"]["resources"]["requests"], &claim["status"]["capacity"]];
            let mut sizes = sizes.into_iter().filter_map(|size| bytes(size["storage"].as_str()?));
            may_be_lowered |= sizes.any(|size| Some(size) <= wanted);
        }
        let is_outgrown = |set: &Value| {
            let mut templates =
                set["spec"]["volumeClaimTemplates"].as_array().into_iter().flatten();
            templates.any(|template| {
                let size = &template["spec"]["resources"]["requests"]["storage"];
                let size = size.as_str().and_then(bytes);
                template["metadata"]["name"] == *volume.name
                    && (size < wanted || size > wanted && may_be_lowered)
            })
        };
        let mut has_deleted = false;
        while let Some(set) = super::get(&path).await?.filter(is_outgrown) {
            if set["metadata"]["deletionTimestamp"].is_null() {
                keep_pods_and_claims(release, &volume.stateful_set).await?;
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
                "deleted the StatefulSet {name} for the new size of its volumes; its pods remain"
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
