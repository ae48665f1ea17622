//! Recognizes a volume that was copied from another namespace of Kubernetes.

use crate::Options;

/// The namespace in an address of Kubernetes, such as `pg-1.shop.svc.cluster.local:7432`.
pub(crate) fn namespace(address: &str) -> Option<&str> {
    let labels: Vec<&str> = address.split(['.', ':']).skip(1).collect();
    labels.windows(2).find(|pair| pair[1] == "svc").map(|pair| pair[0])
}

/// Whether this member had the address `earlier` in another namespace. Volumes get there only as copies.
pub(crate) fn is_in_other_namespace(earlier: &str, options: &Options) -> bool {
    namespace(earlier)
        .zip(namespace(&options.self_addr))
        .is_some_and(|(earlier, own)| earlier != own)
}

#[cfg(test)]
mod tests {
    use crate::namespace::namespace;

    #[test]
    fn only_addresses_of_services_have_a_namespace() {
        for (address, expected) in [
            ("pg-1.shop.svc.cluster.local:7432", Some("shop")),
            ("pg-0.pg.shop.svc:7432", Some("shop")),
            ("pg-1.svc.svc.cluster.local:7432", Some("svc")),
            ("db1.svc.example.org:7432", None),
            ("10.0.0.1:7432", None),
        ] {
            assert_eq!(namespace(address), expected, "{address}");
        }
    }
}
