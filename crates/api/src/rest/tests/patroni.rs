//! Responses that depend on tags, addresses or the state of the replay, compared with those of Patroni 4.1.

use super::*;

/// The response of a member after a change of its entry in the replicated log.
fn get_as(member_state: MemberState, change: fn(&mut MemberRecord), target: &str) -> Answer {
    let mut state = state(member_state);
    change(state.members.get_mut(&MemberName::from("n1")).unwrap());
    respond(state, own(member_state), &Metrics::default(), target, Duration::ZERO)
}

#[test]
fn all_paths_for_standbys_apply_noloadbalance_and_the_conditions() {
    for (member_state, path) in [
        (MemberState::Replica, "/replica"),
        (MemberState::Replica, "/read-only"),
        (MemberState::Replica, "/async"),
        (MemberState::SyncStandby, "/sync"),
        (MemberState::SyncStandby, "/read-only-sync"),
        (MemberState::QuorumStandby, "/quorum"),
        (MemberState::QuorumStandby, "/read-only-quorum"),
    ] {
        let excluded = get_as(member_state, |me| me.tags.noloadbalance = true, path);
        assert_eq!(excluded.code, 503, "{path}");
        let tagged = |me: &mut MemberRecord| _ = me.tags.other.insert("fast".into(), "yes".into());
        for (query, code) in [
            ("tag_zone=a&tag_fast=true&lag=0", 200),
            ("tag_zone=A", 503),
            ("tag_other=false", 503),
            ("replication_state=other", 503),
        ] {
            let target = format!("{path}?{query}");
            assert_eq!(get_as(member_state, tagged, &target).code, code, "{target}");
        }
    }
}

#[test]
fn tags_and_hosts_have_patronis_types() {
    let change = |me: &mut MemberRecord| {
        me.postgres_address = "[fd00::1]:5433".into();
        (me.tags.nofailover, me.tags.sync_priority) = (true, 2);
    };
    let json =
        |path| serde_json::from_str::<Value>(&get_as(MemberState::Replica, change, path).body);
    let tags = serde_json::json!({ "nofailover": true, "sync_priority": 2, "zone": "a" });
    assert_eq!(json("/patroni").unwrap()["tags"], tags);
    let me = &json("/cluster").unwrap()["members"][0];
    assert_eq!((&me["tags"], &me["host"], &me["port"]), (&tags, &"fd00::1".into(), &5433.into()));
}

#[test]
fn paused_replay_and_last_contact_with_the_quorum_are_shown() {
    use howdah_core::WallTime;

    use crate::metrics::LocalFacts;
    let metrics = Metrics::default();
    metrics.observe(LocalFacts { quorum_seen: Some(WallTime(7_900)), ..LocalFacts::default() });
    let last_replayed = Some(WallTime(2_500));
    metrics.observe(LocalFacts { replay_paused: true, last_replayed, quorum_seen: None });
    let standby = MemberState::Replica;
    let body = |path| respond(state(standby), own(standby), &metrics, path, Duration::ZERO).body;
    let member: Value = serde_json::from_str(&body("/patroni")).unwrap();
    assert_eq!((&member["xlog"]["paused"], &member["dcs_last_seen"]), (&true.into(), &7.into()));
    assert_eq!(member["xlog"]["replayed_timestamp"], "1970-01-01T00:00:02.5Z");
    let page = body("/metrics");
    for (metric, value) in [
        ("xlog_replayed_timestamp", "2.5"),
        ("xlog_paused", "1"),
        ("dcs_last_seen", "7"),
        ("postgres_state", "5"),
        ("failover_priority", "1"),
        ("failsafe_mode_enabled", "0"),
        ("failsafe_mode_is_active", "0"),
        ("failsafe_member", "0"),
    ] {
        let sample = format!("patroni_{metric}{{scope=\"demo\",name=\"n1\"}} {value}\n");
        assert!(page.contains(&sample), "{sample}");
    }
}
