//! A bucket with versions and an object lock, on SeaweedFS.

// needs: new-pgbackrest seaweedfs

use std::fs::{self, File};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::{self, NEW_PGBACKREST, PGBACKREST, S3, SECRET, backed_up};
use howdah_tests::cluster::printed;
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Member, wait_for};

use super::{ROWS, insert_in_segments, options, query_private_server, sql};

const WEED: &str = "/var/tmp/howdah-backups/seaweedfs/bin/weed";
const LOCK: &str = "<ObjectLockConfiguration xmlns='http://s3.amazonaws.com/doc/2006-03-01/'><ObjectLockEnabled>Enabled\
    </ObjectLockEnabled><Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>\
    </ObjectLockConfiguration>";
/// SeaweedFS listens on these ports, which follow that of its HTTPS downward.
const PORTS: [&str; 8] = [
    "s3.port",
    "s3.port.grpc",
    "master.port",
    "master.port.grpc",
    "volume.port",
    "volume.port.grpc",
    "filer.port",
    "filer.port.grpc",
];

struct Bucket {
    _server: KillOnDrop,
    url: String,
}

impl Bucket {
    async fn start(cluster: &Cluster) -> Result<Self> {
        let (dir, tls, port) =
            (cluster.test_env.dir.join("weed"), S3::certificate(cluster)?, S3::port(cluster));
        fs::create_dir(&dir)?;
        let key = serde_json::json!({ "accessKey": "key", "secretKey": SECRET });
        let users = serde_json::json!({ "identities": [{ "name": "test", "credentials": [key], "actions": ["Admin"] }] });
        fs::write(dir.join("s3.json"), users.to_string())?;
        let mut command = Command::new(WEED);
        command.current_dir(&dir).args([
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-master.telemetry=false",
            "-volume.max=30",
        ]);
        command.args([
            "-master.volumeSizeLimitMB=64",
            "-s3",
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
        ]);
        command
            .arg(format!("-s3.port.https={port}"))
            .arg("-s3.key.file")
            .arg(tls.key)
            .arg("-s3.cert.file")
            .arg(tls.cert);
        command.args(PORTS.iter().zip(1..).map(|(name, nth)| format!("-{name}={}", port - nth)));
        let server = command
            .stdin(Stdio::null())
            .stderr(File::create(dir.join("weed.log"))?)
            .spawn()
            .context(WEED)?;
        let bucket = Self {
            _server: KillOnDrop(server),
            url: format!("http://127.0.0.1:{}/locked", port - 1),
        };
        wait_for("the bucket", || async {
            bucket.call("", &["-XPUT", "-Hx-amz-bucket-object-lock-enabled: true"])
        })
        .await?;
        bucket.call("?object-lock=", &["-XPUT", "-Hcontent-type: text/xml", "-d", LOCK])?;
        Ok(bucket)
    }

    fn call(&self, path: &str, args: &[&str]) -> Result<String> {
        let mut curl = Command::new("curl");
        curl.args([
            "-fsS",
            "--fail-early",
            "--noproxy",
            "*",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            &format!("key:{SECRET}"),
        ]);
        printed(
            curl.arg("-Hx-amz-content-sha256: UNSIGNED-PAYLOAD")
                .args(args)
                .arg(format!("{}{path}", self.url)),
        )
    }

    /// Adds a delete marker to each object. The versions themselves cannot be deleted.
    fn delete_all(&self) -> Result<()> {
        loop {
            let list = self.call("", &[])?;
            let keys: Vec<_> =
                list.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next()).collect();
            let Some(first) = keys.first() else { return Ok(()) };
            let head = self.call(&format!("/{first}"), &["-I"])?;
            let version =
                head.lines().find(|line| line.to_lowercase().starts_with("x-amz-version-id"));
            let version =
                version.and_then(|line| line.split_whitespace().nth(1)).context("no version")?;
            ensure!(
                self.call(&format!("/{first}?versionId={version}"), &["-XDELETE"]).is_err(),
                "the lock does not hold"
            );
            for some in keys.chunks(200) {
                self.call(&format!("/{{{}}}", some.join(",")), &["-XDELETE"])?;
            }
        }
    }
}

fn configure(cluster: &mut Cluster, lines: &[String]) -> Result<()> {
    backups::configure(cluster, &lines.iter().map(String::as_str).collect::<Vec<_>>())?;
    backups::install(cluster, NEW_PGBACKREST).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_archive_is_restored_from_its_versions() -> Result<()> {
    let mut old = Cluster::new("locked", options(1))?;
    let (bucket, mut lines) = (Bucket::start(&old).await?, S3::lines(&old)?.to_vec());
    "destination_path: s3://locked/backups".clone_into(&mut lines[0]);
    configure(&mut old, &lines)?;
    old.start_all().await?;
    let archive = backed_up(&old).await?["archive"].as_str().unwrap_or_default().to_owned();
    insert_in_segments(&old, 1..=3).await?;
    old.howdah(&["restore", "--latest", "--dry-run"])?;
    // With their delete markers, these fill the first page of a listing, and precede all segments.
    let dir = format!("/backups/archive/{archive}/{}-1/0000000100000000", old.test_env.major()?);
    bucket.call(&format!("{dir}/0-[1-520]"), &["-XPUT", "-Hcontent-type: text/plain", "-dx"])?;
    // The times of versions are known to a second.
    let time = sql(&old, "SELECT date_trunc('second', now() + '1s')").await?;
    sql(&old, &format!("SELECT pg_sleep_until(timestamptz '{time}' + '1s')")).await?;
    old.members.iter_mut().for_each(Member::kill_processes);
    bucket.delete_all()?;

    let as_of = ["--latest", "--store-as-of", &time];
    ensure!(query_private_server(&old, &as_of[..1], ROWS).is_err());
    ensure!(query_private_server(&old, &as_of, ROWS)? == "1 2 3");
    backups::install(&old, PGBACKREST)?;
    let with_old_program =
        query_private_server(&old, &as_of, ROWS).map_err(|why| format!("{why:#}"));
    ensure!(with_old_program.map_or_else(|why| why.contains("2.59.2"), |rows| rows == "1 2 3"));
    fs::remove_dir_all(&old.members[0].dir)?;

    let mut new = Cluster::new("unlocked", options(1))?;
    lines.push(format!("bootstrap: {{ store_as_of: '{time}' }}"));
    configure(&mut new, &lines)?;
    new.start(0)?;
    new.settle().await?;
    ensure!(sql(&new, ROWS).await? == "1 2 3");
    backed_up(&new).await?;
    new.howdah(&["backup", "drill"])?;
    old.passed();
    new.check_logs()
}
