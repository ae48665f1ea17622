//! Checks the authentication method of a line and its options, with the rules of PostgreSQL's hba.c.

use std::collections::BTreeMap;

use super::tokens::{Field, joined};
use super::{Mistake, error, refused};
use crate::schema::reader::nearest;
use crate::schema::secret::without_secrets;

const METHODS: &[&str] = &[
    "trust",
    "reject",
    "scram-sha-256",
    "md5",
    "password",
    "gss",
    "sspi",
    "ident",
    "peer",
    "ldap",
    "radius",
    "cert",
    "pam",
    "bsd",
    "oauth",
];

/// Options, and the methods that have them.
const OPTIONS: &[(&[&str], &[&str])] = &[
    (&["clientcert", "clientname"], METHODS),
    (&["map"], &["ident", "peer", "gss", "sspi", "cert", "oauth"]),
    (&["pamservice", "pam_use_hostname"], &["pam"]),
    (&["krb_realm", "include_realm"], &["gss", "sspi"]),
    (&["compat_realm", "upn_username"], &["sspi"]),
    (&["ldapurl", "ldaptls", "ldapscheme", "ldapserver", "ldapport"], &["ldap"]),
    (LDAP_BIND, &["ldap"]),
    (LDAP_SEARCH, &["ldap"]),
    (&["radiusservers", "radiussecrets", "radiusports", "radiusidentifiers"], &["radius"]),
    (&["issuer", "scope", "validator", "delegate_ident_mapping"], &["oauth"]),
];
/// The options of LDAP's two modes, which exclude each other.
const LDAP_BIND: &[&str] = &["ldapprefix", "ldapsuffix"];
const LDAP_SEARCH: &[&str] =
    &["ldapbasedn", "ldapbinddn", "ldapbindpasswd", "ldapsearchattribute", "ldapsearchfilter"];

const QUOTE: &str = "put a value that contains a comma or a space in double quotes";

type Options<'a> = BTreeMap<&'a str, &'a str>;

/// Checks the method of a line with the connection type `kind`.
pub(super) fn check(kind: &str, method: &str, fields: &[Field]) -> Result<(), Mistake> {
    if !METHODS.contains(&method) {
        let remedy = match nearest(method, METHODS) {
            Some(known) => format!("did you mean `{known}`?"),
            None => {
                "write scram-sha-256, peer, cert, reject or another method of PostgreSQL".to_owned()
            }
        };
        return error(format!("invalid authentication method `{method}`"), remedy);
    }
    let written: Vec<String> = fields.iter().map(|field| joined(field)).collect();
    if let Some(at) = written.iter().position(|option| !option.contains('=')) {
        // It can be the end of a password that contains a space.
        let shown = without_secrets(&written[..=at].join(" "));
        let shown = if shown.ends_with(&written[at]) { &written[at] } else { &shown };
        return error(
            format!("invalid option `{shown}`"),
            "write NAME=VALUE, or remove the option",
        );
    }
    check_connection_type(kind, method)?;
    let options = options(method, fields)?;
    check_client_certificate(kind, method, &options)?;
    match method {
        "ldap" => check_ldap(&options),
        "radius" => check_radius(&options),
        "oauth" => check_oauth(&options),
        _ => Ok(()),
    }
}

fn check_connection_type(kind: &str, method: &str) -> Result<(), Mistake> {
    let required = match (method, kind) {
        ("sspi" | "bsd", _) => {
            return refused(
                format!("PostgreSQL has no method `{method}` on Linux"),
                "use another method",
            );
        }
        ("peer", "local") | ("cert", "hostssl") => return Ok(()),
        ("peer", _) => "local",
        ("cert", _) => "hostssl",
        ("gss", "local") => "host",
        _ => return Ok(()),
    };
    let what = format!("the method `{method}` is not possible with the connection type `{kind}`");
    refused(what, format!("write `{required}`, or use another method"))
}

/// Checks that the method has all options of the line, and returns them.
fn options<'f>(method: &str, fields: &'f [Field]) -> Result<Options<'f>, Mistake> {
    let mut options = Options::new();
    for token in fields.iter().flatten() {
        let (name, value) = token.text.split_once('=').unzip();
        let known =
            OPTIONS.iter().find(|(names, _)| name.is_some_and(|name| names.contains(&name)));
        let (Some(name), Some(value), Some((_, methods))) = (name, value, known) else {
            return Err(unknown_option(name.unwrap_or(&token.text), &options));
        };
        if !methods.contains(&method) {
            let what = format!("the method `{method}` has no option `{name}`");
            return refused(
                what,
                format!("remove the option, or use the method {}", methods.join(" or ")),
            );
        }
        options.insert(name, value);
    }
    Ok(options)
}

fn unknown_option(name: &str, earlier: &Options<'_>) -> Mistake {
    let known: Vec<&str> = OPTIONS.iter().flat_map(|(names, _)| *names).copied().collect();
    // It can be a part of a password.
    let secret =
        ["ldapbindpasswd", "radiussecrets"].into_iter().find(|name| earlier.contains_key(name));
    let (what, remedy) = match (secret, nearest(name, &known)) {
        (Some(secret), _) => {
            (format!("an unknown option follows {secret}"), format!("correct its name, or {QUOTE}"))
        }
        (None, Some(known)) => {
            (format!("unknown option `{name}`"), format!("did you mean `{known}`?"))
        }
        (None, None) => (format!("unknown option `{name}`"), format!("remove it, or {QUOTE}")),
    };
    Mistake { what, remedy, prevents_start: false }
}

fn check_client_certificate(
    kind: &str,
    method: &str,
    options: &Options<'_>,
) -> Result<(), Mistake> {
    let checks: &[&str] =
        if method == "cert" { &["verify-full"] } else { &["verify-ca", "verify-full"] };
    for (name, valid) in [("clientcert", checks), ("clientname", &["CN", "DN"])] {
        let Some(value) = options.get(name) else { continue };
        if kind != "hostssl" {
            let what =
                format!("the option `{name}` is not possible with the connection type `{kind}`");
            return refused(what, "write `hostssl`, or remove the option");
        }
        if !valid.contains(value) {
            let remedy = format!("write {}, or remove the option", valid.join(" or "));
            return refused(format!("invalid value `{value}` of {name}"), remedy);
        }
    }
    Ok(())
}

/// PostgreSQL reads ports with `atoi`, and rejects 0.
fn is_port(text: &str) -> bool {
    let digits = text.trim_start().trim_start_matches(['+', '-']).trim_start_matches('0');
    digits.starts_with(|c: char| c.is_ascii_digit())
}

fn check_ldap(options: &Options<'_>) -> Result<(), Mistake> {
    let first_of =
        |names: &[&'static str]| names.iter().copied().find(|name| options.contains_key(name));
    let url = options.get("ldapurl").map(|url| url.to_ascii_lowercase());
    if url.is_some_and(|url| !url.contains("ldap://") && !url.contains("ldaps://")) {
        return refused(
            "invalid value of ldapurl",
            "write a URL that begins with ldap:// or ldaps://",
        );
    }
    if options.get("ldapport").is_some_and(|port| !is_port(port)) {
        return refused("invalid value of ldapport", "write the number of a port");
    }
    if first_of(&["ldapbasedn", "ldapprefix", "ldapsuffix", "ldapurl"]).is_none() {
        let remedy = "add ldapbasedn, ldapprefix, ldapsuffix or ldapurl";
        return refused("the method `ldap` does not know how to find the user", remedy);
    }
    exclude(first_of(LDAP_BIND), first_of(LDAP_SEARCH))?;
    exclude(first_of(&["ldapsearchattribute"]), first_of(&["ldapsearchfilter"]))
}

fn exclude(one: Option<&str>, other: Option<&str>) -> Result<(), Mistake> {
    let (Some(one), Some(other)) = (one, other) else { return Ok(()) };
    refused(format!("the options {one} and {other} exclude each other"), "remove one of them")
}

fn require(method: &str, names: [&str; 2], options: &Options<'_>) -> Result<(), Mistake> {
    match names.iter().find(|name| !options.contains_key(*name)) {
        Some(name) => {
            refused(format!("the method `{method}` requires the option {name}"), "add it")
        }
        None => Ok(()),
    }
}

fn check_radius(options: &Options<'_>) -> Result<(), Mistake> {
    require("radius", ["radiusservers", "radiussecrets"], options)?;
    // The items of these lists can be in quotes of their own.
    let count = |name: &str| {
        let outside_quotes = options.get(name).copied().unwrap_or_default().split('"').step_by(2);
        outside_quotes.map(|part| part.matches(',').count()).sum::<usize>() + 1
    };
    let servers = count("radiusservers");
    for name in ["radiussecrets", "radiusports", "radiusidentifiers"] {
        if ![1, servers].contains(&count(name)) {
            let what = format!("{name} has {} items, but radiusservers has {servers}", count(name));
            return refused(what, "write one item, or one for each server");
        }
    }
    let mut ports = options.get("radiusports").into_iter().flat_map(|ports| ports.split(','));
    if ports.any(|port| !port.is_empty() && !is_port(&port.replace('"', ""))) {
        return refused("invalid value of radiusports", "write the numbers of ports");
    }
    Ok(())
}

fn check_oauth(options: &Options<'_>) -> Result<(), Mistake> {
    require("oauth", ["scope", "issuer"], options)?;
    let delegates = options.get("delegate_ident_mapping") == Some(&"1");
    exclude(
        delegates.then_some("delegate_ident_mapping"),
        options.contains_key("map").then_some("map"),
    )
}
