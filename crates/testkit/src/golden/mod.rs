//! Runs golden scripts: commands, and the expected output. The output is generated, and its changes
//! are reviewed as a diff. crates/testkit/README.md describes most commands.
//!
//! There are two kinds. A script in `apply/` adds entries to the replicated log. After each one, the
//! runner also checks that the invariants hold, that the state can be saved and loaded, and that a
//! repeated command does not change who leads. A script in `decide/` runs a cluster of simulated
//! machines, and contains only events from outside, such as faults and operators' requests.

mod access_control;
mod cluster;
mod commands;
mod parse;
mod world;

use std::collections::BTreeSet;
use std::error::Error;

use goldenscript::{Command, Context, Runner};

use cluster::Cluster;
use parse::Args;
use world::World;

/// The runner of one script.
#[derive(Default)]
pub struct Golden {
    world: World,
    cluster: Cluster,
}

impl Golden {
    /// Names of the actions and reasons that occurred, for the coverage test.
    pub fn seen(&self) -> BTreeSet<String> {
        self.cluster.seen()
    }
}

impl Runner for Golden {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = Args::new(command);
        let name = command.name.as_str();
        let output = match self.cluster.run(name, &mut args)? {
            Some(output) => output,
            None => self.world.run(name, &mut args)?,
        };
        args.end()?;
        Ok(output)
    }
}
