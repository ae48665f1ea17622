//! Draws the work of clients, failovers, damage and interruptions, and then brings a member's data up to date with a copy. After its
//! promotion, the member must agree with a copy by pg_basebackup.
//!
//! `CASES` cases run on one pair of servers, with the seeds from `SEED` on. With `HOWDAH_TEST_WITHOUT_PROOF` set to `origin`, `lsn`
//! or `checksum`, the copy omits that condition, and the test fails.

// tier: gate
// versions: deploy

mod agents;
mod cache;
mod server;
mod work;

use anyhow::{Context as _, Result, bail, ensure};
use futures::StreamExt as _;
use howdah_core::ClusterId;
use howdah_pgdata::create::clone::Destination;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::swap;
use howdah_pgdata::install::Install;
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::walscan::WalScan;
use howdah_tests::TestEnv;
use howdah_tests::seeded_rng::{SeededRng, number, seed};
use howdah_transfer::TransferError;
use howdah_transfer::copy::proof::Origin;
use howdah_transfer::copy::{self, Receiver, Source, Totals};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::server::Server;

const GROUP: ClusterId = ClusterId(1);

struct Pair {
    install: Install,
    has_checksums: bool,
    /// As after `howdah reinit`.
    has_doubts: bool,
    primary: Server,
    member: Server,
}

impl Pair {
    fn work(&self, random: &mut SeededRng, most: usize) -> Result<()> {
        work::run(&self.primary, &work::statements(random, self.install.major, most))
    }

    /// Leaves a member that is stopped, and lacks WAL.
    async fn lose_standby(&self, random: &mut SeededRng) -> Result<()> {
        self.work(random, 2)?;
        self.member.pg_ctl(&["stop", ["--mode=fast", "--mode=immediate"][random.below(2)]])
    }

    /// Leaves a member that is stopped, and has committed a transaction that the new primary has rolled back.
    async fn lose_primary(&mut self, random: &mut SeededRng) -> Result<()> {
        let open = "BEGIN; DELETE FROM t0 WHERE id % 3 = 0; UPDATE t1 SET n = -1 WHERE id % 5 = 0; PREPARE TRANSACTION 'open'";
        self.primary.run("postgres", open)?;
        if random.below(3) == 0 {
            self.primary.run("postgres", "CHECKPOINT")?;
        }
        self.member.catch_up(&self.primary).await?;
        self.member.pg_ctl(&["promote"])?;
        self.member.run("postgres", "ROLLBACK PREPARED 'open'")?;
        self.primary.run("postgres", "COMMIT PREPARED 'open'")?;
        self.primary.contents()?;
        self.work(random, 2)?;
        self.primary.pg_ctl(&["stop", ["--mode=fast", "--mode=immediate"][random.below(2)]])?;
        std::mem::swap(&mut self.primary, &mut self.member);
        Ok(())
    }

    async fn origin(&self) -> Result<Option<Origin>> {
        let data = &self.member.data;
        if !data.exists() {
            return Ok(None);
        }
        let control = ControlData::read(&self.install, data).await?;
        let newest = history::highest_with_entries(data)?;
        let mut history = history::read_history(data, newest)?;
        let end =
            WalScan::of(data, &control, &history, newest).disk_end(control.scan_start())?.position;
        history.retain(|entry| entry.timeline < end.timeline);
        Ok(Origin::of_data(GROUP, &control, end, history))
    }

    /// The connection ends after this many messages of the source.
    async fn copy(
        &self,
        messages: usize,
        keeps_present: bool,
    ) -> Result<Result<Totals, TransferError>> {
        let major = self.install.major;
        let session = self.primary.session().await?;
        let source = Source { session, data_dir: self.primary.data.clone(), major, group: GROUP };
        let ((requests, for_source), (answers, for_member)) = (mpsc::channel(16), mpsc::channel(4));
        let served = tokio::spawn(copy::serve(
            source,
            ReceiverStream::new(for_source).map(Ok).boxed(),
            answers,
        ));
        let receiver = Receiver {
            install: &self.install,
            data_dir: self.member.data.clone(),
            to: Destination::new(&self.member.data, major, Vec::new())?,
            origin: self.origin().await?,
            has_doubts: self.has_doubts,
            keeps_present,
            spreads_checkpoint: false,
            verifies_checksums: true,
            bytes_per_second: None,
        };
        let answers = ReceiverStream::new(for_member).take(messages).map(Ok).boxed();
        let received = Box::pin(copy::receive(receiver, requests, answers, |_| ())).await;
        match served.await? {
            Err(why) if messages == usize::MAX => {
                bail!("the source has failed: {why}; the receiver: {received:?}")
            }
            _ => Ok(received),
        }
    }

    /// Copies while clients work, and starts the member.
    async fn catch_up(&self, random: &mut SeededRng) -> Result<Totals> {
        let keeps_old = random.below(5) == 0;
        for _ in 0..random.below(3) {
            let interrupted = self.copy(random.below(1500), keeps_old).await?;
            ensure!(
                matches!(
                    interrupted,
                    Ok(_) | Err(TransferError::Broken(_) | TransferError::NotServed(_))
                ),
                "{interrupted:?}"
            );
            self.work(random, 2)?;
        }
        let statements = work::statements(random, self.install.major, 4);
        let (runtime, is_known) =
            (tokio::runtime::Handle::current(), keeps_old && random.below(2) == 0);
        let totals = tokio::task::block_in_place(|| {
            std::thread::scope(|scope| {
                let clients = scope.spawn(|| work::run(&self.primary, &statements));
                let totals = runtime.block_on(Box::pin(self.copy(usize::MAX, is_known)));
                clients.join().ok().context("a client has panicked")??;
                totals
            })
        })?;
        let totals = match totals {
            Err(TransferError::Broken(why)) if why.contains("served as a template") => {
                self.copy(usize::MAX, is_known).await??
            }
            other => other?,
        };
        swap::swap_in(&self.member.data, keeps_old)?;
        swap::remove_kept_data(&self.member.data)?;
        swap::remove_replaced(&self.member.data)?;
        self.member.follow(&self.primary)?;
        Ok(totals)
    }

    /// Promotes the member and checks it. The servers then have changed roles.
    async fn check(&mut self) -> Result<()> {
        let expected = self.primary.contents_of_base_backup()?;
        self.member.catch_up(&self.primary).await?;
        self.primary.pg_ctl(&["stop"])?;
        self.member.pg_ctl(&["promote"])?;
        let found = self.member.contents()?;
        ensure!(found == expected, "the member has\n{found}\ninstead of\n{expected}");
        self.member.check_pages(self.has_checksums)?;
        std::mem::swap(&mut self.primary, &mut self.member);
        self.primary.start()?;
        self.member.follow(&self.primary)
    }

    async fn case(&mut self, random: &mut SeededRng) -> Result<Totals> {
        self.work(random, 4)?;
        self.primary.contents()?;
        self.primary.run("postgres", "CHECKPOINT")?;
        self.member.catch_up(&self.primary).await?;
        self.member.run("postgres", "CHECKPOINT")?;
        match random.below(2) {
            0 => self.lose_standby(random).await?,
            _ => self.lose_primary(random).await?,
        }
        self.work(random, 5)?;
        work::damage(random, &self.member.data, self.install.major)?;
        let totals = self.catch_up(random).await?;
        self.check().await?;
        Ok(totals)
    }
}

async fn run_cases(name: &str, has_checksums: bool, cases: u64) -> Result<()> {
    let env = TestEnv::new(name)?;
    let (primary, member) = (Server::at(&env, 0), Server::at(&env, 1));
    let install = Install::at(&env.bin_dir)?;
    let mut pair = Pair { install, has_checksums, has_doubts: false, primary, member };
    pair.primary.create(has_checksums)?;
    work::prepare(&pair.primary)?;
    pair.catch_up(&mut SeededRng(seed())).await.context("the first copy")?;
    let (mut data, mut sent) = (0, 0);
    for case in 0..number("CASES").unwrap_or(cases) {
        pair.has_doubts = (seed() + case) % 4 == 3;
        let totals = Box::pin(pair.case(&mut SeededRng(seed() + case))).await;
        let totals = totals.with_context(|| format!("SEED={} CASES={}", seed(), case + 1))?;
        (data, sent) = (data + totals.data, sent + totals.sent);
    }
    eprintln!("the copies have sent {sent} of {data} bytes");
    ensure!(sent < data / 2, "the copies have kept too few pages");
    drop(pair);
    Ok(std::fs::remove_dir_all(env.dir)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_checksums_equals_a_base_backup() -> Result<()> {
    run_cases("catch-up", true, 4).await
}

// tier: deploy
#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_checksums_equals_a_base_backup() -> Result<()> {
    run_cases("catch-up-plain", false, 1).await
}
