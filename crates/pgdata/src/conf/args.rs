//! Command-line arguments of the postmaster, which the guard starts.
//!
//! They take precedence over `postgresql.auto.conf`, so ALTER SYSTEM cannot change the port or the
//! HBA file. A reload cannot change them either, so no setting that depends on the role is here.

use crate::conf::settings::PgSettings;

/// Arguments after the program name, without secrets.
pub fn postmaster_args(settings: &PgSettings) -> Vec<String> {
    let mut args = vec!["-D".to_owned(), settings.data_dir.display().to_string()];
    // postgresql.conf can name another directory. `data_directory` and `config_file` are not in
    // howdah.conf, because a restored backup would then use the files of this member.
    let data_directory = ("data_directory", settings.data_dir.display().to_string());
    let config_file = ("config_file", settings.main_file().display().to_string());
    for (name, value) in settings.pinned().into_iter().chain([data_directory, config_file]) {
        args.push("-c".to_owned());
        args.push(format!("{name}={value}"));
    }
    args
}
