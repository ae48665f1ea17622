//! Invalid command lines: each exits with 64, names the invalid argument, and changes nothing.

/// A command line, in which `''` is an empty argument, and a part of its error message.
const INVALID: &[(&str, &str)] = &[
    ("", "Usage"),
    ("frobnicate", "frobnicate"),
    ("lst", "'list'"),
    ("switch-over", "switchover"),
    ("List", "List"),
    ("--no-such", "--no-such"),
    ("-o", "--output"),
    ("-o xml list", "xml"),
    ("-o JSON list", "JSON"),
    ("-o json -o yaml list", "--output"),
    ("list -o", "--output"),
    ("list --output=", "--output"),
    ("list n1", "n1"),
    ("list -w", "SECONDS"),
    ("list -w soon", "soon"),
    ("list -w -1", "-1"),
    ("list -w inf", "inf"),
    ("list -w 1e300", "1e300"),
    ("list --watch=yes", "--watch"),
    ("list --endpoint", "--endpoint"),
    ("list --endpoint ''", "--endpoint"),
    ("list --endpoint ,", "--endpoint"),
    ("list --endpoint nonsense", "HOST:PORT"),
    ("list --endpoint host:", "HOST:PORT"),
    ("list --endpoint host:port", "HOST:PORT"),
    ("list --endpoint host:0", "HOST:PORT"),
    ("list --endpoint host:65536", "HOST:PORT"),
    ("list --endpoint :7432", "HOST:PORT"),
    ("list --endpoint http://host:7432/x", "HOST:PORT"),
    ("list --endpoint 127.0.0.1:7432,b", "HOST:PORT"),
    ("list -c", "--config"),
    ("list -c /nowhere/howdah.yml", "/nowhere/howdah.yml"),
    ("list -c /dev/null", "/dev/null"),
    ("topology --follow", "--follow"),
    ("history 7", "7"),
    ("explain x", "x"),
    ("explain -1", "-1"),
    ("explain 1 2", "2"),
    ("explain 99999999999999999999", "99999999999999999999"),
    ("events --since", "--since"),
    ("switchover n2", "n2"),
    ("switchover --candidate", "--candidate"),
    ("switchover --leader", "--leader"),
    ("switchover --scheduled tonight", "--scheduled"),
    ("restart --rolling --scheduled 2030-01-01T02:00Z", "--scheduled"),
    ("switchover --dry-run=maybe", "--dry-run"),
    ("failover --candidate", "--candidate"),
    ("failover --allow-dataloss", "--allow-data-loss"),
    ("failover --holder-is-stopped=1", "--holder-is-stopped"),
    ("reinit", "MEMBER"),
    ("reinit n1 n2", "n2"),
    ("restart --role king", "king"),
    ("restart --role", "--role"),
    ("restart --timeout soon n1", "soon"),
    ("restart --pg-version", "--pg-version"),
    ("restart --rolling --role replica n1 --what", "--what"),
    ("reload --all", "--all"),
    ("pause n1", "n1"),
    ("pause --wait=1", "--wait"),
    ("resume n1", "n1"),
    ("fence", "MEMBER"),
    ("fence n1 n2", "n2"),
    ("unfence", "MEMBER"),
    ("show-config x", "x"),
    ("switchover main --candidate n2", "does not take the name of a cluster"),
    ("list main", "does not take the name of a cluster"),
    ("psql -r king", "king"),
    ("dsn -r king", "king"),
    ("dsn --format xml", "xml"),
    ("config", "check"),
    ("config chekc", "check"),
    ("config explain", "KEY"),
    ("config check --static --running", "--running"),
    ("haproxy config --write 5000", "HOST:PORT"),
    ("haproxy config --read a#b:5001", "HOST:PORT"),
    ("haproxy config --read *:5000", "the same address"),
    ("haproxy config --agent-port 0", "--agent-port"),
    ("pgbouncer config --proxy 5000", "HOST:PORT"),
    ("pgbouncer config --proxy 10.0.0.1", "HOST:PORT"),
    ("pgbouncer config --listen 6432", "HOST:PORT"),
    ("completions tcsh", "tcsh"),
    ("demo --members 0", "0"),
];

#[test]
fn invalid_command_lines_are_refused_with_a_clear_error() {
    let dir = tempfile::tempdir().unwrap();
    let mut failures = Vec::new();
    for (line, expected) in INVALID {
        let args = line.split_whitespace().map(|word| if word == "''" { "" } else { word });
        let (code, stdout, stderr) = crate::output(&mut crate::howdah(dir.path(), args));
        if code != 64 || !stderr.contains(expected) || stderr.contains("panicked") {
            failures.push(format!("howdah {line}: {code}, expected {expected:?} in: {stderr}"));
        }
        if !stdout.is_empty() {
            failures.push(format!("howdah {line}: prints to stdout although it is refused"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "a file was created");
}
