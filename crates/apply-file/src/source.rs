//! Reads the file, and what the Helm chart adds to it.

use std::path::{Path, PathBuf};

use howdah_config::cluster::from_yaml;
use howdah_config::desired::{Desired, remove_nulls};
use howdah_core::provision::Password;
use howdah_pki::files;
use serde_json::Value;

use crate::kubernetes::release::{self, PasswordSource, Release};
use crate::kubernetes::{self, secrets};

/// The name of the file in the chart's ConfigMap.
pub const CHART_FILE: &str = "cluster.yml";
const MAX_BYTES: u64 = 1 << 20;

/// The texts, as they were read at one moment.
#[derive(Clone, PartialEq, Eq)]
pub struct Source {
    path: PathBuf,
    text: String,
    release: Option<String>,
    passwords: Vec<Password>,
    /// The ConfigMap, if the texts come from the API of Kubernetes.
    pub(super) object: Option<Value>,
}

fn read_text(path: &Path) -> Result<String, String> {
    if path.metadata().is_ok_and(|metadata| metadata.len() > MAX_BYTES || !metadata.is_file()) {
        return Err(format!("{} is not a file of at most {MAX_BYTES} bytes", path.display()));
    }
    let bytes =
        std::fs::read(path).map_err(|why| format!("cannot read {}: {why}", path.display()))?;
    howdah_pki::text::decode(&bytes).map_err(|why| format!("{}: {why}", path.display()))
}

impl Source {
    /// With the name of a `config_map`, it reads that instead of the mounted copy, which can be a minute old.
    ///
    /// # Errors
    /// Why it cannot be read.
    pub async fn read(path: &Path, config_map: Option<&str>) -> Result<Self, String> {
        let Some(name) = config_map else {
            let release = Some(path.with_file_name(release::FILE)).filter(|path| path.exists());
            let release = release.as_deref().map(read_text).transpose()?;
            let text = read_text(path)?;
            let passwords = Vec::new();
            let mut source = Self { path: path.to_owned(), text, release, passwords, object: None };
            if source.text.contains("password_file") {
                let roles = source.desired()?.objects.roles.into_values();
                source.passwords = roles.filter_map(|role| role.password).collect();
            }
            return Ok(source);
        };
        let object = kubernetes::get(&format!("configmaps/{name}")).await;
        let object = object.map_err(|why| why.to_string())?;
        let text = |key: &str| Some(object.as_ref()?["data"][key].as_str()?.to_owned());
        let missing = || format!("the ConfigMap {name} does not exist, or lacks {CHART_FILE}");
        let release = text(release::FILE);
        let text = text(CHART_FILE).ok_or_else(missing)?;
        Ok(Self { path: path.to_owned(), text, release, passwords: Vec::new(), object })
    }

    /// It includes the passwords in other files, mixed with the cluster's `secret`. The chart's file names none.
    pub fn checksum(&self, secret: &[u8]) -> u16 {
        let mut checksum = crc32fast::Hasher::new();
        if self.release.is_none() {
            checksum.update(secret);
        }
        let texts = [&self.text].into_iter().chain(&self.release);
        texts
            .chain(self.passwords.iter().map(|password| &password.0))
            .for_each(|text| checksum.update(text.as_bytes()));
        checksum.finalize() as u16
    }

    /// `None` outside the chart.
    ///
    /// # Errors
    /// If it is not valid JSON.
    pub fn release(&self) -> Result<Option<Release>, String> {
        let parsed = self.release.as_deref().map(serde_json::from_str).transpose();
        parsed.map_err(|why| format!("{}: {why}", release::FILE))
    }

    /// # Errors
    /// The first mistake in the file.
    pub fn desired(&self) -> Result<Desired, String> {
        let mut document = from_yaml(&self.path, &self.text).map_err(|why| why.to_string())?;
        if self.release.is_some() {
            // In Helm's values, null removes a key.
            remove_nulls(&mut document);
        }
        let desired = Desired::read(&document, self.path.parent().unwrap_or(Path::new("")));
        desired.map_err(|why| format!("{}: {why}", self.path.display()))
    }

    pub(super) async fn password(
        &self,
        release: &Release,
        PasswordSource { secret, file }: &PasswordSource,
    ) -> Result<Password, String> {
        let text = match self.object {
            Some(_) => secrets::password(release, secret).await.map_err(|why| why.to_string())?,
            None => files::read_secret(file).map_err(|_| {
                format!(
                    "the Secret {secret} does not exist, or the leader's pod is older than its role"
                )
            })?,
        };
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err(format!("the Secret {secret} has an empty password")),
            password => Ok(Password(password.to_owned())),
        }
    }
}
