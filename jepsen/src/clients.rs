//! The clients of a run. One group of them works beside each member, in its network namespace, so
//! that a primary that is cut off still has clients. Further groups find the primary with
//! `target_session_attrs`, or connect through the members' proxies or through a load balancer. With
//! `--through proxy`, all of them use the proxies.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::net;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::wait_up_to;
use tokio_postgres::Config;
use tokio_postgres::config::TargetSessionAttrs;

use crate::check::append::{Step, Txn};
use crate::check::bank::BankOp;
use crate::check::set::SetOp;
use crate::client::{OperationError, connect};
use crate::history::{History, Kind, Process};
use crate::record::{Details, Recorder};
use crate::workload::{
    Append, Bank, ClientOptions, Counter, Registers, Set, Shared, Workload, execute, run_client,
};

/// Time between two operations of a client.
const PAUSE: Duration = Duration::from_millis(60);
/// Limit of each read after the last fault.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The running clients; [`Clients::finish`] stops them.
pub struct Clients {
    /// Beginning of the run, to which the times in the histories refer.
    pub began: Instant,
    next_process: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    threads: Vec<std::thread::JoinHandle<Result<()>>>,
    /// Connects to the primary, whichever member it is.
    primary: Config,
    set: (Set, Arc<Recorder>),
    append: (Append, Arc<Recorder>),
    register: (Registers, Arc<Recorder>),
    bank: (Bank, Arc<Recorder>),
    counter: (Counter, Arc<Recorder>),
}

/// The histories of all clients, by workload.
pub struct Histories {
    pub set: History,
    pub append: History,
    pub register: History,
    pub bank: History,
    pub counter: History,
}

impl Histories {
    /// Marks the member's successful read-only operations in this period as failed, because Howdah
    /// did not control its server.
    pub(crate) fn ignore_reads(&mut self, member: &str, time: RangeInclusive<u64>) {
        let histories = [
            &mut self.set,
            &mut self.append,
            &mut self.register,
            &mut self.bank,
            &mut self.counter,
        ];
        for event in histories.into_iter().flat_map(|history| &mut history.events) {
            let from_member = event.node.as_deref() == Some(member) && time.contains(&event.time);
            if event.kind == Kind::Ok && from_member && event.only_reads() {
                event.kind = Kind::Fail;
                (event.timeline, event.xid) = (None, None);
                event.error = Some("the server was not controlled by Howdah".to_owned());
            }
        }
    }

    /// Reads the histories from the directory of a run.
    ///
    /// # Errors
    /// If a file is missing or invalid.
    pub fn read(dir: &Path) -> Result<Self> {
        let read = |name: &str| -> Result<History> {
            let path = dir.join(format!("{name}.jsonl"));
            let text = std::fs::read_to_string(&path);
            let text = text.with_context(|| format!("read {}", path.display()))?;
            History::parse(&text).with_context(|| path.display().to_string())
        };
        Ok(Self {
            set: read("set")?,
            append: read("append")?,
            register: read("register")?,
            bank: read("bank")?,
            counter: read("counter")?,
        })
    }

    /// Number of acknowledged operations.
    pub fn acknowledged(&self) -> usize {
        let acked = |history: &History| {
            history.events.iter().filter(|event| event.kind == Kind::Ok).count()
        };
        self.all().iter().map(|(_, history)| acked(history)).sum()
    }

    /// The histories with their names.
    pub fn all(&self) -> [(&'static str, &History); 5] {
        [
            ("set", &self.set),
            ("append", &self.append),
            ("register", &self.register),
            ("bank", &self.bank),
            ("counter", &self.counter),
        ]
    }
}

/// SQL that creates the tables of all workloads; it must run as superuser.
pub fn tables() -> String {
    let tables =
        [Set::TABLES, Append::TABLES, Registers::TABLES, Bank::TABLES, Counter::TABLES].join("; ");
    format!("{tables}; GRANT ALL ON ALL TABLES IN SCHEMA public TO tester")
}

/// How clients connect to a member.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub name: String,
    pub host: String,
    pub port: u16,
    /// Read-write port of the proxy, if the system has one.
    pub proxy_port: Option<u16>,
    pub netns: Option<String>,
}

impl Endpoint {
    fn postgres(&self) -> (&str, u16) {
        (&self.host, self.port)
    }

    fn proxy(&self) -> Option<(&str, u16)> {
        Some((&self.host, self.proxy_port?))
    }
}

/// How clients connect to the system.
#[derive(Clone, Debug, Default)]
pub struct Endpoints {
    pub members: Vec<Endpoint>,
    /// Network namespace of the clients that do not belong to a member.
    pub clients_netns: Option<String>,
    /// Port on 127.0.0.1, in that namespace, of a load balancer that forwards connections to the
    /// primary.
    pub balancer_port: Option<u16>,
    /// Whether all clients connect through the proxies; those beside a member use its own proxy.
    pub through_proxy: bool,
}

fn config_of<'a>(addresses: impl IntoIterator<Item = (&'a str, u16)>) -> Config {
    let mut config = Config::new();
    for (host, port) in addresses {
        config.host(host).port(port);
    }
    config
        .user("tester")
        .password(howdah_tests::cluster::PASSWORD)
        .dbname("postgres")
        .application_name("howdah-jepsen")
        .connect_timeout(Duration::from_millis(500));
    config
}

impl Clients {
    /// Starts the clients, which write their histories to `dir`.
    ///
    /// # Errors
    /// If a file or a thread cannot be created.
    pub fn start(endpoints: &Endpoints, dir: &Path, seed: u64) -> Result<Self> {
        let began = Instant::now();
        let recorder = |name: &str| -> Result<Arc<Recorder>> {
            let path = dir.join(format!("{name}.jsonl"));
            let recorder = Recorder::create(&path, began);
            Ok(Arc::new(recorder.with_context(|| format!("create {}", path.display()))?))
        };
        let proxies: Vec<_> = endpoints.members.iter().filter_map(Endpoint::proxy).collect();
        let mut primary = config_of(endpoints.members.iter().map(Endpoint::postgres));
        primary.target_session_attrs(TargetSessionAttrs::ReadWrite);
        if endpoints.through_proxy {
            ensure!(proxies.len() == endpoints.members.len(), "not every member has a proxy");
            primary = config_of(proxies.clone());
        }
        let by_port = |endpoint: &Endpoint| (endpoint.port.to_string(), endpoint.name.clone());
        let mut members_by_port: BTreeMap<_, _> = endpoints.members.iter().map(by_port).collect();
        // Members with the same port cannot be distinguished by it.
        if members_by_port.len() < endpoints.members.len() {
            members_by_port.clear();
        }
        let members_by_port = Arc::new(members_by_port);
        let options_of = |config: Config| ClientOptions {
            config,
            node: None,
            members_by_port: members_by_port.clone(),
            pause: PAUSE,
        };
        let mut clients = Self {
            began,
            next_process: Arc::default(),
            stop: Arc::default(),
            threads: Vec::new(),
            primary,
            set: (Set::default(), recorder("set")?),
            append: (Append::default(), recorder("append")?),
            register: (Registers::default(), recorder("register")?),
            bank: (Bank, recorder("bank")?),
            counter: (Counter::default(), recorder("counter")?),
        };
        for (endpoint, number) in endpoints.members.iter().zip(1..) {
            let options = match endpoint.proxy().filter(|_| endpoints.through_proxy) {
                Some(proxy) => options_of(config_of([proxy])),
                None => ClientOptions {
                    node: Some(endpoint.name.clone()),
                    ..options_of(config_of([endpoint.postgres()]))
                },
            };
            clients.spawn(options, endpoint.netns.clone(), SeededRng(seed ^ number))?;
        }
        let options = options_of(clients.primary.clone());
        clients.spawn(options, endpoints.clients_netns.clone(), SeededRng(seed))?;
        if !proxies.is_empty() && !endpoints.through_proxy {
            clients.spawn(
                options_of(config_of(proxies)),
                endpoints.clients_netns.clone(),
                SeededRng(seed ^ 100),
            )?;
        }
        if let Some(port) = endpoints.balancer_port {
            let options = options_of(config_of([("127.0.0.1", port)]));
            clients.spawn(options, endpoints.clients_netns.clone(), SeededRng(!seed))?;
        }
        Ok(clients)
    }

    fn shared(&self, recorder: &Arc<Recorder>) -> Shared {
        Shared {
            recorder: Arc::clone(recorder),
            next_process: Arc::clone(&self.next_process),
            stop: Arc::clone(&self.stop),
        }
    }

    /// Starts one client of each workload, all in one thread.
    fn spawn(
        &mut self,
        options: ClientOptions,
        netns: Option<String>,
        mut rng: SeededRng,
    ) -> Result<()> {
        let mut rng = || SeededRng(rng.below(1 << 30) as u64);
        let (set, append) = (self.set.0.clone(), self.append.0.clone());
        let (register, bank, counter) =
            (self.register.0.clone(), self.bank.0.clone(), self.counter.0.clone());
        let shared = [&self.set.1, &self.append.1, &self.register.1, &self.bank.1, &self.counter.1]
            .map(|recorder| self.shared(recorder));
        let rng = [rng(), rng(), rng(), rng(), rng()];
        let thread = std::thread::Builder::new().name("clients".into()).spawn(move || {
            if let Some(name) = netns {
                net::enter(&name)?;
            }
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let [s1, s2, s3, s4, s5] = shared;
            runtime.block_on(async {
                tokio::join!(
                    run_client(set, options.clone(), s1, rng[0]),
                    run_client(append, options.clone(), s2, rng[1]),
                    run_client(register, options.clone(), s3, rng[2]),
                    run_client(bank, options.clone(), s4, rng[3]),
                    run_client(counter, options.clone(), s5, rng[4]),
                );
            });
            Ok(())
        })?;
        self.threads.push(thread);
        Ok(())
    }

    fn recorders(&self) -> [&Recorder; 5] {
        [&self.set.1, &self.append.1, &self.register.1, &self.bank.1, &self.counter.1]
            .map(Arc::as_ref)
    }

    /// Number of acknowledged operations so far.
    pub fn acks(&self) -> usize {
        self.recorders().iter().map(|recorder| recorder.acks()).sum()
    }

    /// Sorted times, in nanoseconds, of all acknowledgements after `from`, and of each workload's last
    /// one before `from`.
    pub fn acked_since(&self, from: u64) -> Vec<u64> {
        let all = self.recorders().map(|recorder| recorder.acked_since(from));
        let mut all = all.concat();
        all.sort_unstable();
        all
    }

    /// Stops the clients, reads the set, the accounts and the lists once more, and returns the
    /// histories. If the system has not recovered, these reads may fail; then the histories end
    /// without their results.
    ///
    /// # Errors
    /// If some clients did not run, if a system that has recovered cannot be read, or if a history could not be written.
    pub async fn finish(mut self, recovered: bool) -> Result<Histories> {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads.drain(..) {
            let ended = tokio::task::spawn_blocking(move || thread.join()).await?;
            let result =
                ended.unwrap_or_else(|_| Err(anyhow::anyhow!("their thread has panicked")));
            result.map_err(|why| why.context("some clients are missing in the histories"))?;
        }
        if let Err(why) = self.final_reads().await
            && recovered
        {
            return Err(why);
        }
        Ok(Histories {
            set: self.set.1.history()?,
            append: self.append.1.history()?,
            register: self.register.1.history()?,
            bank: self.bank.1.history()?,
            counter: self.counter.1.history()?,
        })
    }

    async fn final_reads(&self) -> Result<()> {
        self.final_read(&self.set, SetOp::Read(Vec::new())).await?;
        self.final_read(&self.bank, BankOp::Read(Vec::new())).await?;
        for list in self.append.0.lists() {
            self.final_read(&self.append, Txn(vec![Step::Read(list, None)])).await?;
        }
        Ok(())
    }

    async fn final_read<W: Workload>(
        &self,
        (workload, recorder): &(W, Arc<Recorder>),
        op: W::Op,
    ) -> Result<()> {
        wait_up_to("a read after the last fault", FINAL_READ_TIMEOUT, || async {
            let session = connect(&self.primary).await.map_err(anyhow::Error::msg)?;
            let process = Process::Client(self.next_process.fetch_add(1, Ordering::SeqCst));
            recorder.write(process, Kind::Invoke, &op, Details::default());
            let (kind, value, why) = match execute(workload, &session, &op).await {
                Ok((value, _)) => (Kind::Ok, value, None),
                // A read that did not succeed had no effect in any case.
                Err(OperationError::NotExecuted(why) | OperationError::Unknown(why)) => {
                    (Kind::Fail, op.clone(), Some(why))
                }
            };
            let details = Details { error: why.clone(), ..Details::default() };
            recorder.write(process, kind, &value, details);
            why.map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
        })
        .await
    }
}
