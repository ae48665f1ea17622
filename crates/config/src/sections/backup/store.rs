//! The kinds of stores, and their credentials.

use std::path::PathBuf;

use howdah_core::MemberName;

use crate::schema::password;
use crate::schema::reader::Section;
use crate::schema::secret::Secret;

#[derive(Clone, Debug)]
pub enum Store {
    Directory {
        host: Option<MemberName>,
        /// It has no symbolic links, and its directories cannot be synced.
        is_smb: bool,
    },
    /// Without a key, the role of the machine or of the service account is used.
    S3 {
        bucket: String,
        region: String,
        key: Option<S3Key>,
        kms_key_id: Option<String>,
        customer_key: Option<Secret>,
    },
    Gcs {
        bucket: String,
        key_file: Option<PathBuf>,
    },
    Azure {
        container: String,
        account: String,
        key: Secret,
    },
}

/// The id, the secret and possibly a session token. Each has its file, and the value that this had at the start.
#[derive(Clone, Debug)]
pub struct S3Key(Vec<(PathBuf, Secret)>);

impl S3Key {
    /// Reads the files again, because another program replaces a temporary key before it expires.
    pub fn current(&self) -> impl Iterator<Item = Secret> {
        self.0
            .iter()
            .map(|(file, first)| password::read_again(file).unwrap_or_else(|| first.clone()))
    }
}

/// Returns the store, and the path in it.
pub(super) fn read(section: &Section<'_>, written: &str) -> Option<(Store, String)> {
    let (scheme, rest) = written.split_once("://").unwrap_or(("", written));
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    let bucket = bucket.to_owned();
    let path = format!("/{}", path.trim_end_matches('/'));
    let is_name = !bucket.is_empty()
        && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
    let is_path = !path.contains(char::is_control) && !path.contains("//") && path.trim() == path;
    if !scheme.is_empty() && section.has("host") {
        section.error("host", "applies only to a directory", "remove it");
    }
    if scheme != "s3" && section.has("s3_encryption") {
        section.error("s3_encryption", "applies only to an `s3://` destination", "remove it");
    }
    let store = match scheme {
        "" if is_path && bucket.is_empty() && path != "/" => {
            let is_smb = section.value::<String>("file_system") == "smb";
            Store::Directory { host: section.get("host").map(MemberName), is_smb }
        }
        "s3" if is_path && is_name => s3(section, bucket),
        "gs" if is_path && is_name => Store::Gcs {
            bucket,
            key_file: section.section("google_credentials").get("application_credentials_file"),
        },
        "azure" if is_path && is_name => {
            let azure = section.section("azure_credentials");
            if !azure.has("storage_account") || !azure.has("storage_key_file") {
                section.error(
                    "azure_credentials",
                    "is incomplete",
                    "set storage_account and storage_key_file",
                );
            }
            let key = password::in_file(&azure, "storage_key_file");
            Store::Azure { container: bucket, account: word(&azure, "storage_account"), key: key? }
        }
        _ => {
            let remedy = "write an absolute path, or s3://, gs:// or azure:// with BUCKET/PATH";
            section.error("destination_path", "is not a valid destination", remedy);
            return None;
        }
    };
    Some((store, path))
}

/// Reads a value that becomes a part of a host name or a path.
pub(super) fn word(section: &Section<'_>, key: &str) -> String {
    let text: String = section.value(key);
    if !text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        || text.starts_with('.')
    {
        section.error(
            key,
            format!("invalid name `{text}`"),
            "use letters, digits, dashes, underscores and dots",
        );
    }
    text
}

fn s3(backup: &Section<'_>, bucket: String) -> Store {
    let encryption = backup.section("s3_encryption");
    if encryption.has("kms_key_id") && encryption.has("customer_key_file") {
        backup.error("s3_encryption", "has two keys", "remove one of them");
    }
    Store::S3 {
        bucket,
        region: word(backup, "region"),
        key: s3_key(backup),
        kms_key_id: encryption.text("kms_key_id"),
        customer_key: password::in_file(&encryption, "customer_key_file"),
    }
}

fn s3_key(backup: &Section<'_>) -> Option<S3Key> {
    let section = backup.section("s3_credentials");
    let files = ["access_key_id_file", "secret_access_key_file", "session_token_file"];
    let inherits: bool = section.value("inherit_from_iam_role");
    if files[..2].iter().any(|key| section.has(key) == inherits)
        || inherits && section.has(files[2])
    {
        let remedy = "set either access_key_id_file and secret_access_key_file, or `inherit_from_iam_role: true`";
        backup.error("s3_credentials", "is incomplete or ambiguous", remedy);
    }
    let read = |key| Some((PathBuf::from(section.text(key)?), password::in_file(&section, key)?));
    let [id, secret, token] = files.map(read);
    Some(S3Key([id?, secret?].into_iter().chain(token).collect()))
}
