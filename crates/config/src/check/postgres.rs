//! Checks what only the installed PostgreSQL and this machine can decide: the values of parameters, and whether the
//! libraries, files and locales exist that the configuration names.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use howdah_core::text::shell_word;
use howdah_pgdata::conf::judge::{Judge, Parameters};
use howdah_pgdata::conf::settings::replaces_tls;
use howdah_pgdata::versions;
use howdah_pki::tls_store::check::pem_format;
use nix::unistd::User;

use super::Checker;
use super::certificates::with_remedy;
use crate::schema::error::Finding;
use crate::schema::parameters;
use crate::schema::reader::one_line;
use crate::schema::secret::shown_parameter;
use crate::sections::hba;

/// Parameters that name files for TLS, and their defaults.
const TLS_FILES: [(&str, &str); 5] = [
    ("ssl_cert_file", "server.crt"),
    ("ssl_key_file", "server.key"),
    ("ssl_ca_file", ""),
    ("ssl_crl_file", ""),
    ("ssl_dh_params_file", ""),
];

impl<'a> Checker<'a> {
    pub(super) fn postgres(&mut self, user: &User, major: u32) {
        let config = self.config;
        let server = Judge { bin_dir: &config.postgresql.bin_dir, user };
        self.access_files(major);
        self.tls_files(user);
        self.libraries(&server);
        let checked = match server.refusal(&[]) {
            Ok(None) => self.values(&server, major).and_then(|()| self.locales(&server)),
            Ok(Some(message)) => Err(std::io::Error::other(message)),
            Err(error) => Err(error),
        };
        if let Err(why) = checked {
            let what = one_line(&format!("PostgreSQL cannot check the parameters ({why})"));
            self.warn("postgresql.bin_dir", what, "check them in its log after the start");
        }
    }

    /// A member starts without such a parameter, so only a change that introduces it fails the check.
    pub(super) fn memory(&mut self, user: &User, fails_check: bool) {
        let server = Judge { bin_dir: &self.config.postgresql.bin_dir, user };
        for it in server.without_memory(&self.effective()) {
            let what =
                format!("PostgreSQL would not start with `{}`, because {}", it.value, it.cause);
            let finding = self.config.finding(
                &self.key_of(&it.name),
                what,
                "correct or remove it".to_owned(),
            );
            self.findings.push(Finding { fails_check, ..finding });
        }
    }

    fn warn(&mut self, key: &str, what: String, remedy: &str) {
        let finding = self.config.finding(key, what, remedy.to_owned());
        self.findings.push(Finding { fails_check: false, ..finding });
    }

    /// The parameters of this member: its own, and the cluster's that they do not override.
    fn effective(&self) -> Parameters<'a> {
        let config = self.config;
        let all = config.bootstrap.settings.parameters.iter().chain(&config.postgresql.parameters);
        all.map(|(name, value)| (name.as_str(), value.as_str())).collect()
    }

    /// The key that sets a parameter.
    fn key_of(&self, name: &str) -> String {
        let is_own = self.config.postgresql.parameters.contains_key(name);
        let is_cluster_wide =
            !is_own && self.config.bootstrap.settings.parameters.contains_key(name);
        format!(
            "{}postgresql.parameters.{name}",
            if is_cluster_wide { "bootstrap.dcs." } else { "" }
        )
    }

    fn has_data(&self) -> bool {
        self.config.postgresql.data_dir.join("PG_VERSION").exists()
    }

    /// Lets the server judge the parameters that the table of its version accepts.
    fn values(&mut self, server: &Judge<'_>, major: u32) -> std::io::Result<()> {
        let mut all = self.effective();
        let owned = all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        for (name, ..) in parameters::for_major(&owned.collect(), major) {
            all.remove(name.as_str());
        }
        for refused in server.refused_values(&all)? {
            let value = shown_parameter(&refused.name, &refused.value);
            let what =
                one_line(&format!("PostgreSQL {major} refuses `{value}`: {}", refused.cause));
            self.add(&self.key_of(&refused.name), what, "correct or remove it".to_owned());
        }
        Ok(())
    }

    /// Checks the locales for initdb. A standby needs them, too.
    fn locales(&mut self, server: &Judge<'_>) -> std::io::Result<()> {
        if self.has_data() {
            return Ok(());
        }
        let config = self.config;
        for (option, locale) in config.bootstrap.initdb.iter().filter_map(|one| one.split_once('='))
        {
            let is_locale = option == "--locale" || option.starts_with("--lc-");
            // The server accepts the same locales for all categories, but only some categories are parameters.
            if is_locale && server.refusal(&[("lc_monetary", locale)])?.is_some() {
                let what =
                    one_line(&format!("the locale `{locale}` does not exist on this machine"));
                let remedy = "install it, or write one that `locale -a` shows";
                self.add("bootstrap.initdb", what, remedy.to_owned());
            }
        }
        Ok(())
    }

    fn libraries(&mut self, server: &Judge<'_>) {
        let missing = server.missing_libraries(&self.effective(), &self.config.postgresql.data_dir);
        for (name, library) in missing {
            let what = one_line(&format!("the library `{library}` is not installed"));
            let remedy = format!(
                "install its package, which copies it to {}, or correct the name",
                server.library_dir().unwrap_or_default().display()
            );
            self.add(&self.key_of(name), what, remedy);
        }
    }

    /// Checks that a file exists, and returns its path. PostgreSQL searches relative paths in the data directory.
    fn existing(&mut self, key: &str, file: &str) -> Option<PathBuf> {
        let path = self.config.postgresql.data_dir.join(file);
        // If this user cannot enter the directory, PostgreSQL's user may be able to.
        if path.try_exists().ok()? {
            return Some(path);
        }
        let what = one_line(&format!("{} does not exist", path.display()));
        if Path::new(file).is_relative() && !self.has_data() {
            let remedy = "unless it comes with a copy of the leader's data, write an absolute path";
            self.warn(key, what, remedy);
        } else {
            self.add(key, what, "create it, or correct the path".to_owned());
        }
        None
    }

    fn tls_files(&mut self, user: &User) {
        let config = self.config;
        let all = self.effective();
        let own = config.postgres_tls();
        if let Some(paths) = own {
            self.key_mode("tls.key", &paths.key, user);
        }
        let is_on = match all.get("ssl") {
            Some(value) => !replaces_tls("ssl", value),
            None => own.is_some() || all.iter().any(|(name, value)| replaces_tls(name, value)),
        };
        // A member starts without the CA of the clients, so this is only a warning.
        let client_ca = all.get("ssl_ca_file").filter(|name| own.is_some() && !name.is_empty());
        let client_ca = client_ca.map(|name| config.postgresql.data_dir.join(name));
        if let Some(Err(why)) = client_ca.map(|path| howdah_pki::foreign::certificates_in(&path)) {
            let what =
                one_line(&format!("no client can log in with a certificate of this CA ({why})"));
            self.warn(&self.key_of("ssl_ca_file"), what, "provide the file on each member");
        }
        // Howdah's certificates replace the first three files.
        let used = TLS_FILES.into_iter().skip(if own.is_some() { 3 } else { 0 });
        for (name, default) in used.filter(|_| is_on) {
            let key = self.key_of(name);
            let file = all.get(name).copied().unwrap_or(default);
            let path = (!file.is_empty()).then(|| self.existing(&key, file));
            let Some(path) = path.flatten() else { continue };
            self.readable(&path, user);
            if name == "ssl_key_file" {
                self.key_mode(&key, &path, user);
            }
            if let Err(why) = pem_format(&path) {
                self.findings.push(with_remedy(config, &key, &why.to_string(), "correct the file"));
            }
        }
    }

    /// Applies PostgreSQL's rule for the file with its private key.
    fn key_mode(&mut self, key: &str, path: &Path, user: &User) {
        let Ok(meta) = std::fs::metadata(path) else { return };
        let forbidden = if meta.uid() == 0 { 0o037 } else { 0o077 };
        if meta.mode() & forbidden != 0 || ![0, user.uid.as_raw()].contains(&meta.uid()) {
            let path = path.display();
            let name = &user.name;
            let what = format!(
                "PostgreSQL does not accept the owner or mode of {path} (uid {}, {:04o})",
                meta.uid(),
                meta.mode() & 0o777
            );
            let path = shell_word(&path.to_string());
            self.add(key, what, format!("run `chown {name} {path}` and `chmod 0600 {path}`"));
        }
    }

    /// Checks the lines for pg_hba.conf and pg_ident.conf that depend on the version or on other files.
    fn access_files(&mut self, major: u32) {
        let pg = &self.config.postgresql;
        let bootstrap = &self.config.bootstrap;
        let hba = match (pg.pg_hba.is_empty(), bootstrap.has_dcs_hba) {
            (false, _) => ("postgresql.pg_hba", &pg.pg_hba),
            (true, true) => ("bootstrap.dcs.postgresql.pg_hba", &bootstrap.settings.pg_hba),
            (true, false) => ("bootstrap.pg_hba", &bootstrap.settings.pg_hba),
        };
        for (key, lines) in [hba, ("postgresql.pg_ident", &pg.pg_ident)] {
            for needs in lines.iter().map(|line| hba::needs(line)) {
                let word = &needs.keyword;
                let (first, last) = versions::with_hba_keyword(&needs.keyword).into_inner();
                let cause = if major < first {
                    format!("version {first} introduced it")
                } else if major > last {
                    format!("version {} removed it", last + 1)
                } else {
                    needs.files.iter().for_each(|file| drop(self.existing(key, file)));
                    continue;
                };
                self.add(
                    key,
                    format!("PostgreSQL {major} has no `{word}`; {cause}"),
                    "remove the line".to_owned(),
                );
            }
        }
    }
}
