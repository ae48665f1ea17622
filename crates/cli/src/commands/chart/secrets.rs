//! The Secrets of a release. A password is generated once and never changed; the other keys follow from it.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use howdah_api::kubernetes;
use howdah_pki::derived;
use rand::distr::{Alphanumeric, SampleString as _};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Release, error, report};
use crate::failure::Failure;
use crate::output::dsn::encoded;

const PASSWORD_LENGTH: usize = 48;
const PORT: u16 = 5432;
/// The version of the Secret with the Raft password from which the CA was derived.
const SOURCE: &str = "source";

type Keys = BTreeMap<&'static str, String>;

#[derive(Clone, Deserialize)]
pub(super) struct Login {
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
        let (short, long) =
            (format!("{host}.{namespace}"), format!("{host}.{namespace}.svc.{domain}"));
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
    async fn get(name: &'a str) -> Result<Self, Failure> {
        Ok(Self { name, object: kubernetes::get(&format!("secrets/{name}")).await? })
    }

    fn text(&self, key: &str) -> Option<String> {
        String::from_utf8(STANDARD.decode(self.object.as_ref()?["data"][key].as_str()?).ok()?).ok()
    }

    /// As a member reads it from its file.
    fn password(&self) -> Result<String, Failure> {
        let text = self.text("password").map(|it| it.trim_end_matches(['\r', '\n']).to_owned());
        text.filter(|it| !it.is_empty()).ok_or_else(|| {
            Failure::Refused(format!(
                "the Secret {} does not exist, or has no key `password`; create it",
                self.name
            ))
        })
    }

    async fn set(&self, scope: &str, keys: Keys) -> Result<(), Failure> {
        let name = self.name;
        let Some(seen) = &self.object else {
            let labels =
                json!({ "app.kubernetes.io/name": "howdah", "app.kubernetes.io/instance": scope });
            let object =
                json!({ "metadata": { "name": name, "labels": labels }, "stringData": keys });
            kubernetes::create("secrets", &object).await?;
            return report(&format!("created the Secret {name}"));
        };
        if keys.iter().all(|(key, value)| self.text(key).as_ref() == Some(value)) {
            return Ok(());
        }
        kubernetes::patch(&format!("secrets/{name}"), seen, json!({ "stringData": keys })).await?;
        report(&format!("updated the Secret {name}"))
    }

    /// A cluster of CloudNativePG with the same name has Secrets with the same names.
    fn check_owner(&self) -> Result<(), Failure> {
        let owner = self
            .object
            .as_ref()
            .and_then(|it| it["metadata"]["ownerReferences"][0]["kind"].as_str());
        owner.map_or(Ok(()), |kind| {
            Err(Failure::Refused(format!(
                "the Secret {} belongs to a {kind}; choose another name for the release, or name it as existingSecret",
                self.name
            )))
        })
    }
}

pub(super) async fn ensure(release: &Release) -> Result<(), Failure> {
    let ca = Secret::get(&release.ca_secret).await?;
    ca.check_owner()?;
    for (name, login) in &release.secrets {
        let secret = Secret::get(name).await?;
        secret.check_owner()?;
        let password = match secret.object {
            Some(_) => secret.password()?,
            None => Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_LENGTH),
        };
        let mut keys = login.as_ref().map(|it| it.keys(&password)).unwrap_or_default();
        keys.insert("password", password);
        secret.set(&release.scope, keys).await?;
    }
    let raft = Secret::get(&release.raft_secret).await?;
    let password = raft.password()?;
    let source =
        raft.object.iter().filter_map(|it| it["metadata"]["resourceVersion"].as_str()).collect();
    if ca.text(SOURCE).as_ref() == Some(&source) {
        return Ok(());
    }
    let certificate =
        derived::authority(&release.scope, &password).map_err(error)?.cert().to_owned();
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
