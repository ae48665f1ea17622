//! Lines and parameters that only PostgreSQL can judge.

use anyhow::{Result, ensure};
use howdah_tests::{Cluster, Options, wait_for};

use super::{all_admit_clients, refusal};

const WITH_ERRORS: &str = "    work_mem: 7MB
    TimeZone: Mars/Olympus
    shared_preload_libraries: plpgsql,not_installed
  pg_hba:
    - host all @no_such_file all scram-sha-256
    - host all tester 127.0.0.1/32 scram-sha-256
  pg_ident: ['ops /( postgres']
";

#[tokio::test]
async fn refused_lines_and_parameters_are_left_out_and_cause_no_copy() -> Result<()> {
    let mut cluster = Cluster::healthy("refused", Options::default()).await?;
    let (old, copies) = (cluster.leader().await?, cluster.copies());
    let new = (old + 1) % 3;
    // This list would replace the cluster's, and admit no client. The second reload must not forget the first list.
    cluster.members[new].parameters = "  pg_hba: [host all @no_such_file all trust]\n".to_owned();
    cluster.configure()?;
    for _ in 0..2 {
        refusal(&cluster, &["reload", &cluster.members[new].name])?;
        all_admit_clients(&cluster).await?;
    }

    for member in &mut cluster.members {
        WITH_ERRORS.clone_into(&mut member.parameters);
    }
    cluster.configure()?;
    for member in &cluster.members {
        let text = refusal(&cluster, &["reload", &member.name])?;
        for part in ["timezone", "not_installed", "@no_such_file", "1 others"] {
            ensure!(text.contains(part), "{text}");
        }
    }
    wait_for("the audit log says that each reload has changed something", || async {
        let audit = cluster.howdah(&["audit"])?;
        ensure!(audit.matches("the rest is in force").count() == 5, "{audit}");
        Ok(())
    })
    .await?;
    // One member is promoted, and another one is started.
    cluster.make_leader(new).await?;
    cluster.settle().await?;
    all_admit_clients(&cluster).await?;
    cluster.wait_for_problem(new, "PostgreSQL refuses it").await?;
    let standby = &cluster.members[old];
    ensure!(standby.psql("SHOW work_mem")? == "7MB", "a valid parameter is not in force");
    ensure!(
        standby.psql("SHOW shared_preload_libraries")? == "\"plpgsql\"",
        "a library is missing"
    );

    // Howdah does not change PostgreSQL's own files. The member reports the error, and waits.
    let auto = standby.data.join("postgresql.auto.conf");
    std::fs::write(&auto, "datestyle = 'tomorrow'\n")?;
    cluster.wait_for_problem(old, "postgresql.auto.conf, line 1").await?;
    let text = refusal(&cluster, &["restart", &standby.name, "--yes"])?;
    ensure!(text.contains("tomorrow"), "{text}");
    std::fs::write(&auto, "")?;

    cluster.members.iter_mut().for_each(|member| member.parameters.clear());
    cluster.configure()?;
    cluster.howdah(&["reload"])?;
    cluster.settle().await?;
    for index in 0..3 {
        cluster.wait_for_no_problem(index).await?;
    }
    ensure!(cluster.copies() == copies, "data was copied");
    cluster.check_logs()
}
