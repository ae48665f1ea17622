//! The Secrets of a release. A password is generated once and never changed; the other keys follow from it.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use howdah_core::text::encoded;
use howdah_pki::derived;
use rand::distr::{Alphanumeric, SampleString as _};
use serde::Deserialize;
use serde_json::{Value, json};

use super::ApiError;
use super::release::Release;

const PASSWORD_LENGTH: usize = 48;
const PORT: u16 = 5432;
/// The version of the Secret with the Raft password from which the CA was derived.
const SOURCE: &str = "source";

type Keys = BTreeMap<&'static str, String>;

#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Authority(#[from] howdah_pki::CaError),
    #[error("the Secret {0} does not exist, or has no key `password`; create it")]
    NoPassword(String),
    #[error(
        "the Secret {name} belongs to a {kind}; choose another name for the release, or name it as existingSecret"
    )]
    OtherOwner { name: String, kind: String },
    #[error(
        "the Secret {name} is missing, and a new password would lock the members out; restore it:\n  kubectl exec {pod} -- \
         cat /run/secrets/howdah/raft | kubectl create secret generic {name} --from-file=password=/dev/stdin"
    )]
    RaftPasswordMissing { name: String, pod: String },
    #[error(
        "the Secret {name} has another password, which would lock the members out; set hibernate=true first, or, if all \
         members use it already, delete the Secret {ca}"
    )]
    OtherRaftPassword { name: String, ca: String },
}

#[derive(Clone, Deserialize)]
pub struct Login {
    user: String,
    database: String,
    /// The name of the Service.
    host: String,
    namespace: String,
    domain: String,
}

impl Login {
    /// The keys that CloudNativePG provides.
    fn keys(&self, password: &str) -> Keys {
        let Self { user, database, host, namespace, domain } = self;
        let escaped = |text: &str| text.replace('\\', "\\\\").replace(':', "\\:");
        let pgpass = [database, user, password].map(escaped).join(":");
        let [path, name, password] = [database, user, password].map(encoded);
        let uri = |host: &str| format!("postgresql://{name}:{password}@{host}:{PORT}/{path}");
        let jdbc = |host: &str| {
            format!("jdbc:postgresql://{host}:{PORT}/{path}?password={password}&user={name}")
        };
        let short = format!("{host}.{namespace}");
        let long = format!("{host}.{namespace}.svc.{domain}");
        Keys::from([
            ("username", user.clone()),
            ("user", user.clone()),
            ("dbname", database.clone()),
            ("host", host.clone()),
            ("port", PORT.to_string()),
            ("pgpass", format!("{host}:{PORT}:{pgpass}\n")),
            ("uri", uri(&short)),
            ("jdbc-uri", jdbc(&short)),
            ("fqdn-uri", uri(&long)),
            ("fqdn-jdbc-uri", jdbc(&long)),
        ])
    }
}

struct Secret<'a> {
    name: &'a str,
    /// `None` if it does not exist.
    object: Option<Value>,
}

impl<'a> Secret<'a> {
    async fn get(name: &'a str) -> Result<Self, SecretError> {
        Ok(Self { name, object: super::get(&format!("secrets/{name}")).await? })
    }

    fn text(&self, key: &str) -> Option<String> {
        String::from_utf8(STANDARD.decode(self.object.as_ref()?["data"][key].as_str()?).ok()?).ok()
    }

    /// As a member reads it from its file.
    fn password(&self) -> Result<String, SecretError> {
        let text = self.text("password").map(|text| text.trim_end_matches(['\r', '\n']).to_owned());
        text.filter(|text| !text.is_empty())
            .ok_or_else(|| SecretError::NoPassword(self.name.to_owned()))
    }

    /// Returns what it has done, if anything.
    async fn set(&self, scope: &str, keys: Keys) -> Result<Option<String>, SecretError> {
        // Argo CD would otherwise delete what has its label, but is not in the manifests.
        let annotations = json!({
            "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
            "argocd.argoproj.io/compare-options": "IgnoreExtraneous",
        });
        let name = self.name;
        let Some(seen) = &self.object else {
            let labels =
                json!({ "app.kubernetes.io/name": "howdah", "app.kubernetes.io/instance": scope });
            let metadata = json!({ "name": name, "labels": labels, "annotations": annotations });
            super::create("secrets", &json!({ "metadata": metadata, "stringData": keys })).await?;
            return Ok(Some(format!("created the Secret {name}")));
        };
        let is_kept =
            seen["metadata"]["annotations"]["argocd.argoproj.io/sync-options"].is_string();
        if is_kept && keys.iter().all(|(key, value)| self.text(key).as_ref() == Some(value)) {
            return Ok(None);
        }
        let changes = json!({ "metadata": { "annotations": annotations }, "stringData": keys });
        super::patch(&format!("secrets/{name}"), seen, changes).await?;
        Ok(Some(format!("updated the Secret {name}")))
    }

    /// A cluster of CloudNativePG with the same name has Secrets with the same names.
    fn check_owner(&self) -> Result<(), SecretError> {
        let owner = self
            .object
            .as_ref()
            .and_then(|object| object["metadata"]["ownerReferences"][0]["kind"].as_str());
        owner.map_or(Ok(()), |kind| {
            Err(SecretError::OtherOwner { name: self.name.to_owned(), kind: kind.to_owned() })
        })
    }
}

/// The password in this Secret. If the chart has generated the Secret, its other keys get this password, too.
pub(crate) async fn password(release: &Release, name: &str) -> Result<String, SecretError> {
    let secret = Secret::get(name).await?;
    let password = secret.password()?;
    if let Some(Some(login)) = release.secrets.get(name) {
        secret.check_owner()?;
        secret.set(&release.scope, login.keys(&password)).await?;
    }
    Ok(password)
}

/// A member that has the present Raft password. The pods of a new release wait for that Secret.
async fn running_member(release: &Release) -> Result<Option<String>, SecretError> {
    for name in release.members() {
        let pod = super::get(&format!("pods/{name}")).await?;
        if pod.is_some_and(|pod| pod["status"]["phase"] == "Running") {
            return Ok(Some(name.clone()));
        }
    }
    Ok(None)
}

/// Creates the missing Secrets. Returns what it has done.
pub async fn ensure(release: &Release) -> Result<Vec<String>, SecretError> {
    // Each Secret can cause one conflict, if the answer to its change is lost.
    for _ in 0..=release.secrets.len() {
        match ensure_once(release).await {
            Err(SecretError::Api(why)) if why.is_conflict() => {}
            result => return result,
        }
    }
    ensure_once(release).await
}

async fn ensure_once(release: &Release) -> Result<Vec<String>, SecretError> {
    let ca = Secret::get(&release.ca_secret).await?;
    let running = running_member(release).await?;
    ca.check_owner()?;
    let is_missing = Secret::get(&release.raft_secret).await?.object.is_none();
    if let Some(pod) = running.clone().filter(|_| is_missing) {
        return Err(SecretError::RaftPasswordMissing { name: release.raft_secret.clone(), pod });
    }
    let mut done = Vec::new();
    for (name, login) in &release.secrets {
        let secret = Secret::get(name).await?;
        secret.check_owner()?;
        let password = match secret.object {
            Some(_) => secret.password()?,
            None => Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_LENGTH),
        };
        let mut keys = login.as_ref().map(|login| login.keys(&password)).unwrap_or_default();
        keys.insert("password", password);
        done.extend(secret.set(&release.scope, keys).await?);
    }
    done.extend(publish_ca(release, &ca, running.is_some()).await?);
    Ok(done)
}

async fn publish_ca(
    release: &Release,
    ca: &Secret<'_>,
    is_running: bool,
) -> Result<Option<String>, SecretError> {
    let raft = Secret::get(&release.raft_secret).await?;
    let password = raft.password()?;
    let source = raft
        .object
        .iter()
        .filter_map(|object| object["metadata"]["resourceVersion"].as_str())
        .collect();
    if ca.text(SOURCE).as_ref() == Some(&source) {
        return ca.set(&release.scope, Keys::new()).await;
    }
    let authority =
        derived::authority(release.joins.as_ref().unwrap_or(&release.scope), &password)?;
    let certificate = match ca.text("ca.crt") {
        Some(known) if authority.has_key_of(&known) => known,
        Some(_) if is_running && !release.hibernates => {
            let name = raft.name.to_owned();
            let ca = ca.name.to_owned();
            return Err(SecretError::OtherRaftPassword { name, ca });
        }
        _ => authority.cert().to_owned(),
    };
    ca.set(&release.scope, Keys::from([("ca.crt", certificate), (SOURCE, source)])).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_stays_text_in_each_key() {
        let [user, database, host, namespace, domain] =
            ["app", "a b", "pg-rw", "db", "local"].map(str::to_owned);
        let keys = Login { user, database, host, namespace, domain }.keys("x:@&\\");
        assert_eq!(keys["uri"], "postgresql://app:x%3A%40%26%5C@pg-rw.db:5432/a%20b");
        assert!(
            keys["fqdn-jdbc-uri"].ends_with("svc.local:5432/a%20b?password=x%3A%40%26%5C&user=app")
        );
        assert_eq!(keys["pgpass"], "pg-rw:5432:a b:app:x\\:@&\\\\\n");
    }
}
