//! The life cycle of two servers: create, promote, copy, diverge and rewind.

use std::time::Duration;

use howdah_core::{DataId, Lsn, MemberName, Position, Timeline};
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::conf::passfile::{self, Secret};
use howdah_pgdata::conf::prepare;
use howdah_pgdata::conf::settings::{Dynamic, parse_application_name};
use howdah_pgdata::create::clone::{self, Source};
use howdah_pgdata::create::initdb::{InitdbError, InitdbOptions, initdb};
use howdah_pgdata::create::rewind;
use howdah_pgdata::data::control::{ClusterControlState, ControlData};
use howdah_pgdata::data::datadir::{DataDir, Marker, inspect};
use howdah_pgdata::data::{signals, swap};
use howdah_pgdata::roles::{Login, ensure_roles};
use howdah_pgdata::session::{SessionError, WalReceiver, connect};
use howdah_pgdata::slots;
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::saved_wal::{Save, read_manifest, save_divergent_wal};
use howdah_pgdata::wal::walscan::WalScan;
use nix::sys::signal::Signal;

use crate::support::{ANSWER, DEADLINE, PASSWORD, Server, TestDir, account, until};

fn source(of: &Server, user: &str, reader: &Server) -> Source {
    Source {
        host: "127.0.0.1".into(),
        last_address: None,
        port: of.settings.port,
        user: user.into(),
        passfile: Some(passfile::path(reader.data())),
        tls: None,
        options: Vec::new(),
    }
}

fn write_passfile(server: &Server) {
    let secret = Secret::new(PASSWORD);
    passfile::write(server.data(), &[("replicator", &secret), ("rewinder", &secret)]).unwrap();
}

/// Creates a cluster, promotes it to the reserved timeline, and creates the roles.
async fn first_primary(dir: &TestDir) -> Server {
    let mut a = Server::new(dir, "a", 24_501);
    let options = InitdbOptions::default();
    initdb(&a.install, a.data(), &options, "postgres").await.unwrap();
    let again = initdb(&a.install, a.data(), &options, "postgres").await;
    assert!(matches!(again, Err(InitdbError::Occupied { .. })), "{again:?}");
    let DataDir::Cluster(cluster) = inspect(a.data()).unwrap() else { panic!("no cluster") };
    assert!(cluster.has_standby_signal && cluster.marker.is_none() && cluster.mode == 0o700);
    let control = ControlData::read(&a.install, a.data()).await.unwrap();
    assert!(control.data_checksums && control.state == ClusterControlState::ShutDown);

    a.start(&Dynamic::isolated()).await;
    let probe = a.probe().await;
    assert!(probe.in_recovery && probe.flush_lsn.is_none() && probe.wal_receiver.is_none());
    assert_eq!(probe.system_identifier, control.system_identifier);
    assert!(a.session().await.has_no_wal_source().await.unwrap());
    history::put_comment_history(a.data(), Timeline(1), Timeline(5)).unwrap();
    a.promote().await;
    let probe = a.probe().await;
    assert_eq!(probe.timeline, Timeline(5), "the promotion did not take the reserved timeline");
    assert_eq!(history::highest_with_entries(a.data()).unwrap(), Timeline(5));
    assert_eq!(history::read_history(a.data(), Timeline(5)).unwrap().len(), 1);

    let secret = Secret::new(PASSWORD);
    let login = |name| Login { name, password: Some(&secret), is_generated: name == "replicator" };
    for _ in 0..2 {
        let (replication, rewind) = (login("replicator"), login("rewinder"));
        let session = a.session().await;
        ensure_roles(&session, a.install.major, &replication, &rewind).await.unwrap();
    }
    // A standby rejects serializable transactions. Howdah's sessions do not depend on this default.
    let default = "ALTER ROLE ALL SET default_transaction_isolation = 'serializable'";
    a.session().await.execute(default).await.unwrap();
    a
}

/// Checks that clients can be blocked and admitted, and which errors occur if no server is
/// listening or the server hangs.
async fn check_client_access(a: &Server) {
    let (host, port) = ("127.0.0.1", a.settings.port);
    let check = async || {
        let user = "replicator".into();
        let source = Source {
            host: host.into(),
            last_address: None,
            port,
            user,
            passfile: None,
            tls: None,
            options: Vec::new(),
        };
        rewind::check_source(&source, &Secret::new(PASSWORD), ANSWER).await
    };
    // The replication role may not read files. The resulting error shows that it was able to log in.
    until("the role can log in", async || {
        matches!(check().await, Err(SessionError::Statement { .. })).then_some(())
    })
    .await;
    a.reload(&Dynamic::isolated(), HbaMode::ClientsBlocked);
    until("the login is rejected", async || {
        matches!(check().await, Err(SessionError::AuthFailed(_))).then_some(())
    })
    .await;
    a.session().await.probe().await.unwrap();
    a.reload(&Dynamic::isolated(), HbaMode::Open);

    let refused = connect(&a.settings.socket_dir, 24_599, account("postgres"), ANSWER).await;
    let refused = refused.err().expect("no server listens on this port");
    assert!(
        matches!(refused, SessionError::Refused(_)) && !refused.proves_server_alive(),
        "{refused}"
    );
    a.signal(Signal::SIGSTOP);
    let short = Duration::from_millis(300);
    let hung = connect(&a.settings.socket_dir, port, account("postgres"), short).await;
    a.signal(Signal::SIGCONT);
    let hung = hung.err().expect("a suspended server does not answer");
    assert!(matches!(hung, SessionError::TimedOut(_)) && !hung.proves_server_alive(), "{hung}");
}

/// Creates a standby of `a`, and checks that its data id is in its `application_name`.
async fn add_standby(dir: &TestDir, a: &Server) -> Server {
    let others = ["howdah_b".to_owned()];
    let session = a.session().await;
    let changes = slots::on_primary(&others, &session.probe().await.unwrap().slots);
    slots::change(&session, &changes).await.unwrap();
    slots::change(&session, &changes).await.unwrap();
    let mut b = Server::new(dir, "b", 24_502);
    write_passfile(&b);
    let mut last = None;
    let from = source(a, "replicator", &b);
    let to = clone::Destination::new(b.data(), b.install.major, Vec::new()).unwrap();
    clone::base_backup(&b.install, &to, &from, &["--slot=howdah_b".into()], |at| last = Some(at))
        .await
        .unwrap();
    let last = last.expect("a copy reports its progress");
    assert!(last.bytes > 1 << 20 && last.total >= last.bytes, "{last:?}");
    swap::swap_in(b.data(), false).unwrap();
    assert!(!swap::is_interrupted(b.data()).unwrap());
    let follow = b.follow(a, "b", DataId(0xb0));
    b.start(&follow).await;
    wait_until_streaming(a, &b, "b", DataId(0xb0)).await;
    b
}

async fn wait_until_streaming(primary: &Server, standby: &Server, name: &str, data_id: DataId) {
    until("the standby streams", async || {
        let probe = primary.probe().await;
        let row = probe.replication.iter().find(|r| r.state == "streaming")?;
        let name_seen = parse_application_name(&row.application_name)?;
        (name_seen == (MemberName::from(name), data_id)).then_some(())
    })
    .await;
    let receiver = until("the walreceiver receives messages", async || {
        standby.probe().await.wal_receiver.filter(WalReceiver::streams)
    })
    .await;
    assert_eq!(receiver.host.as_deref(), Some("127.0.0.1"));
    assert_eq!(receiver.slot, Some(slots::slot_name(&MemberName::from(name))));
}

/// Crashes `a` while it has WAL that `b` lacks, and promotes `b`. Returns the fork point and the
/// disk end of `a`.
async fn diverge(a: &mut Server, b: &Server) -> (Position, Position) {
    let session = a.session().await;
    session
        .execute("CREATE TABLE public.t (i int); INSERT INTO public.t VALUES (1)")
        .await
        .unwrap();
    let target = a.probe().await.flush_lsn.unwrap();
    until("the standby has the row", async || {
        (b.probe().await.replay_lsn? >= target).then_some(())
    })
    .await;
    // Remove the sources of WAL with a reload, as for a promise. The WAL receiver must end.
    let follow = b.follow(a, "b", DataId(0xb0));
    b.reload(&follow.promised(), HbaMode::Open);
    until("no WAL is received", async || {
        let session = b.session().await;
        let cut = session.has_no_wal_source().await.unwrap();
        (cut && session.probe().await.unwrap().wal_receiver.is_none()).then_some(())
    })
    .await;
    session.execute("INSERT INTO public.t SELECT generate_series(2, 100)").await.unwrap();
    session.execute("INSERT INTO public.t VALUES (101)").await.unwrap();
    a.stop(Signal::SIGQUIT);
    history::put_comment_history(b.data(), Timeline(5), Timeline(8)).unwrap();
    b.promote().await;
    signals::write_standby_signal(b.data()).unwrap();
    b.session().await.execute("INSERT INTO public.t VALUES (-1)").await.unwrap();
    b.session().await.checkpoint(DEADLINE).await.unwrap();
    assert_eq!(b.probe().await.timeline, Timeline(8));

    let fork = *history::read_history(b.data(), Timeline(8)).unwrap().last().unwrap();
    assert_eq!(fork.timeline, Timeline(5));
    let control = ControlData::read(&a.install, a.data()).await.unwrap();
    assert_eq!(control.state, ClusterControlState::InProduction);
    assert!(rewind::rewind_possible(&control).is_err(), "a crashed server needs recovery first");
    let own = history::read_history(a.data(), Timeline(5)).unwrap();
    let scan = WalScan::of(a.data(), &control, &own, Timeline(5));
    let end = scan.disk_end(control.scan_start()).unwrap().position;
    assert!(end.timeline == Timeline(5) && end.lsn > fork.end, "{end} is not past {}", fork.end);
    (Position { timeline: fork.timeline, lsn: fork.end }, end)
}

/// Replays `a` to its disk end in isolation, saves the diverged WAL, rewinds `a` and makes it
/// follow `b`.
async fn rejoin(dir: &TestDir, a: &mut Server, b: &Server, fork: Position, end: Position) {
    a.start(&Dynamic::isolated()).await;
    until("all WAL is replayed", async || (a.probe().await.replay_lsn? >= end.lsn).then_some(()))
        .await;
    a.stop(Signal::SIGINT);
    let control = ControlData::read(&a.install, a.data()).await.unwrap();
    assert_eq!(control.state, ClusterControlState::ShutDownInRecovery);
    rewind::rewind_possible(&control).unwrap();

    let save = Save {
        data_dir: a.data().to_owned(),
        segment_size: control.wal_segment_size,
        fork,
        end,
        dest_dir: dir.join("lost-8"),
        max_bytes: 1 << 30,
    };
    let manifest = save_divergent_wal(&a.install, &save).await.unwrap();
    assert_eq!(manifest.commits, 2, "{manifest:?}");
    assert!(manifest.left_out.is_empty() && manifest.end == end);
    assert_eq!(read_manifest(&save.dest_dir).unwrap(), Some(manifest.clone()));
    assert_eq!(save_divergent_wal(&a.install, &save).await.unwrap(), manifest);

    write_passfile(a);
    let from = source(b, "rewinder", a);
    let check = rewind::check_source(&from, &Secret::new(PASSWORD), ANSWER).await.unwrap();
    assert!(check.standby_signal && !check.in_recovery && check.checkpoint_redo > Lsn(0));
    assert_eq!(check.checkpoint_timeline, Timeline(8));
    let mut lines = 0;
    let control = ControlData::read(&a.install, a.data()).await.unwrap();
    rewind::run_rewind(&a.install, a.data(), &control, &from, check.database, |_| lines += 1)
        .await
        .unwrap();
    assert!(lines > 1 && Marker::Rewinding.is_set(a.data()).unwrap());
    let DataDir::Cluster(cluster) = inspect(a.data()).unwrap() else { panic!("no cluster") };
    assert_eq!(cluster.marker, Some(Marker::Rewinding));
    let follow = a.follow(b, "a", DataId(0xa1));
    rewind::finish_rewind(&a.settings, &follow, HbaMode::Open).unwrap();
    Marker::Rewinding.clear(a.data()).unwrap();
    let session = b.session().await;
    let others = ["howdah_a".to_owned()];
    let changes = slots::on_primary(&others, &session.probe().await.unwrap().slots);
    slots::change(&session, &changes).await.unwrap();
    a.start(&follow).await;
    wait_until_streaming(b, a, "a", DataId(0xa1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn create_copy_diverge_and_rewind() {
    let dir = TestDir::new("lifecycle");
    let mut a = first_primary(&dir).await;
    check_client_access(&a).await;
    let b = add_standby(&dir, &a).await;
    let (fork, end) = diverge(&mut a, &b).await;
    rejoin(&dir, &mut a, &b, fork, end).await;
    assert_eq!((a.count().await, b.count().await), (2, 2), "only rows 1 and -1 remain");

    for server in [&a, &b] {
        let log = server.data().join("log");
        let mut bytes = 0;
        for entry in std::fs::read_dir(log).unwrap() {
            let text = std::fs::read(entry.unwrap().path()).unwrap();
            bytes += text.len();
            let text = String::from_utf8_lossy(&text).into_owned();
            assert!(!text.contains("s3cret") && !text.contains("SCRAM-SHA-256$"), "{text}");
        }
        assert!(bytes > 0, "the server logged nothing");
    }

    // Parameters that Howdah sets are removed from `postgresql.auto.conf`, with a warning.
    let session = b.session().await;
    session.execute("ALTER SYSTEM SET primary_conninfo = 'host=elsewhere'").await.unwrap();
    session.execute("ALTER SYSTEM SET work_mem = '8MB'").await.unwrap();
    let now = Dynamic::isolated();
    let prepared = prepare::prepare(&b.settings, &now, HbaMode::Open).unwrap();
    assert!(prepared.changed && prepared.warnings[0].contains("primary_conninfo"), "{prepared:?}");
    assert!(!prepare::prepare(&b.settings, &now, HbaMode::Open).unwrap().changed);
    let auto = std::fs::read_to_string(b.data().join("postgresql.auto.conf")).unwrap();
    assert!(auto.contains("work_mem") && !auto.contains("elsewhere"), "{auto}");
}
