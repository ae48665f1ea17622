//! `howdah init --install`: runs the command of each member, and waits until all are ready.

use std::io::Write as _;
use std::process::Command;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{InitView, MemberArg, with_installation};
use crate::args::InitArgs;
use crate::client::{self, Endpoints};
use crate::commands::ready::ask_member;
use crate::failure::Failure;

/// A copy of existing data can take longer, and continues without this command.
const READY_LIMIT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn run(
    args: &InitArgs,
    view: &InitView,
    members: &[MemberArg],
) -> Result<(), Failure> {
    for (index, member) in members.iter().enumerate() {
        say(&format!("Installing {} on {}", member.name, member.host));
        let line = with_installation(args, &view.dir, member, |it| {
            it.command_that_frees(args.postgres_port)
        });
        // The standard output is for the result, which a program may read.
        let status = Command::new("sh").args(["-c", &line]).stdout(std::io::stderr()).status();
        if !status.map_err(Failure::io("cannot run sh"))?.success() {
            let remaining: Vec<&str> =
                view.members[index..].iter().map(|it| it.install.as_str()).collect();
            return Err(Failure::Error(format!(
                "{} was not installed; correct the error above, stop PostgreSQL on the remaining machines with `systemctl disable \
                 --now postgresql`, and continue with these commands:\n\n{}\n\n{}",
                member.name,
                remaining.join("\n"),
                view.list_command
            )));
        }
    }
    say("Waiting until the members are ready");
    let (access, began) = (client::access_in_dir(&view.keys, Some(&view.scope))?, Instant::now());
    for address in view.endpoint.split(',') {
        let endpoint = Endpoints::new(vec![address.to_owned()], access.clone());
        while let Some(why) = ask_member(&endpoint).await {
            if began.elapsed() > READY_LIMIT {
                return Err(Failure::Error(format!(
                    "all members are installed, but {address} is not ready yet: {why}; run `howdah doctor` as root on that \
                     machine, or follow the cluster with `{} --watch`",
                    view.list_command
                )));
            }
            sleep(PAUSE).await;
        }
    }
    Ok(())
}

fn say(text: &str) {
    // If stderr is closed, the text is lost.
    let _ = writeln!(std::io::stderr(), "{text}");
}
