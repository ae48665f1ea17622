//! Starts three members with each of the named configurations, and compares the servers with the file. A file `*.env` with the
//! same name can add variables.
//!
//! The files are used unchanged. Variables replace what depends on the machine: names, addresses, directories, memory and
//! scripts. The commands in `create_replica_methods` and `bootstrap.method` do run, so use only files that you trust.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use howdah_tests::{Cluster, Member, Options, wait_for};
use serde_json::Value;

const REPLACED_PARAMETERS: [(&str, &str); 6] = [
    ("archive_command", "true"),
    ("restore_command", "false"),
    ("huge_pages", "off"),
    ("log_directory", "log"),
    ("shared_buffers", "16MB"),
    ("wal_buffers", "1MB"),
];
/// Each script, the ends of the paths at which a file can have it, and whether the first leader runs it.
const SCRIPTS: [(&str, &[&str], bool); 8] = [
    ("POSTGRESQL_CALLBACKS_ON_START", &["callbacks/on_start"], true),
    ("POSTGRESQL_CALLBACKS_ON_STOP", &["callbacks/on_stop"], false),
    ("POSTGRESQL_CALLBACKS_ON_RESTART", &["callbacks/on_restart"], false),
    ("POSTGRESQL_CALLBACKS_ON_RELOAD", &["callbacks/on_reload"], false),
    ("POSTGRESQL_CALLBACKS_ON_ROLE_CHANGE", &["callbacks/on_role_change"], false),
    ("POSTGRESQL_PRE_PROMOTE", &["pre_promote"], false),
    ("POSTGRESQL_BEFORE_STOP", &["before_stop"], false),
    ("BOOTSTRAP_POST_BOOTSTRAP", &["post_bootstrap", "post_init"], true),
];

struct File {
    text: String,
    yaml: Value,
    variables: BTreeMap<String, String>,
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

impl File {
    fn read(path: &Path) -> Result<Self> {
        let text = fs::read_to_string(path)?;
        let variables = fs::read_to_string(path.with_extension("env")).unwrap_or_default();
        let variables = variables.lines().filter_map(|line| line.split_once('='));
        let variables =
            variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let options =
            serde_saphyr::options! { duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins };
        Ok(Self { yaml: serde_saphyr::from_str_with_options(&text, options)?, text, variables })
    }

    /// The values of a key, in the order of their precedence.
    fn values(&self, key: &str) -> impl Iterator<Item = &Value> {
        let paths = ["/postgresql", "/bootstrap/dcs/postgresql", "/bootstrap"]
            .map(|at| format!("{at}/{key}"));
        paths.into_iter().filter_map(|path| self.yaml.pointer(&path)).filter(|it| !it.is_null())
    }

    fn parameters(&self) -> BTreeMap<String, String> {
        let sections: Vec<_> = self.values("parameters").filter_map(Value::as_object).collect();
        let all = sections.into_iter().rev().flatten().filter(|(_, value)| !value.is_null());
        all.map(|(name, value)| (name.to_lowercase(), text(value))).collect()
    }

    fn scripts(&self) -> impl Iterator<Item = (&'static str, bool)> {
        let is_set = |keys: &[&str]| keys.iter().any(|key| self.values(key).next().is_some());
        SCRIPTS
            .into_iter()
            .filter(move |(_, keys, _)| is_set(keys))
            .map(|(name, _, runs)| (name, runs))
    }

    fn role(&self, kind: &str, key: &str) -> Option<String> {
        let variable = self.variables.get(&format!("HOWDAH_{kind}_{key}").to_uppercase());
        variable.cloned().or(self.values(&format!("authentication/{kind}/{key}")).next().map(text))
    }

    fn variables_of(&self, cluster: &Cluster, member: &Member) -> BTreeMap<String, String> {
        let others = cluster.members.iter().filter(|it| it.name != member.name);
        let (dir, at) = (member.dir.display(), |port| format!("127.0.0.1:{port}"));
        let mut own = BTreeMap::from([
            ("SCOPE", "test".to_owned()),
            ("NAME", member.name.clone()),
            ("INSECURE", "false".to_owned()),
            ("LOG_DIR", format!("{dir}/log")),
            ("RAFT_PASSWORD", "this password is for tests only".to_owned()),
            ("RAFT_DATA_DIR", format!("{dir}/raft")),
            ("RAFT_SELF_ADDR", member.control()),
            ("RAFT_BIND_ADDR", member.control()),
            ("RAFT_PARTNER_ADDRS", others.map(Member::control).collect::<Vec<_>>().join(",")),
            ("RESTAPI_LISTEN", at(member.rest_port)),
            ("RESTAPI_CONNECT_ADDRESS", at(member.rest_port)),
            ("POSTGRESQL_LISTEN", at(member.pg_port)),
            ("POSTGRESQL_CONNECT_ADDRESS", at(member.pg_port)),
            ("POSTGRESQL_DATA_DIR", format!("{dir}/data")),
            ("POSTGRESQL_BIN_DIR", cluster.test_env.bin_dir.display().to_string()),
        ]);
        own.extend(self.scripts().map(|(name, _)| (name, format!("sh -c 'touch {dir}/{name}'"))));
        let mut variables = self.variables.clone();
        variables.extend(own.into_iter().map(|(name, value)| (format!("HOWDAH_{name}"), value)));
        for (name, value) in REPLACED_PARAMETERS {
            variables.insert(
                format!("HOWDAH_POSTGRESQL_PARAMETERS_{}", name.to_uppercase()),
                value.into(),
            );
        }
        variables
    }
}

/// One server, and what `howdah config check` has said about its file.
struct Comparison<'a> {
    file: &'a File,
    member: &'a Member,
    warnings: &'a str,
}

impl Comparison<'_> {
    fn sql(&self, sql: &str) -> Result<String> {
        let user = self.file.role("superuser", "username").unwrap_or_else(|| "postgres".to_owned());
        howdah_tests::cluster::printed(self.member.psql_command(sql).args(["-U", &user]))
    }

    /// Each parameter has the file's value, unless a warning names it. Returns their number.
    fn parameters(&self) -> Result<usize> {
        let plain = |value: &str| match value.trim().to_lowercase().as_str() {
            "true" | "yes" | "1" => "on".to_owned(),
            "false" | "no" | "0" => "off".to_owned(),
            other => other.parse::<f64>().map_or_else(|_| other.to_owned(), |it| it.to_string()),
        };
        let found = self.sql(
            "SELECT lower(name) || '=' || setting FROM pg_file_settings WHERE applied \
             UNION SELECT lower(name) || '=' || current_setting(name) FROM pg_settings",
        )?;
        let found: Vec<(&str, &str)> = found.lines().filter_map(|it| it.split_once('=')).collect();
        let mut parameters = self.file.parameters();
        parameters.retain(|name, _| {
            REPLACED_PARAMETERS.iter().all(|(it, _)| it != name)
                && !self.warnings.contains(name.as_str())
        });
        for dir in parameters.remove("unix_socket_directories").iter().flat_map(|it| it.split(','))
        {
            let socket =
                self.member.data.join(dir.trim()).join(format!(".s.PGSQL.{}", self.member.pg_port));
            ensure!(dir.is_empty() || socket.exists(), "{} is missing", socket.display());
        }
        for (name, wanted) in &parameters {
            let values: Vec<String> =
                found.iter().filter(|it| it.0 == name).map(|it| plain(it.1)).collect();
            // PostgreSQL has renamed this value.
            let wanted = if name == "wal_level" {
                wanted.replace("hot_standby", "replica")
            } else {
                wanted.clone()
            };
            ensure!(values.contains(&plain(&wanted)), "{name} is {values:?} instead of {wanted}");
        }
        Ok(parameters.len())
    }

    /// The file's rules are in force, in their order. Returns their number.
    fn rules(&self) -> Result<usize> {
        let found = self.sql(
            "SELECT concat_ws(' ', type, array_to_string(database, ','), array_to_string(user_name, ',')) \
             FROM pg_hba_file_rules WHERE error IS NULL ORDER BY line_number",
        )?;
        let lines = self.file.values("pg_hba").find_map(Value::as_array).into_iter().flatten();
        let lines: Vec<String> = lines.map(text).filter(|it| !it.trim().starts_with('#')).collect();
        let mut rules = found.lines();
        for line in &lines {
            let wanted =
                line.split_whitespace().take(3).collect::<Vec<_>>().join(" ").replace('"', "");
            ensure!(rules.any(|rule| rule == wanted), "this rule is missing: {line}");
        }
        Ok(lines.len())
    }

    fn roles(&self) -> Result<()> {
        for (kind, attribute) in [
            ("superuser", "rolsuper"),
            ("replication", "rolreplication"),
            ("rewind", "rolcanlogin"),
        ] {
            let Some(name) = self.file.role(kind, "username") else { continue };
            let has_password = self.file.role(kind, "password").is_some();
            let sql = format!(
                "SELECT {attribute} AND (rolpassword IS NOT NULL OR NOT {has_password}) FROM pg_authid \
                 WHERE rolname = '{name}'"
            );
            ensure!(self.sql(&sql)? == "t", "the role {name} is not as in the file");
        }
        Ok(())
    }
}

/// Returns why the file cannot be used on this machine, or what was compared.
async fn start(path: &Path) -> Result<Result<String, String>> {
    let (mut cluster, mut warnings) = (Cluster::new("file", Options::default())?, String::new());
    let file = File::read(path)?;
    for index in 0..cluster.members.len() {
        let (member, (uid, gid)) = (&cluster.members[index], cluster.test_env.user.unzip());
        let (copy, env) = (member.dir.join("howdah.yml"), file.variables_of(&cluster, member));
        fs::write(&copy, &file.text)?;
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o600))?;
        chown(&copy, uid, gid)?;
        let check = cluster.command().args(["config", "check"]).arg(copy).envs(&env).output()?;
        warnings = String::from_utf8_lossy(&[check.stdout, check.stderr].concat()).into_owned();
        if !check.status.success() {
            cluster.passed();
            return Ok(Err(warnings
                .lines()
                .find(|it| it.starts_with("error"))
                .unwrap_or_default()
                .into()));
        }
        cluster.members[index].env = env;
    }
    (0..cluster.members.len()).try_for_each(|index| cluster.start(index))?;
    let derived = cluster.members[0].data.with_extension("tls");
    wait_for("the certificates", || async { Ok(fs::metadata(derived.join("tls.crt"))?) }).await?;
    cluster.use_authority(&derived)?;
    let status = wait_for("two standbys stream", || async {
        let status = cluster.status().await?;
        let ready = status.members.iter().filter(|it| it.open_for_clients);
        ensure!(ready.count() == 3, "{}", cluster.howdah(&["list", "--extended"])?);
        Ok(status)
    })
    .await?;
    let mut counts = (0, 0);
    for (member, shown) in cluster.members.iter().zip(&status.members) {
        let comparison = Comparison { file: &file, member, warnings: &warnings };
        counts = (comparison.parameters()?, comparison.rules()?);
        comparison.roles()?;
        for (name, value) in file.yaml["tags"].as_object().into_iter().flatten() {
            let found = shown.tags.get(name).map_or("false", String::as_str);
            ensure!(value.is_null() || found == text(value), "the tag {name} is {found}");
        }
    }
    let leader = &cluster.members[cluster.index(&status.leader)?];
    for (name, _) in file.scripts().filter(|(_, runs)| *runs) {
        fs::metadata(leader.dir.join(name)).with_context(|| format!("{name} has not run"))?;
    }
    cluster.check_logs()?;
    Ok(Ok(format!(
        "{} parameters, {} rules, {} scripts",
        counts.0,
        counts.1,
        file.scripts().count()
    )))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let paths: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let (mut started, mut failed) = (0, 0);
    for path in &paths {
        let result = start(path).await;
        started += usize::from(matches!(result, Ok(Ok(_))));
        failed += usize::from(result.is_err());
        match result {
            Ok(Ok(compared)) => println!("{}: as in the file: {compared}", path.display()),
            Ok(Err(why)) => println!("{}: not started: {why}", path.display()),
            Err(why) => println!("{}: FAILED: {why:#}", path.display()),
        }
    }
    println!("{started} of {} files have started, and match their servers", paths.len());
    ensure!(failed == 0 && started > 0, "{failed} files have failed");
    Ok(())
}
