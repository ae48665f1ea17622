//! The plan for the keys `access` and `schemas`.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::provision::access::{AccessLevel, Groups, KnownRoles, Rights, group_name};
use howdah_core::provision::{Database, ObjectChange, Role};
use serde_json::json;

fn plan(database: serde_json::Value, groups: &Groups, present: &Rights) -> Vec<String> {
    let role = |groups: &[&str]| Role {
        attributes: ["login", "inherit"].map(str::to_owned).into(),
        in_roles: groups.iter().map(|group| (*group).to_owned()).collect(),
        ..Role::default()
    };
    let mut roles = BTreeMap::from(
        ["shop", "web", "billing", "metabase"].map(|name| (name.to_owned(), role(&[]))),
    );
    roles.insert("anna".to_owned(), role(&["shop"]));
    let known = KnownRoles { roles: &roles, groups, own: &[] };
    let database: Database = serde_json::from_value(database).expect("a database");
    let changes = database.access_changes("shop", present, &known).into_iter();
    let changes =
        changes.map(|change| ObjectChange::Access { database: "shop".to_owned(), change });
    changes.flat_map(|change| [change.to_string()].into_iter().chain(change.warning())).collect()
}

#[test]
fn the_database_is_closed_last_and_the_warning_names_who_is_locked_out() {
    let sessions = [("metabase".to_owned(), 2)].into();
    let present =
        Rights { exists: true, owner: "shop".into(), is_open: true, sessions, ..Rights::default() };
    let wanted =
        json!({ "access": { "web": "write" }, "schemas": { "billing": { "owner": "billing" } } });
    assert_eq!(
        plan(wanted, &Groups::new(), &present),
        [
            "create the groups for database shop",
            "create schema billing in database shop with the owner billing",
            "grant the groups their privileges in database shop",
            "let billing connect to database shop",
            "let web write in database shop",
            "let only the listed roles and the owners connect to database shop",
            "these roles can no longer connect to database shop: metabase (2 sessions)",
        ]
    );
}

#[test]
fn a_level_is_lowered_or_ended_but_stays_without_the_key() {
    let mut groups =
        Groups::from(["shop:connect", "shop:read"].map(|name| (name.to_owned(), BTreeSet::new())));
    groups.insert("shop:write".to_owned(), ["web".to_owned()].into());
    let present = Rights { exists: true, owner: "shop".into(), ..Rights::default() };
    let plan = |wanted| plan(wanted, &groups, &present);
    let warning = "role web loses the level write in database shop";
    assert_eq!(
        plan(json!({ "access": { "web": "read" } })),
        ["let web read in database shop", warning]
    );
    assert_eq!(plan(json!({ "access": {} })), ["end the access of web to database shop", warning]);
    assert!(plan(json!({ "access": { "web": "write" } })).is_empty() && plan(json!({})).is_empty());
}

#[test]
fn each_place_has_groups_of_its_own() {
    let (long, longer) = ("\u{e4}".repeat(31), "\u{e4}".repeat(31) + "x");
    let places = [("a", Some("b")), ("a.b", None), (&long, None), (&longer, None), ("pg_a", None)];
    let names = places.map(|(database, schema)| group_name(database, schema, AccessLevel::Read));
    assert_eq!(BTreeSet::from_iter(&names).len(), places.len());
    assert!(names.iter().all(|name| name.len() <= 63 && !name.starts_with("pg_")), "{names:?}");
    assert_eq!(names[..2], ["a.b:read", "a.b~e61d99190466522c:read"]);
}
