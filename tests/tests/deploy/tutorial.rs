//! Runs the commands of docs/tutorial.md on four machines, and compares the form of their output with that in the page.

// needs: deploy

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use howdah_tests::net::Net;
use howdah_tests::programs::systemd_machine::SystemdMachine;
use howdah_tests::wait_up_to;

use super::{SETTLE, Shell};

const PAGE: &str = include_str!("../../../docs/tutorial.md");
const COLUMNS: usize = 120;
/// These commands change nothing, so the test repeats them until the cluster has the state that the page shows.
const QUESTIONS: [&str; 4] =
    ["howdah list", "howdah history", "howdah doctor", "howdah backup list"];
/// Stands for lines that the page omits.
const OMISSION: &str = "...";

/// A command of the page, and the output below it.
#[derive(Debug, Default)]
struct Step {
    command: String,
    shown: Vec<&'static str>,
}

fn steps() -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut is_in_document = false;
    for line in PAGE.split("```").skip(1).step_by(2).flat_map(|block| block.lines().skip(1)) {
        match (line.strip_prefix("# "), steps.last_mut()) {
            (_, Some(step)) if is_in_document => {
                step.command += &format!("\n{line}");
                is_in_document = line != "END";
            }
            (None, Some(step)) => step.shown.push(line),
            (command, _) => {
                steps.push(Step { command: command.unwrap_or(line).to_owned(), ..Step::default() });
                is_in_document = line.contains("<<");
            }
        }
    }
    steps
}

/// The words of a text, without what differs between runs: numbers with their units, positions, times, and names of members.
fn form(text: &str) -> String {
    let mut words: Vec<&str> = Vec::new();
    for word in text.split_whitespace() {
        let is_unit = ["s", "ms", "min", "B", "kB", "MB", "GB"]
            .contains(&word.trim_end_matches(['.', ',', ';', ':']));
        match word.contains(|character: char| character.is_ascii_digit()) {
            true => words.push("N"),
            false if is_unit && words.last() == Some(&"N") => {}
            false => words.push(word),
        }
    }
    format!(" {} ", words.join(" "))
}

fn compare(shown: &[&str], output: &str) -> Result<()> {
    if shown.is_empty() {
        return Ok(());
    }
    // The order of the members and the line breaks can differ, so each line is looked for in the whole other text.
    let lacking = |lines: &mut dyn Iterator<Item = &str>, other: &str| -> BTreeSet<String> {
        let lines = lines.filter(|line| !line.trim().is_empty() && *line != OMISSION);
        lines.filter(|line| !form(other).contains(&form(line))).map(str::to_owned).collect()
    };
    let not_printed = lacking(&mut shown.iter().copied(), output);
    ensure!(not_printed.is_empty(), "only the page has {not_printed:#?}; the output is:\n{output}");
    let not_shown = lacking(&mut output.lines(), &shown.join("\n"));
    ensure!(
        shown.contains(&OMISSION) || not_shown.is_empty(),
        "only the output has {not_shown:#?}:\n{output}"
    );
    // A number alone is the result of a query.
    ensure!(form(shown[0]) != " N " || output.trim() == shown[0], "the result is {output}");
    let mut of_howdah = output.lines().filter(|line| !line.starts_with("Created symlink"));
    let too_long = of_howdah.find(|line| line.chars().count() > COLUMNS);
    too_long.map_or(Ok(()), |line| anyhow::bail!("this line does not fit the terminal: {line}"))
}

/// Runs a command on the application's machine, in a terminal, with the variables that earlier commands have exported.
fn run(shell: &Shell, machine: &SystemdMachine, command: &str) -> Result<String> {
    let command = (1..=3).fold(command.replace("10.0.0.$n", "10.77.$n.2"), |text, n| {
        text.replace(&format!("10.0.0.{n}"), &format!("10.77.{n}.2"))
    });
    // `howdah doctor` ends with 1 if it finds a problem.
    let on_error = if command == "howdah doctor" { "+e" } else { "-e" };
    let script = format!(
        "stty cols {COLUMNS} rows 500; cd; . ./variables; set {on_error}\n{command}\nexport -p >variables\n"
    );
    std::fs::write(format!("/proc/{}/root/root/step", machine.pid()), script)?;
    let output = shell.run(&format!(
        "nsenter --target {} --all env -i PATH=/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8 TERM=dumb PAGER=cat \
         script -qec 'bash /root/step' /dev/null >output || {{ cat output >&2; false; }}; cat output",
        machine.pid()
    ))?;
    Ok(output.replace('\r', ""))
}

// prepares: tutorial
#[tokio::test]
async fn the_commands_work_and_print_what_the_page_shows() -> Result<()> {
    let shell = Shell::new("tutorial")?;
    let Some(system) = shell.system("tutorial")? else { return shell.passed() };
    let net = Net::new(4)?;
    let mut machines = Vec::new();
    for node in 1..=4 {
        let machine =
            SystemdMachine::boot_system(system.as_ref(), &net.name(node), &shell.test_env).await?;
        let Some(machine) = machine else { return shell.passed() };
        machines.push(machine);
    }
    let application = &machines[3];
    let home = format!("/proc/{}/root/root", application.pid());
    shell.run(&format!(
        r#"FORMATS=deb COMPRESSION=0 "$CHECKOUT/tools/dist" "$PROGRAM" dist; cp dist/*.deb {home}; touch {home}/variables"#
    ))?;
    let all_are_up = "for n in 1 2 3; do ssh 10.0.0.$n pg_isready; done";
    wait_up_to("the machines have booted", SETTLE, || async {
        run(&shell, application, all_are_up)
    })
    .await?;
    let steps = steps();
    ensure!(steps.iter().filter(|step| !step.shown.is_empty()).count() > 10, "{steps:#?}");
    for Step { command, shown } in &steps {
        let attempt = || {
            let output = run(&shell, application, command)?;
            compare(shown, &output).map(|()| output)
        };
        let output = match QUESTIONS.contains(&command.as_str()) {
            true => wait_up_to(command, SETTLE, || async { attempt() }).await,
            false => attempt(),
        };
        println!("# {command}\n{}", output.with_context(|| command.clone())?);
    }
    // The machine with the store is lost. Neither its data directory nor the store exists on the new one.
    drop(machines.remove(2));
    std::fs::remove_dir_all(shell.test_env.dir.join(net.name(3)))?;
    let new = SystemdMachine::boot_system(system.as_ref(), &net.name(3), &shell.test_env).await?;
    repair(&shell, &machines[2]).await?;
    drop((machines, new));
    shell.passed()
}

/// Follows docs/troubleshooting.md: replaces `n3`, begins a new archive, and notices a mistake in `pg_hba`.
async fn repair(shell: &Shell, application: &SystemdMachine) -> Result<()> {
    let until = async |command: &str, wanted: &str| {
        wait_up_to(command, SETTLE, || async {
            let output = run(shell, application, command)?;
            ensure!(form(&output).contains(wanted), "{output}");
            Ok(())
        })
        .await
    };
    until("ssh 10.0.0.3 pg_isready", "accepting").await?;
    until("howdah list", "unreachable").await?;
    run(
        shell,
        application,
        "scp postgresql-howdah_*.deb 10.0.0.3:/tmp/howdah.deb; ssh 10.0.0.3 apt-get install -y /tmp/howdah.deb
         howdah member replace n3=10.0.0.3 --install",
    )?;
    until("howdah doctor", "with another path, such as a new subdirectory").await?;
    run(shell, application, "howdah backup enable /var/lib/howdah/backups2 --host n3 --yes")?;
    until("howdah backup list", "Recoverable: since").await?;
    let output = run(shell, application, "howdah edit-config --yes -s postgresql.pg_hba=")?;
    ensure!(output.contains("no line is left"), "{output}");
    until("howdah doctor", "no line of pg_hba admits applications").await
}

#[test]
fn only_the_form_of_the_output_counts() {
    let shown = ["n1 leads for 0.9 s", "n2 is 16 MB behind"];
    assert!(compare(&shown, "n3 is 0 behind\nn2 leads for 2 min").is_ok());
    assert!(compare(&shown, "n1 leads since 0.9 s\nn2 is 16 MB behind").is_err());
    assert!(compare(&shown, "n1 leads for 0.9 s\nn2 is 16 MB behind\nand more").is_err());
    assert!(compare(&["300"], "299").is_err());
}
