//! The steps of `howdah apply`, with one request for each. This is for changes that do not fit into the log.
//! It ends with this program.

use howdah_core::cluster::activity::applying::Stage;
use tokio::time::Instant;

use super::{Apply, ApplyView, has_pending_restart};
use crate::commands::act::say;
use crate::commands::member;
use crate::commands::restart::{self, RestartArgs};
use crate::failure::{DONE, Failure};
use crate::wait::{Seen, until};

impl Apply<'_> {
    pub(super) async fn carry_out_here(&self, view: &ApplyView) -> Result<u8, Failure> {
        for stage in Stage::ORDER {
            let status = self.reach().await?.status;
            let mut code = DONE;
            match stage {
                Stage::Join => self.admit(&view.added_members).await?,
                Stage::Settings if !view.settings.is_empty() => {
                    _ = self.edit_settings(Some(view.version)).await?
                }
                Stage::Objects | Stage::Extensions if !view.objects.is_empty() => {
                    _ = self.provision(&stage.part_of(&self.desired.objects), false).await?
                }
                Stage::Removal => {
                    let global = self.global;
                    let removed = &view.removed_members;
                    code = member::remove_all(global, &self.endpoints, &status, removed, false)
                        .await?;
                }
                Stage::Restart if self.may_restart() && has_pending_restart(&status) => {
                    let rolling = RestartArgs {
                        pending: true,
                        rolling: true,
                        yes: true,
                        ..Default::default()
                    };
                    code = restart::run(self.global, &rolling).await?;
                }
                _ => {}
            }
            if code != DONE {
                return Ok(code);
            }
        }
        Ok(DONE)
    }

    async fn admit(&self, names: &[String]) -> Result<(), Failure> {
        for name in names {
            member::admit(&mut self.reach().await?, name).await?;
        }
        let began = Instant::now();
        for name in names {
            say(
                self.global.output,
                &format!("waiting for {name}; start Howdah there if it is not running"),
            )?;
            until(self.args.wait.saturating_sub(began.elapsed()), async || {
if self.reach().await?.status.any_member(name).is_some_and(|member| member.is_ready) { return Ok(Seen::Done(())); }
Ok(Seen::Stuck(Failure::Refused(format!(
                    "{name} is not ready after {} s, so nothing else was changed; see `howdah list`, and run this \
                     command again",
                    self.args.wait.as_secs()
)))) }).await?;
        }
        Ok(())
    }
}
