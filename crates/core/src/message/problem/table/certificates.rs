//! The rows of the section "Certificates". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "Certificates", member {
        /// The files are unreadable, do not match each other, or have other CAs than those of most members. Howdah
        /// continues with the old ones.
        CertificatesNotLoaded = "certificates_not_loaded", ErrorOnLeader, [PerMember],
        Problem::CertificatesNotLoaded(cause) => {
            "cannot load the certificates ({cause})",
            "correct the files in `tls` before Howdah is restarted; `howdah config check --running` validates them"
        }
        /// The member does not have the CA's key, so it cannot [renew](security.md#renew-certificates) the certificate.
        /// If this is not valid yet, a clock is wrong, here or where it was issued.
        CertificateExpires = "certificate_expires", ErrorOnLeader, [PerMember], Problem::CertificateEnds(validity) => {
            "this member's certificate {validity}",
            "renew it with `howdah pki renew`, and copy it to this member; Howdah loads it automatically"
        }
        CertificateNotRenewed = "certificate_not_renewed", ErrorOnLeader, [PerMember],
        Problem::CertificateNotRenewed { validity, cause, retry_min: interval } => {
            "this member's certificate {validity}, and its renewal failed ({cause})",
            "make sure that Howdah can read the CA's key and write to the certificate's directory; it tries again when \
             a file changes, and every {interval} min"
        }
        /// [Your own certificate](security.md#your-own-certificates) is valid for less than 30 days, and less than a sixth of its
        /// lifetime.
        OwnCertificateExpires = "own_certificate_expires", Advice, [PerMember],
        Problem::OwnCertificateEnds { file, validity } => {
            "the certificate in {file} {validity}",
            "replace it and its key; Howdah loads them automatically"
        }
        /// The server continues with its previous certificate, but would not start with these files.
        OwnCertificateNotLoaded = "own_certificate_not_loaded", Advice, [PerMember],
        Problem::OwnCertificateNotLoaded { file, cause } => {
            "the certificate in {file} is not in use ({cause})",
            "check that the key belongs to it, and the owner and the mode of both files; Howdah loads them automatically"
        }
        /// The members have different values of `raft.password`, or different CAs.
        CertificatesDiffer = "certificates_differ", Error, [PerMember],
        Problem::OtherCertificate { members, cause, is_derived } => {
            let members = list(members);
            let secret = match is_derived {
                true => "raft.password, which is HOWDAH_RAFT_PASSWORD in a container",
                false => "tls.ca, and valid certificates of this cluster",
            };
            "Howdah is running on {members}, but the certificates do not match ({cause})",
            "give all members the same {secret}"
        }
        /// It has fewer than 20 characters, or fewer than 8 different ones. See
        /// [Certificates from a password](security.md#certificates-from-a-password).
        WeakPassword = "weak_password", ErrorOnLeader, [PerMember], Problem::WeakPassword => {
            "raft.password is so weak that anyone who can connect may guess it and control the cluster",
            "give all members the same output of `head -c 32 /dev/urandom | base64`, and restart them together"
        }
        /// It is valid for less than 30 days, and less than a third of its lifetime. Tokens for up to a week are not reported.
        TokenExpires = "token_expires", Advice, [PerCluster], Problem::TokenExpires { name, on: date } => {
            "the token {name} expires on {date}",
            "give its user a new one from `howdah token create`, then run `howdah token revoke {name}`"
        }
        /// It is valid for less than 60 days. See [Replace the CA](security.md#replace-the-ca).
        CaExpires = "ca_expires", Warning, [PerMember], Problem::CaExpires { subject: name, on: date } => {
            "the CA {name} expires on {date}",
            "add its successor to tls.ca on every member, then issue new certificates"
        }
    }
}}}

pub(super) use rows;
