//! The steps that configure, start and stop members.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use super::Run;
use crate::{Options, wait_for};

#[derive(Default)]
pub(super) struct Additions {
    bootstrap: String,
    tags: String,
    /// It does not join the founders.
    is_alone: bool,
}

impl Run {
    /// Returns `false` if the step is of another kind.
    pub(super) async fn change_members(&mut self, step: &str) -> Result<bool> {
        let words: Vec<&str> = step.split(' ').collect();
        match words[..] {
            ["settings:", ref rest @ ..] => {
                self.cluster.options.dcs = format!(", {}", rest.join(" "))
            }
            ["synchronous", "mode:", mode] => {
                self.cluster.options.synchronous_mode = Some(mode.to_owned())
            }
            [name, "has", section @ ("tags:" | "postgresql:" | "bootstrap:"), ref rest @ ..] => {
                self.add(self.cluster.index(name)?, section, &rest.join(" "))?;
            }
            ["start", name, "as", "a", "new", "cluster"] => {
                self.additions.entry(self.cluster.index(name)?).or_default().is_alone = true;
                self.start(&[name]).await?;
            }
            ["start", name, "with", "the", "name", other] => {
                let index = self.cluster.index(name)?;
                other.clone_into(&mut self.cluster.members[index].name);
                std::fs::remove_dir_all(self.cluster.members[index].dir.join("tls"))?;
                self.configure(index)?;
                self.cluster.start(index)?;
                name.clone_into(&mut self.cluster.members[index].name);
            }
            ["start", name, "without", "waiting"] => {
                self.cluster.start(self.cluster.index(name)?)?
            }
            ["start", ref names @ ..] => self.start(names).await?,
            ["stop", name] => {
                let index = self.cluster.index(name)?;
                let member = &mut self.cluster.members[index];
                member.signal(member.guard()?, Signal::SIGTERM)?;
                ensure!(member.ended().await? == Some(0), "the exit code is not 0");
            }
            [name, "has", "ended"] => {
                let index = self.cluster.index(name)?;
                ensure!(!self.cluster.members[index].is_running(), "it is running");
            }
            ["kill", "PostgreSQL", "on", name] => {
                let member = self.member(name)?;
                member.signal(member.postmaster()?, Signal::SIGKILL)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn add(&mut self, index: usize, section: &str, yaml: &str) -> Result<()> {
        let additions = self.additions.entry(index).or_default();
        match section {
            "tags:" => additions.tags = format!("tags: {yaml}\n"),
            "bootstrap:" => additions.bootstrap += &format!("  {yaml}\n"),
            _ => self.cluster.members[index].parameters += &format!("  {yaml}\n"),
        }
        self.configure(index)
    }

    fn configure(&mut self, index: usize) -> Result<()> {
        let Additions { bootstrap, tags, is_alone } = &*self.additions.entry(index).or_default();
        let members = &self.cluster.members;
        let partners = self.founders.iter().filter(|other| **other != index && !is_alone);
        let partners: Vec<String> = partners.map(|other| members[*other].control()).collect();
        let options =
            Options { extra: format!("{bootstrap}{tags}"), ..self.cluster.options.clone() };
        members[index].configure(&partners, &options)
    }

    /// Starts members, and waits until they admit clients.
    async fn start(&mut self, names: &[&str]) -> Result<()> {
        let indexes = names.iter().map(|name| self.cluster.index(name));
        let indexes = indexes.collect::<Result<Vec<_>>>()?;
        if self.founders.is_empty() {
            self.founders.clone_from(&indexes);
        }
        for index in &indexes {
            self.configure(*index)?;
            self.cluster.start(*index)?;
        }
        for (index, name) in indexes.into_iter().zip(names) {
            wait_for(&format!("{name} admits clients"), || async {
                let status = self.cluster.status_of(index).await?;
                let own = status.members.iter().find(|it| it.name == *name);
                ensure!(own.is_some_and(|it| it.open_for_clients), "{}", status.reason);
                Ok(())
            })
            .await?;
        }
        Ok(())
    }
}
