//! PostgreSQL 15 accepts and refuses the same lines in `pg_hba_file_rules`, except those that need a newer version.

use super::*;

fn check(line: &str) -> Result<(), Mistake> {
    with_spacing(line, hba_line)
}

#[test]
fn lines_that_postgresql_accepts_are_accepted() {
    for line in [
        "local all all peer",
        "local all postgres peer map=ops",
        "local all all ident map=ops",
        "local all all pam pamservice=x pam_use_hostname=1",
        "host all all 10.0.0.0/8 scram-sha-256",
        "host all all 10.0.0.0 255.0.0.0 md5",
        "host all all ::1/128 trust",
        "hostssl \"my db\",other +group,\"a b\" samenet cert clientcert=verify-full # \"who",
        "hostssl all all all cert map=a clientname=DN",
        "hostssl all all all md5 \"clientcert=verify-ca\",clientname=\"CN\"",
        "hostgssenc all all all gss include_realm=0 krb_realm=A map=a",
        "host all all .example.org scram-sha-256",
        "host a, b all all reject",
        "\"host\" all all all \"md5\"",
        "host all all 0/0 md5",
        "host all all 10.1/16 md5",
        "host all all 010.0.0.1/32 md5",
        "host all all 0x7f.1/32 md5",
        "host all all 10.0.0 255.0.0.0 md5",
        "host all all \"10.0.0.0\" \"255.0.0.0\" md5",
        "host all all fe80::1%lo/64 md5",
        "host all all bäckerei.example md5",
        "host all all all ldap ldapbasedn=dc=a",
        "host all all all ldap ldapserver=a ldapbasedn=\"dc=a,dc=b\" ldapsearchattribute=uid",
        "host all all all ldap ldapurl=\"ldap://a/dc=a?uid?sub\"",
        "host all all all radius radiusservers=\"127.0.0.1,::1\" radiussecrets=\"\"\"a,x\"\",b\"",
        "host all all all oauth issuer=https://a scope=a",
        "include_dir more.d",
        "# nothing",
    ] {
        assert_eq!((check(line), masked_host(line)), (Ok(()), None), "{line}");
    }
}

#[test]
fn lines_that_postgresql_refuses_fail_the_check_but_do_not_prevent_the_start() {
    for (line, expected) in [
        ("host all all 10.0.0.0/8 peer", "`peer` is not possible"),
        ("host all all all cert", "`cert` is not possible"),
        ("local all all gss", "`gss` is not possible"),
        ("host all all all sspi", "on Linux"),
        ("hostssl all app 10.0.0.0/8 cert clientcert=1", "invalid value `1`"),
        ("hostssl all all all cert clientcert=verify-ca", "invalid value `verify-ca`"),
        ("hostssl all all all cert clientname=cn", "invalid value `cn`"),
        ("host all all all md5 clientcert=verify-ca", "`clientcert` is not possible"),
        ("local all all md5 foo=bar", "unknown option `foo`"),
        ("local all all md5 map=a", "has no option `map`"),
        ("host all all all ldap", "how to find the user"),
        ("host all all all ldap ldapbasedn=dc=a,dc=b", "unknown option `dc`"),
        ("host all all all ldap ldapbasedn=a ldapbindpasswd=x,hunter2", "follows ldapbindpasswd"),
        ("host all all all ldap ldapsuffix=b ldapbinddn=x", "exclude each other"),
        ("host all all all ldap ldapbasedn=a ldapsearchattribute=b ldapsearchfilter=c", "exclude"),
        ("host all all all ldap ldapurl=http://a", "ldapurl"),
        ("host all all all ldap ldapprefix=a ldapport=0", "ldapport"),
        ("host all all all radius radiusservers=a", "requires the option radiussecrets"),
        ("host all all all radius radiusserver=a radiussecret=hunter2", "`radiusserver`"),
        ("host all all all radius radiusservers=a radiussecrets=\"hunter2,b\"", "has 2 items"),
        ("host all all all radius radiusservers=a radiussecrets=b radiusports=x", "radiusports"),
        ("host all all all oauth issuer=https://a", "requires the option scope"),
        ("host all all 10.0.0.0 ffff:: md5", "another version of IP"),
        ("host all all \"10.0.0.1\" md5", "has no mask"),
        ("host a ,b all all md5", "a space before a comma"),
        ("host all\u{a0}all all md5", "no-break space"),
        ("host all\u{a0}all all peer", "`peer` is not possible"),
        ("include a b", "requires one path"),
    ] {
        let mistake = check(line).expect_err(line);
        assert!(!mistake.prevents_start && mistake.what.contains(expected), "{line}: {mistake:?}");
        assert!(!format!("{mistake:?}").contains("hunter"), "{mistake:?}");
    }
    let mistake = ident_line("ops /^a{1,2}$ postgres").unwrap_err();
    assert!(!mistake.prevents_start && mistake.what.contains("a list"), "{mistake:?}");
}

#[test]
fn mask_of_a_host_name_is_found() {
    let line = "host replication rep shop-1/32 md5";
    assert_eq!(check(line), Ok(()));
    assert_eq!(masked_host(line), Some(("shop-1/32".to_owned(), "shop-1".to_owned())));
}

#[test]
fn malformed_lines_prevent_the_start() {
    for line in [
        "host all all",
        "hots all all all md5",
        "host all all 10.0.0.0/33 md5",
        "host all all 09.0.0.1/32 md5",
        "host all all 10.0.0.256/32 md5",
        "host all all 1.2.3.4.5/32 md5",
        "host all all 10.0.0.0/8,10.1.0.0/16 md5",
        "host all all 10.0.0.0 md5",
        "host all all 10.0.0 md5",
        "host all all shop-1/24 md5",
        "host all all all sha256",
        "host all all all md5,trust",
        "host all all all md5 yes",
        "local all \"all peer",
        "local all all peer\\",
    ] {
        assert!(check(line).is_err_and(|mistake| mistake.prevents_start), "{line}");
    }
    for line in ["map user", "howdah root postgres", "a b c d"] {
        assert!(ident_line(line).is_err_and(|mistake| mistake.prevents_start), "{line}");
    }
    assert!(ident_line("ops /^(.*)@example\\.org$ \\1").is_ok());
}
