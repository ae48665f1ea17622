//! The role that each gRPC method requires.
//!
//! Methods that are missing in the table require the role admin, so that a forgotten entry does not open a method to
//! everyone. A test checks that the table contains all methods.

use howdah_pki::Role;

/// The path of a method, or of a service if it ends with `/`, and the lowest role that can call it. The roles are, from
/// the lowest to the highest: viewer, operator, admin, member.
const REQUIRED_ROLES: [(&str, Role); 34] = [
    ("/howdah.raft.v1.Raft/", Role::Member),
    ("/howdah.peer.v1.Peer/", Role::Member),
    ("/howdah.control.v1.Control/Status", Role::Viewer),
    ("/howdah.control.v1.Control/History", Role::Viewer),
    ("/howdah.control.v1.Control/Lost", Role::Viewer),
    ("/howdah.control.v1.Control/Explain", Role::Viewer),
    ("/howdah.control.v1.Control/Events", Role::Viewer),
    ("/howdah.control.v1.Control/GetConfig", Role::Viewer),
    ("/howdah.control.v1.Control/ConfigHistory", Role::Viewer),
    // Parameters such as archive_command run programs on all members.
    ("/howdah.control.v1.Control/EditConfig", Role::Admin),
    ("/howdah.control.v1.Control/Switchover", Role::Operator),
    ("/howdah.control.v1.Control/Failover", Role::Operator),
    ("/howdah.control.v1.Control/Reinit", Role::Operator),
    ("/howdah.control.v1.Control/Restart", Role::Operator),
    ("/howdah.control.v1.Control/Schedule", Role::Operator),
    ("/howdah.control.v1.Control/Flush", Role::Operator),
    ("/howdah.control.v1.Control/Reload", Role::Operator),
    ("/howdah.control.v1.Control/Pause", Role::Operator),
    ("/howdah.control.v1.Control/Resume", Role::Operator),
    ("/howdah.control.v1.Control/Fence", Role::Operator),
    ("/howdah.control.v1.Control/Unfence", Role::Operator),
    ("/howdah.control.v1.Control/Audit", Role::Viewer),
    ("/howdah.control.v1.Control/CreateToken", Role::Admin),
    ("/howdah.control.v1.Control/ListTokens", Role::Admin),
    ("/howdah.control.v1.Control/RevokeToken", Role::Admin),
    ("/howdah.control.v1.Control/RotateSecrets", Role::Admin),
    ("/howdah.control.v1.Control/Backups", Role::Viewer),
    ("/howdah.control.v1.Control/StartBackupTask", Role::Operator),
    ("/howdah.control.v1.Control/Restore", Role::Admin),
    ("/howdah.control.v1.Control/BackupKey", Role::Admin),
    // The response contains a checksum that also covers the replication password.
    ("/howdah.control.v1.Control/Log", Role::Admin),
    ("/grpc.health.v1.Health/", Role::Viewer),
    ("/grpc.reflection.v1.ServerReflection/", Role::Viewer),
    ("/grpc.reflection.v1alpha.ServerReflection/", Role::Viewer),
];

/// The lowest role that can call the method with this path.
pub fn required_role(path: &str) -> Role {
    let matches =
        |known: &str| if known.ends_with('/') { path.starts_with(known) } else { path == known };
    REQUIRED_ROLES.iter().find(|(known, _)| matches(known)).map_or(Role::Admin, |(_, role)| *role)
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
            let listed = REQUIRED_ROLES.iter().any(|(known, _)| {
                if known.ends_with('/') { path.starts_with(known) } else { path == known }
            });
            assert!(listed, "{path} is missing in the table");
        }
        for (known, _) in REQUIRED_ROLES.iter().filter(|(known, _)| known.starts_with("/howdah")) {
            assert!(paths.iter().any(|path| path.starts_with(known)), "{known} does not exist");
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
