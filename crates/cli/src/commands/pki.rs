//! `howdah pki`: creates a cluster's CA and issues certificates. Works on files only, without a cluster.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use howdah_config::Config;
use howdah_core::text::shell_path;
use howdah_pki::certificate_info::{CertificateInfo, in_file, wall_clock};
use howdah_pki::files::{self, CA_CERT, CA_KEY, CERT, KEY};
use howdah_pki::{CertificateAuthority, CertificateRequest, Identity, Paths, Role, derived};
use serde::Serialize;

use crate::args::{
    CertificateRole, Global, PkiCaArgs, PkiInitArgs, PkiIssueArgs, PkiRenewArgs, PkiStatusArgs,
    days,
};
use crate::failure::{DONE, Failure, REFUSED};
use crate::output;
use crate::own_files::{config_file, local_ca_dir};

fn error(why: impl std::fmt::Display) -> Failure {
    Failure::Error(why.to_string())
}

pub(super) fn init(global: &Global, args: &PkiInitArgs) -> Result<u8, Failure> {
    // Every certificate contains the scope, so check it before the CA is created.
    Identity::new(&args.scope, Role::Admin, "x").map_err(|why| Failure::Usage(why.to_string()))?;
    CertificateAuthority::create(&args.dir, &args.scope, days(args.days)).map_err(error)?;
    print_written(global, &args.dir, &[CA_CERT, CA_KEY])
}

/// Where the member or the separate proxy on this machine gets its certificates.
struct OwnCertificates {
    scope: String,
    password: Option<howdah_config::Secret>,
    tls: Option<Paths>,
}

impl OwnCertificates {
    fn load(global: &Global) -> Result<Self, Failure> {
        if let Some(proxy) = crate::proxy_machine::on_this_machine(global) {
            return Ok(Self { scope: proxy.scope, password: proxy.password, tls: proxy.tls });
        }
        let (config, _) =
            Config::load(&config_file(global)).map_err(|why| Failure::Usage(why.to_string()))?;
        Ok(Self { scope: config.scope, password: config.raft.password, tls: config.tls })
    }
}

pub(super) fn ca(global: &Global, args: &PkiCaArgs) -> Result<u8, Failure> {
    let usage = |why: &dyn std::fmt::Display| Failure::Usage(why.to_string());
    let derive = |scope: &str, password: &str| {
        derived::authority(scope, password).map(|ca| ca.cert().to_owned()).map_err(error)
    };
    let certificate =
        if let Some((file, scope)) = args.password_file.as_ref().zip(args.scope.as_deref()) {
            derive(
                scope,
                files::read_secret(file).map_err(|why| usage(&why))?.trim_end_matches(['\r', '\n']),
            )?
        } else {
            let OwnCertificates { scope, password, tls } = OwnCertificates::load(global)?;
            match (password, tls) {
                (Some(password), _) => derive(&scope, password.reveal())?,
                (None, Some(paths)) => files::read_certificates(&paths.ca).map_err(error)?,
                (None, None) => {
                    return Err(Failure::Refused("this member has no certificates".to_owned()));
                }
            }
        };
    let view = serde_json::json!({ "certificate": certificate });
    output::print(&output::render(global.output, &view, || certificate)?)?;
    Ok(DONE)
}

pub(super) fn issue(global: &Global, args: &PkiIssueArgs) -> Result<u8, Failure> {
    let role = match args.role {
        CertificateRole::Member => Role::Member,
        CertificateRole::Viewer => Role::Viewer,
        CertificateRole::Operator => Role::Operator,
        CertificateRole::Admin => Role::Admin,
    };
    let ca = load_ca(global, &args.dir)?;
    let scope = scope_of(&ca, &args.dir)?;
    let identity = Identity::new(&scope, role, &args.name);
    let identity = identity.map_err(|why| Failure::Usage(why.to_string()))?;
    if args.out.is_none() && matches!(args.name.as_str(), "." | "..") {
        let text = format!(
            "`{}` cannot be the name of a directory; choose another name, or add --out DIR",
            args.name
        );
        return Err(Failure::Usage(text));
    }
    let out = args.out.clone().unwrap_or_else(|| args.dir.join(&args.name));
    if out.join(CERT).exists() {
        let text = format!(
            "{} already exists; to renew it for the same hosts, run `howdah pki renew {} --dir {}`; \
             to change its hosts, delete {} first",
            out.join(CERT).display(),
            shell_path(&out),
            shell_path(&args.dir),
            out.display()
        );
        return Err(Failure::Refused(text));
    }
    let lifetime = days(args.days);
    let wanted = CertificateRequest { identity, hosts: args.host.clone(), lifetime };
    ca.issue_into(&wanted, &Paths::in_dir(&out)).map_err(error)?;
    print_written(global, &out, &[CA_CERT, CERT, KEY])
}

fn load_ca(global: &Global, dir: &Path) -> Result<CertificateAuthority, Failure> {
    CertificateAuthority::load(dir).map_err(|why| {
        if dir.exists() {
            return error(why);
        }
        if let Some(local) = local_ca_dir(global) {
            let hint = format!("this member has the CA, so add `--dir {}`, and for a new certificate `--out DIR`", local.display());
            return Failure::Error(format!("{why}; {hint}"));
        }
        let known = global
            .keys
            .as_deref()
            .and_then(crate::client::ca_beside)
            .unwrap_or_else(|| "SCOPE/pki".into());
        Failure::Error(format!(
            "{why}; for a cluster from `howdah init`, add --dir {}; if that is lost, run the command on a member",
            known.display()
        ))
    })
}

pub(super) fn renew(global: &Global, args: &PkiRenewArgs) -> Result<u8, Failure> {
    let ca = load_ca(global, &args.dir)?;
    for certificate_dir in &args.certificate_dirs {
        let certificate = certificate(&certificate_dir.join(CERT))?;
        let identity = certificate
            .identity
            .map_err(|why| error(format!("{}: {why}", certificate_dir.display())))?;
        let scope = scope_of(&ca, &args.dir)?;
        if identity.scope != scope {
            return Err(Failure::Refused(format!(
                "{} contains a certificate for {identity}; this CA belongs to cluster `{scope}`",
                certificate_dir.display()
            )));
        }
        let wanted =
            CertificateRequest { identity, hosts: certificate.hosts, lifetime: days(args.days) };
        ca.issue_into(&wanted, &Paths::in_dir(certificate_dir)).map_err(error)?;
        print_written(global, certificate_dir, &[CA_CERT, CERT, KEY])?;
    }
    Ok(DONE)
}

/// Returns the cluster's name, which is in the subject of a CA that howdah has created.
fn scope_of(ca: &CertificateAuthority, dir: &Path) -> Result<String, Failure> {
    ca.scope().ok_or_else(|| {
        Failure::Refused(format!(
            "{} was not created by `howdah pki init`; let that CA issue certificates with the URI \
             howdah://SCOPE/ROLE/NAME",
            dir.join(CA_CERT).display()
        ))
    })
}

fn certificate(path: &Path) -> Result<CertificateInfo, Failure> {
    let mut certificates = in_file(path).map_err(error)?;
    // Further certificates in the file are intermediate CAs.
    Ok(certificates.swap_remove(0))
}

/// The files that a command has written.
#[derive(Debug, Serialize)]
struct WrittenView {
    written: Vec<PathBuf>,
}

fn print_written(global: &Global, dir: &Path, names: &[&str]) -> Result<u8, Failure> {
    let view = WrittenView { written: names.iter().map(|name| dir.join(name)).collect() };
    let lines = || view.written.iter().map(|path| format!("{}\n", path.display())).collect();
    output::print(&output::render_one_of_several(global.output, &view, lines)?)?;
    Ok(DONE)
}

/// A certificate, for programs.
#[derive(Debug, Serialize)]
struct CertificateView {
    file: PathBuf,
    holder: String,
    hosts: Vec<String>,
    issuer: String,
    ends: String,
    days_left: u64,
    state: &'static str,
}

/// Returns `REFUSED` if a certificate is not valid now or must be renewed.
pub(super) fn status(global: &Global, args: &PkiStatusArgs) -> Result<u8, Failure> {
    let mut files = Vec::new();
    for path in &args.paths {
        files.extend(certificates_in(path)?);
    }
    if args.paths.is_empty() {
        files = certificates_of_machine(global)?;
    }
    let now = wall_clock();
    let mut views = Vec::new();
    for file in &files {
        for certificate in in_file(file).map_err(error)? {
            views.push(view(file, certificate, now)?);
        }
    }
    let table = || {
        let row = |view: &CertificateView| {
            let file = view.file.display().to_string();
            let hosts = view.hosts.join(" ");
            let left = format!("{} d", view.days_left);
            vec![file, view.holder.clone(), hosts, view.ends.clone(), left, view.state.to_owned()]
        };
        let rows: Vec<_> = views.iter().map(row).collect();
        output::table(&["File", "Holder", "Hosts", "Ends", "Left", "State"], &rows, &[4])
    };
    output::print(&output::render(global.output, &views, table)?)?;
    Ok(if views.iter().all(|view| view.state == "good") { DONE } else { REFUSED })
}

/// Those of the member or the proxy. Other machines than members add those of --keys, and then need no configuration.
fn certificates_of_machine(global: &Global) -> Result<Vec<PathBuf>, Failure> {
    let own = OwnCertificates::load(global).and_then(|own| {
        let missing = || Failure::Refused("the configuration has no section `tls`".to_owned());
        own.tls.map(|tls| vec![tls.cert, tls.ca]).ok_or_else(missing)
    });
    match &global.keys {
        Some(dir) if global.config.is_none() && !config_file(global).exists() => {
            certificates_in(dir)
        }
        Some(dir) if crate::proxy_machine::on_this_machine(global).is_some() => {
            Ok([own?, certificates_in(dir)?].concat())
        }
        _ => own,
    }
}

fn certificates_in(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = std::fs::read_dir(path).map_err(Failure::io(path.display()))?;
    let mut found: Vec<PathBuf> = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == "crt"))
        .collect();
    found.sort();
    if found.is_empty() {
        return Err(error(format!("{} contains no *.crt file", path.display())));
    }
    Ok(found)
}

fn view(
    file: &Path,
    certificate: CertificateInfo,
    now: SystemTime,
) -> Result<CertificateView, Failure> {
    let left = certificate.remaining(now);
    let state = if left.is_zero() {
        "expired"
    } else if certificate.not_before > now {
        "not yet"
    } else if certificate.is_due(now) {
        "renew"
    } else {
        "good"
    };
    let holder = match &certificate.identity {
        _ if certificate.is_ca => certificate.subject.clone(),
        Ok(identity) => identity.to_string(),
        Err(why) => format!("unknown: {why}"),
    };
    let ends = jiff::Timestamp::try_from(certificate.not_after).map_err(error)?;
    Ok(CertificateView {
        file: file.to_owned(),
        holder,
        hosts: certificate.hosts,
        issuer: certificate.issuer,
        ends: ends.strftime("%Y-%m-%d %H:%M UTC").to_string(),
        days_left: left.as_secs() / Duration::from_secs(24 * 3600).as_secs(),
        state,
    })
}
