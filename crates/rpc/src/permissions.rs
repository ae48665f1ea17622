//! The role that each gRPC method requires.
//!
//! The roles are, from the lowest to the highest: viewer, operator, admin, member. An unknown method requires the role
//! admin.

use howdah_pki::Role;

/// The path of each method of the control API, with the role that its comment in the `.proto` file names.
const CONTROL_METHODS: &[(&str, Role)] = include!(concat!(env!("OUT_DIR"), "/control_roles.rs"));

/// The services whose methods all require the same role.
const SERVICES: &[(&str, Role)] = &[
    ("/howdah.raft.v1.Raft/", Role::Member),
    ("/howdah.peer.v1.Peer/", Role::Member),
    ("/grpc.health.v1.Health/", Role::Viewer),
    ("/grpc.reflection.v1.ServerReflection/", Role::Viewer),
    ("/grpc.reflection.v1alpha.ServerReflection/", Role::Viewer),
];

/// The lowest role that can call the method with this path.
pub fn required_role(path: &str) -> Role {
    listed_role(path).unwrap_or(Role::Admin)
}

fn listed_role(path: &str) -> Option<Role> {
    let method = CONTROL_METHODS.iter().find(|(known, _)| path == *known);
    method
        .or_else(|| SERVICES.iter().find(|(known, _)| path.starts_with(known)))
        .map(|(_, role)| *role)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::*;

    #[test]
    fn the_table_contains_every_method() {
        let described = FileDescriptorSet::decode(crate::DESCRIPTORS).unwrap();
        let mut paths = Vec::new();
        for file in &described.file {
            for service in &file.service {
                for method in &service.method {
                    let (package, service, method) =
                        (file.package(), service.name(), method.name());
                    paths.push(format!("/{package}.{service}/{method}"));
                }
            }
        }
        assert!(paths.len() > 20, "{paths:?}");
        for path in &paths {
            assert!(listed_role(path).is_some(), "{path} is missing in the table");
        }
    }

    #[test]
    fn released_methods_keep_their_roles() {
        for (role, methods) in [
            (
                Role::Viewer,
                "Status History Lost Explain Events GetConfig ConfigHistory Audit Backups",
            ),
            (
                Role::Operator,
                "Switchover Failover Reinit Restart Schedule Flush Reload Pause Resume Fence Unfence StartBackupTask",
            ),
            (
                Role::Admin,
                "EditConfig CreateToken ListTokens RevokeToken RotateSecrets Restore BackupKey Log",
            ),
        ] {
            for method in methods.split(' ') {
                assert_eq!(
                    listed_role(&format!("/howdah.control.v1.Control/{method}")),
                    Some(role),
                    "{method}"
                );
            }
        }
    }

    #[test]
    fn unknown_methods_require_the_role_admin() {
        for path in ["", "/", "/x", "/howdah.control.v1.Control/StatusX", "/howdah.raft.v1.Raft"] {
            assert_eq!(required_role(path), Role::Admin, "{path}");
        }
        assert_eq!(required_role("/howdah.raft.v1.Raft/Anything"), Role::Member);
    }
}
