//! `howdah import`: converts a configuration of Patroni.

use howdah_config::patroni::import;
use howdah_config::{ConfigError, Sources};

use crate::args::ImportArgs;
use crate::failure::{DONE, Failure};
use crate::output;

pub(super) fn run(args: &ImportArgs) -> Result<u8, Failure> {
    let usage = |error: ConfigError| Failure::Usage(error.to_string());
    let imported =
        import(&Sources::read(&args.file).map_err(usage)?, &args.partners).map_err(usage)?;
    output::print(&imported.text)?;
    match imported.errors {
        0 => Ok(DONE),
        _ => Err(Failure::Refused(
            "the result needs corrections; its first lines list them".to_owned(),
        )),
    }
}
