//! The packages, and the procedures of docs/install.md, docs/upgrade.md and docs/uninstall.md.

// needs: deploy

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_tests::net::Net;
use howdah_tests::programs::systemd_machine::SystemdMachine;

use super::Shell;

const DIST: &str = r#"COMPRESSION=0 "$CHECKOUT/tools/dist" "$PROGRAM""#;
/// The file `root@HOST` contains the first process of that machine. `on N` is `ssh` to member N.
const SSH: &str = r#"
ssh() { while [[ $1 = -* ]]; do shift; done; nsenter --target "$(cat "$1")" --all env -i PATH=/usr/sbin:/usr/bin HOME=/root sh -ec "$2"; }
on() { ssh "root@10.77.$1.2" "$2"; }
everywhere() { for n in 1 2 3; do on $n "$1"; done; }
install_package() { for n in 1 2 3; do on $n 'cat >/tmp/howdah.deb; apt-get install -y /tmp/howdah.deb' <"$1"; done; }
"#;

#[test]
fn lintian_and_rpmlint_report_no_error() -> Result<()> {
    let shell = Shell::new("package-lint")?;
    shell.run(&format!("{DIST} .; sha256sum --check SHA256SUMS"))?;
    println!("{}", shell.run("lintian --allow-root --fail-on error *.deb")?);
    println!(
        "{}",
        shell.run("rpmlint --config \"$CHECKOUT/deploy/packages/rpm/rpmlint.toml\" *.rpm")?
    );
    shell.run("rpm --root $PWD/root --install --nodeps --noscripts *.rpm; tar -xf *.tar.gz")?;
    shell.run("for usr in root/usr postgresql-howdah-*/; do $usr/bin/howdah --version; ls $usr/share/man/man1/howdah-run.1.gz; done")?;
    shell.passed()
}

// prepares: machine
#[tokio::test]
async fn the_deb_is_installed_upgraded_under_load_and_removed() -> Result<()> {
    let mut shell = Shell::new("package")?;
    // Building the system needs root, too.
    let Some(system) = shell.system("machine")? else { return shell.passed() };
    let net = Net::new(4)?;
    shell.run(&format!("for n in 1 2; do FORMATS=deb REVISION=$n {DIST} $n; done"))?;
    let mut machines = Vec::new();
    for node in 1..=3 {
        let Some(machine) =
            SystemdMachine::boot_system(system.as_ref(), &net.name(node), &shell.test_env).await?
        else {
            return shell.passed();
        };
        shell.run(&format!("echo {} >root@{}", machine.pid(), net.address(node)))?;
        machines.push(machine);
    }
    net.enter(Net::CLIENTS)?;
    shell.prelude += SSH;
    let result = async {
        install(&mut shell).await?;
        let rows = upgrade_under_load(&shell)?;
        application_machine(&shell, &system, &net).await?;
        remove(&shell, &rows)
    };
    let result = result.await;
    result.inspect_err(|_| {
        eprintln!("{}", shell.run("everywhere 'journalctl -u howdah -n 15'").unwrap_or_default())
    })?;
    drop(machines);
    shell.passed()
}

async fn install(shell: &mut Shell) -> Result<()> {
    shell
        .expect("install_package 1/*.deb; on 1 'systemctl is-active howdah || true'", "inactive")?;
    shell.run(
        "howdah init --scope main n1=10.77.1.2 n2=10.77.2.2 n3=10.77.3.2 | grep ^tar >commands",
    )?;
    shell.expect("! eval \"$(head -n 1 commands)\" 2>&1", "pg_dropcluster --stop 15 main")?;
    // A cluster that has been used is not stopped.
    let init = "PATH=$PWD:$PATH howdah init --scope main --install --raft-dir /srv/howdah/raft n1=10.77.1.2 n2=10.77.2.2 n3=10.77.3.2";
    shell.run("printf '#!/bin/bash\\n%s\\nssh \"$@\"' \"$(declare -f ssh)\" >ssh; chmod +x ssh; rm -r main")?;
    shell.run("on 2 'cd /; runuser -u postgres -- createdb used'")?;
    let mistyped = init.replace("10.77.3.2", "10.77.3.22");
    shell.expect(
        &format!("! {mistyped} 2>&1"),
        "n1: /etc/howdah has the files of another cluster",
    )?;
    shell.run("on 1 'rm -r /etc/howdah'")?;
    shell.expect(&format!("! {mistyped} 2>&1"), "n2, n3 cannot be installed")?;
    shell.run("everywhere '[ ! -e /etc/howdah/tls ] && pg_isready'; on 2 'cd /; runuser -u postgres -- dropdb used'")?;
    shell.expect(init, "The cluster is ready")?;
    let state = || {
        shell.run("everywhere 'cksum /etc/howdah/howdah.yml /etc/howdah/tls/*; systemctl show -p MainPID howdah'")
    };
    shell.run("on 1 'echo >>/etc/howdah/howdah.yml'")?;
    let before = state()?;
    shell.expect(init, "The cluster is ready")?;
    shell.expect(&format!("! {init} --dir again 2>&1"), "n1, n2, n3 cannot be installed")?;
    ensure!(state()? == before, "a repetition has changed a running member");
    let howdah = "PATH=$PWD:$PATH howdah --keys main/admin --endpoint 10.77.1.2:7432";
    let rehearsal = format!("! {howdah} member replace n3 --install --dry-run 2>&1");
    shell.expect(&rehearsal, "all other preconditions are met")?;
    shell.run("on 3 'systemctl stop howdah; rm -r /etc/howdah /var/lib/howdah/* /srv/howdah'")?;
    shell.run(&format!(
        "for _ in $(seq 100); do {howdah} member replace n3 --dry-run && break; sleep 0.5; done"
    ))?;
    shell.expect(
        &format!("{howdah} member replace n3 --install --dry-run"),
        "nothing was changed",
    )?;
    shell.run("on 3 '[ ! -e /etc/howdah ]'")?;
    shell.expect(&format!("{howdah} member replace n3 --install"), "n3 is installed and ready")?;
    // It has lost only its keys.
    shell.run("on 3 'systemctl stop howdah; rm -r /etc/howdah/tls; chown root /var/lib/howdah'")?;
    shell.eventually(&rehearsal, "cannot write to /var/lib/howdah").await?;
    shell.run("on 3 'chown postgres /var/lib/howdah'")?;
    shell
        .eventually(&format!("{howdah} member replace n3 --install"), "n3 is installed and ready")
        .await?;
    shell.run("everywhere 'howdah ready && systemctl reload howdah'")?;
    shell.run(r#"on 1 "runuser -u postgres -- psql -c \"CREATE ROLE app LOGIN PASSWORD 'for-tests'\" -c 'CREATE DATABASE app OWNER app'""#)?;
    for user in ["root", "postgres"] {
        let line = format!(
            "everywhere 'runuser -u {user} -- howdah psql -- -wAtc \"SELECT user, pg_is_in_recovery()\"'"
        );
        shell.expect(&line, &["postgres|f"; 3].join("\n"))?;
    }
    let dsn = shell.run("howdah --keys main/admin --endpoint 10.77.1.2:7432 dsn -d app -U app")?;
    ensure!(dsn.contains("sslmode=verify-full"), "{dsn}");
    shell.variables.extend([("DSN", dsn), ("PGPASSWORD", "for-tests".to_owned())]);
    shell.run("psql \"$DSN\" -c 'CREATE TABLE t (id int)'").map(drop)
}

/// Follows docs/applications.md and docs/pgbouncer.md, with the commands that these pages print.
async fn application_machine(shell: &Shell, system: &str, net: &Net) -> Result<()> {
    let name = net.name(4);
    let boot = async || {
        let machine = SystemdMachine::boot_system(system.as_ref(), &name, &shell.test_env).await?;
        let machine = machine.context("the machine cannot be started")?;
        shell.run(&format!("echo {} >root@10.77.4.2", machine.pid()))?;
        anyhow::Ok(machine)
    };
    let machine = boot().await?;
    let dsn = shell.run(
        r#"steps() { sed -n "/^#* $2/,/^#* $3/p" "$CHECKOUT/docs/$1"; }
        on 4 'cat >/tmp/howdah.deb; apt-get install -y /tmp/howdah.deb' <2/*.deb
        install=$(steps applications.md 'Set up the proxy' Errors | sed -n 's/^\$ //p' | sed s/10.0.1.5/10.77.4.2/)
        export HOWDAH_KEYS=main/admin HOWDAH_ENDPOINT=10.77.1.2:7432 PATH=$PWD:$PATH
        $install; $install | tail -n 1 | grep -q 'port=5000 .*clients-ca.crt'
        on 4 'echo \"app\" \"for-tests\" >/etc/pgbouncer/userlist.txt'
        on 4 "$(steps pgbouncer.md 'Set up$' 'A sidecar' | sed -n 's/^   # //p')""#,
    )?;
    let dsn = dsn.lines().last().context("no string")?;
    let write = format!(
        r#"on 4 'PGPASSWORD=for-tests pgbench -n -f /root/write.sql -R 50 -c 4 -T '$SECONDS_TO_RUN' "{dsn}" 2>&1'"#
    );
    let once = format!("SECONDS_TO_RUN=1; {write}");
    shell.run("on 4 'echo \"INSERT INTO t VALUES (0)\" >/root/write.sql'")?;
    shell.eventually(&once, "number of failed transactions: 0").await?;
    let line = format!(
        "SECONDS_TO_RUN=4; (while [ ! -e switched ]; do {write} || exit; done) & load=$!
        on 1 'howdah switchover --yes; howdah ready --wait 60'; touch switched; wait $load"
    );
    shell.run(&line)?;
    shell.expect("on 4 'journalctl -u howdah-proxy'", "paused PgBouncer")?;
    shell.expect("on 1 'howdah list'", "Proxy app at 10.77.4.2: reaches each running server")?;
    // No attempt to connect is refused while the service restarts.
    shell.run(
        r#"on 4 '(systemctl restart howdah-proxy; touch /root/restarted) &
        until [ -e /root/restarted ]; do bash -c ": </dev/tcp/127.0.0.1/5000"; sleep 0.005; done'"#,
    )?;
    shell.run("on 4 sync")?;
    drop(machine);
    let _machine = boot().await?;
    shell.eventually(&once, "number of failed transactions: 0").await
}

/// Returns the acknowledged rows.
fn upgrade_under_load(shell: &Shell) -> Result<BTreeSet<u32>> {
    let insert = |id: &u32| shell.run(&format!("psql \"$DSN\" -c 'INSERT INTO t VALUES ({id})'"));
    let is_done = AtomicBool::new(false);
    let write = || {
        let ids = (1..).take_while(|_| !is_done.load(Ordering::SeqCst));
        ids.inspect(|_| std::thread::sleep(Duration::from_millis(50)))
            .filter(|id| insert(id).is_ok())
            .collect::<BTreeSet<_>>()
    };
    let rows = std::thread::scope(|scope| {
        let (writer, upgraded) = (scope.spawn(write), upgrade(shell));
        is_done.store(true, Ordering::SeqCst);
        upgraded.map(|()| writer.join().unwrap_or_default())
    })?;
    ensure!(!rows.is_empty(), "no write was acknowledged");
    insert(&0)?;
    Ok(rows)
}

fn upgrade(shell: &Shell) -> Result<()> {
    let processes = || {
        shell.run("everywhere 'systemctl show -p MainPID howdah; head -n 1 /var/lib/howdah/data/postmaster.pid'")
    };
    let before = processes()?;
    shell.expect("install_package 2/*.deb", "continues with the previous program")?;
    ensure!(processes()? == before, "the package has restarted something");
    let finding = "another version of Howdah is installed";
    shell.run(
        r#"on 3 'timeout 30 sh -c "until howdah doctor | grep -q -e --agents; do sleep 1; done"'"#,
    )?;
    shell.expect("on 3 'howdah doctor || true'", finding)?;
    shell.run(
        "for n in 3 2 1; do on $n 'systemctl restart howdah && howdah ready --wait 120'; done",
    )?;
    ensure!(!shell.run("on 3 'howdah doctor || true'")?.contains(finding), "the finding remains");
    Ok(())
}

fn remove(shell: &Shell, rows: &BTreeSet<u32>) -> Result<()> {
    let leader =
        shell.run("on 1 'howdah pause >/dev/null; howdah list -o json' | jq -r .leader[1:]")?;
    shell.run(&format!("for n in $(seq 3 | grep -v {leader}) {leader}; do on $n 'apt-get purge -y postgresql-howdah'; done"))?;
    let kept = shell.run(&format!(
        r#"on {leader} "[ ! -e /usr/bin/howdah ]; cd /var/lib/howdah/data; [ ! -e postmaster.pid ]
        sed -i \"/^include 'howdah.conf'/d\" postgresql.conf
        mkdir -m 0700 /root/howdah-settings && mv howdah* /root/howdah-settings/ && rm -f standby.signal
        echo disabled >/etc/postgresql/15/main/start.conf
        cd / && pg_createcluster --port 5432 --datadir /var/lib/howdah/data 15 plain >&2
        systemctl daemon-reload && systemctl enable --now postgresql
        runuser -u postgres -- psql app -qAt -c 'INSERT INTO t VALUES (0)' -c 'TABLE t'""#
    ))?;
    let lost =
        rows.difference(&kept.lines().filter_map(|line| line.parse().ok()).collect()).count();
    println!("rows lost: {lost} of {}", rows.len());
    ensure!(lost == 0, "{lost} rows are lost");
    Ok(())
}
