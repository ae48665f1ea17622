//! Checks the address of a line for pg_hba.conf.

use std::net::Ipv6Addr;

use super::tokens::{Field, joined};
use super::{EXAMPLE, Mistake, error, refused};

/// Checks the address, which is the first of the fields. Returns the fields after the address and its mask.
pub(super) fn check<'f>(field: &Field, rest: &'f [Field]) -> Result<&'f [Field], Mistake> {
    let address = joined(field);
    if let Some((ip, bits)) = address.split_once('/') {
        let Some(max_bits) = bits_of(ip) else {
            return match host_with_mask(&address) {
                Some(_) => Ok(rest),
                None => error(format!("invalid network `{address}`"), EXAMPLE),
            };
        };
        if field.len() > 1 {
            return error(format!("`{address}` is a list"), "write one line for each address");
        }
        if bits.parse::<u8>().is_ok_and(|bits| bits <= max_bits) {
            return Ok(rest);
        }
        return error(format!("the mask in `{address}` is not between 0 and {max_bits}"), EXAMPLE);
    }
    // PostgreSQL reads 10.0.0.256 as a name, but no client has this name.
    let is_numeric = address.chars().all(|c| c.is_ascii_digit() || c == '.');
    let mask = rest.first().and_then(|mask| bits_of(&joined(mask)));
    match (bits_of(&address), mask) {
        (Some(bits), Some(mask)) if bits == mask => Ok(&rest[1..]),
        (Some(_), Some(_)) => {
            let what = format!("the mask of `{address}` belongs to another version of IP");
            refused(what, "write ADDRESS/BITS")
        }
        (Some(bits), None) if address.parse::<std::net::IpAddr>().is_ok() => {
            let what = format!("the address `{address}` has no mask");
            let remedy = format!("write `{address}/{bits}` for a single address");
            // Version 0.1.0 has accepted this in quotes.
            if field[0].quoted { refused(what, remedy) } else { error(what, remedy) }
        }
        _ if is_host_name(&address) && !is_numeric => Ok(rest),
        _ => error(format!("invalid address `{address}`"), EXAMPLE),
    }
}

/// Returns `name` for `name/32` or `name/128`.
pub(super) fn host_with_mask(address: &str) -> Option<&str> {
    let (name, bits) = address.split_once('/')?;
    let is_name =
        name.contains(char::is_alphabetic) && is_host_name(name) && bits_of(name).is_none();
    (is_name && matches!(bits, "32" | "128")).then_some(name)
}

fn is_host_name(name: &str) -> bool {
    let plain = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_' | '.');
    !name.is_empty() && name.chars().all(plain)
}

/// Returns the length of an IP address in bits; `None` if the text is not an IP address for `getaddrinfo`.
fn bits_of(text: &str) -> Option<u8> {
    let without_zone = text.split_once('%').map_or(text, |(address, _)| address);
    if without_zone.parse::<Ipv6Addr>().is_ok() {
        return Some(128);
    }
    // As for `inet_aton`: up to four numbers in the notation of C. The last one fills the remaining bytes.
    let parts: Vec<u64> = text.split('.').map(c_number).collect::<Option<_>>()?;
    let (last, first) = parts.split_last()?;
    let fits = first.len() < 4 && *last < 1 << (8 * (4 - first.len()));
    (fits && first.iter().all(|part| *part < 256)).then_some(32)
}

fn c_number(text: &str) -> Option<u64> {
    let (digits, radix) = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(digits) => (digits, 16),
        None => (text, if text.starts_with('0') { 8 } else { 10 }),
    };
    u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))
}
