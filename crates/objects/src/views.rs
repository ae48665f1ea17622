//! Fills materialized views. One that cannot be refreshed does not prevent the restore of the tables.

use howdah_migration::side::{Result, Side};

use crate::job::Job;

impl Job {
    /// Needs an open transaction. `as_user` are the statements that give it the users' settings.
    pub async fn refresh_views(
        &self,
        leader: &Side,
        views: &[String],
        as_user: &str,
    ) -> Result<()> {
        let mut open = views.to_vec();
        // A view fails while another one that it reads has no rows.
        loop {
            let mut failed = Vec::new();
            for view in &open {
                // With `row_security` off, a policy that applies to the view's owner would be an error.
                let refresh = format!(
                    "{as_user}; SET LOCAL row_security = on; REFRESH MATERIALIZED VIEW {view}"
                );
                match self
                    .during(&format!("refreshing {view}"), self.run_when_unlocked(leader, &refresh))
                    .await
                {
                    Err(why) if why.is_refusal() => {
                        leader.run("ROLLBACK TO step; RELEASE step").await?;
                        failed.push((view.clone(), why));
                    }
                    result => result?,
                }
            }
            if failed.len() == open.len() {
                for (view, why) in failed {
                    self.say(format!("The materialized view {view} has no rows, because its refresh has failed ({why})."));
                }
                return Ok(());
            }
            open = failed.into_iter().map(|(view, _)| view).collect();
        }
    }
}
