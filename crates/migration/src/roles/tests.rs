use super::*;

const PLAIN: Options = Options { is_admin: false, inherits: true, sets: true };

fn roles(names: &[&str], memberships: &[(&str, &str)]) -> Roles {
    let role = Role { attributes: "LOGIN INHERIT".into(), ..Role::default() };
    let pair = |(group, member): &(&str, &str)| (((*group).into(), (*member).into()), PLAIN);
    Roles {
        roles: names.iter().map(|name| ((*name).to_owned(), role.clone())).collect(),
        memberships: memberships.iter().map(pair).collect(),
        ..Roles::default()
    }
}

fn cluster() -> Cluster<'static> {
    Cluster { migration: "7".into(), own_roles: &[], declared: BTreeSet::new(), has_options: true }
}

#[test]
fn only_the_roles_of_the_migration_follow_the_source() {
    let names = ["hr", "intern", "app"];
    let mut there = roles(&names, &[]);
    let mut here = roles(&names, &[("hr", "intern"), ("hr", "app")]);
    here.marks = ["hr", "intern"].map(|name| (name.to_owned(), "7".to_owned())).into();
    for name in ["intern", "app"] {
        there.roles.get_mut(name).unwrap().attributes = "NOLOGIN INHERIT".into();
    }
    let plan = plan(&there, &here, &cluster());
    assert_eq!(plan.statements, [r#"ALTER ROLE "intern" NOLOGIN"#, r#"REVOKE "hr" FROM "intern""#]);
    assert_eq!(plan.differences, ["app has NOLOGIN at the source", "app is in hr only here"]);
}

#[test]
fn an_existing_role_gets_its_settings_only_in_the_database() {
    let setting = |is_in_database, value: &str| Setting {
        role: "app".into(),
        is_in_database,
        name: "work_mem".into(),
        value: value.into(),
    };
    let (mut there, here) = (roles(&["app"], &[]), roles(&["app"], &[]));
    there.settings = vec![setting(false, "1MB")];
    assert_eq!(plan(&there, &here, &cluster()).settings, [setting(true, "1MB")]);
    there.settings.push(setting(true, "2MB"));
    assert_eq!(plan(&there, &here, &cluster()).settings, [setting(true, "2MB")]);
}

#[test]
fn a_membership_that_the_file_would_revoke_is_named_instead() {
    let (there, here) = (roles(&["web", "writers"], &[("writers", "web")]), roles(&["web"], &[]));
    assert!(plan(&there, &here, &cluster()).statements[1].starts_with("GRANT"));
    let cluster = Cluster { declared: ["web".to_owned()].into(), ..cluster() };
    let plan = plan(&there, &here, &cluster);
    assert_eq!(plan.statements.len(), 1);
    assert!(plan.differences[0].starts_with("web is in writers only at the source"));
}
