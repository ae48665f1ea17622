//! The kernel's information about processes, and the titles that processes give themselves.

use howdah_guard::fuzzing::control_group;
use howdah_os::process::Stat;
use howdah_pgdata::server::procs::{Children, Kind, Proc, kind};

use crate::{parts, text};

/// Input: the name or title of a process, the mounted file systems, and the control groups of a
/// process.
///
/// A process cannot forge its parent with its name, and no cluster name can hide a WAL receiver.
/// While a child process has no title, it may become a WAL receiver. A control group is inside a
/// mounted hierarchy.
pub fn procfs(bytes: &[u8]) -> bool {
    let parts = parts(bytes, 3);
    let name: Vec<u8> = parts[0].iter().copied().take(64).collect();
    let line = [&b"12 ("[..], &name, b") S 77 12 12 0 -1 4194304 1 2"].concat();
    let parsed = Stat::parse(&line).map(|stat| (stat.parent, stat.is_zombie()));
    assert_eq!(parsed, Some((77, false)), "{}", text(&line));
    let read = Stat::parse(bytes);
    let title = text(parts[0]);
    check_title(&title);
    let (mounts, groups) = (parts.get(1), parts.get(2));
    let group = mounts.zip(groups).and_then(|(mounts, groups)| {
        let (mounts, groups) = (text(mounts), text(groups));
        let found = control_group(&mounts, &groups)?;
        assert!(groups.contains("0::") && mounts.contains("cgroup2 "), "{}", found.display());
        Some(found)
    });
    read.is_some() || group.is_some() || kind(&title, "demo") != Kind::Unnamed
}

fn check_title(title: &str) {
    for cluster in ["", "demo", "a: b", title] {
        let of = |title: &str| kind(title, cluster);
        assert_eq!(of(title) == Kind::Unnamed, !title.starts_with("postgres: "));
        let prefix = if cluster.is_empty() { String::new() } else { format!("{cluster}: ") };
        for activity in ["", " streaming 0/3000060", " restarting at 0/3000000"] {
            let receiver = format!("postgres: {prefix}walreceiver{activity}");
            assert_eq!(of(&receiver), Kind::WalReceiver, "{receiver}");
        }
        let list = [Proc { pid: 3, ppid: 2, title: title.to_owned() }];
        let children = Children::of(2, cluster, &list);
        let proves = !matches!(of(title), Kind::WalReceiver | Kind::Unnamed);
        assert_eq!(children.possible_walreceivers().is_empty(), proves);
        assert!(Children::of(9, cluster, &list).possible_walreceivers().is_empty());
    }
}
