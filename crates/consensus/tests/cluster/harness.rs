//! Runs members in the test process. Each has its own runtime, so that it can be killed with all its tasks.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use howdah_consensus::{Node, OpenError, Options, Proposed, RaftStatus, Timings};
use howdah_core::cluster::command::Renew;
use howdah_core::{Command, Epoch, Incarnation, Lsn, MemberName, Nonce, Settings};
use howdah_rpc::access::{Access, NoTokens};
use howdah_rpc::auth_layer::AuthLayer;
use howdah_rpc::incoming::{Protocol, incoming};
use tokio::runtime::Runtime;
use tonic::codegen::http;
use tonic::service::Routes;
use tonic::transport::Server;
use tower::ServiceExt as _;

/// Time limit for every condition. It is generous, because the machine may be busy.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Differs from the default, to show whether a member has applied the initial settings.
const TTL_MS: u64 = 7777;

const WORKER_THREADS: usize = 2;

/// Waits until `condition` returns a value.
pub fn wait_for<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {} s while waiting for {what}",
            TIMEOUT.as_secs()
        );
        std::thread::sleep(Duration::from_millis(10));
    }
}

pub struct Running {
    pub node: Node,
    pub runtime: Runtime,
}

pub struct Member {
    pub name: String,
    pub address: String,
    pub partners: Vec<String>,
    pub scope: String,
    pub dir: PathBuf,
    /// The time that it needs to write its vote for another member.
    pub vote_delay: Duration,
    pub running: Option<Running>,
}

impl Member {
    fn options(&self) -> Options {
        Options {
            dir: self.dir.clone(),
            scope: self.scope.clone(),
            member: MemberName::from(self.name.as_str()),
            self_addr: self.address.clone(),
            partner_addrs: self.partners.clone(),
            access: Access::Insecure,
            timings: Timings {
                heartbeat: Duration::from_millis(100),
                election_min: Duration::from_millis(300),
                election_max: Duration::from_millis(600),
                rpc_timeout: Duration::from_millis(250),
                slowest_answer: Duration::from_secs(4),
                connect_timeout: Duration::from_millis(150),
            },
            settings: Settings { ttl_ms: TTL_MS, ..Settings::default() },
            founding_refusal: None,
            memory: None,
            is_witness: false,
        }
    }

    pub fn start(&mut self) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(WORKER_THREADS)
            .enable_all()
            .build()
            .unwrap();
        // After `kill`, a thread of the member may hold the lock of the store a little longer.
        let node =
            wait_for("an open store", || match runtime.block_on(Node::open(self.options())) {
                Ok(node) => Some(node),
                Err(OpenError::Locked { .. }) => None,
                Err(error) => panic!("{}: {error}", self.name),
            });
        let listener = wait_for("a free port", || {
            runtime.block_on(tokio::net::TcpListener::bind(&self.address)).ok()
        });
        let vote_delay = self.vote_delay;
        let slow_votes = tower::layer::layer_fn(move |routes: Routes| {
            tower::service_fn(move |request: http::Request<tonic::body::Body>| {
                let is_vote = request.uri().path().ends_with("/Vote");
                let answer = routes.clone().oneshot(request);
                async move {
                    let answer = answer.await;
                    if is_vote {
                        tokio::time::sleep(vote_delay).await;
                    }
                    answer
                }
            })
        });
        let mut server =
            Server::builder().layer(AuthLayer::new(Arc::new(NoTokens))).layer(slow_votes);
        let server = server.add_service(node.service());
        let context = runtime.enter();
        let incoming = incoming(listener, Access::Insecure, Protocol::Grpc(Arc::new(NoTokens)));
        runtime.spawn(server.serve_with_incoming(incoming));
        node.start();
        drop(context);
        self.running = Some(Running { node, runtime });
    }

    /// Ends all tasks and connections at once, without a clean shutdown.
    pub fn kill(&mut self) {
        if let Some(Running { node, runtime }) = self.running.take() {
            runtime.shutdown_timeout(Duration::from_secs(5));
            drop(node);
        }
    }

    /// Blocks all tasks of the member while `meanwhile` runs, like a process that is suspended.
    pub fn suspend<T>(&self, meanwhile: impl FnOnce() -> T) -> T {
        let running = self.running.as_ref().expect("the member is running");
        let lock = Arc::new(RwLock::new(()));
        let (_held, blocked) = (lock.write().unwrap(), Arc::new(AtomicUsize::new(0)));
        for count in 1..=WORKER_THREADS {
            let (lock, counter) = (lock.clone(), blocked.clone());
            running.runtime.spawn(async move {
                counter.fetch_add(1, Ordering::SeqCst);
                drop(lock.read());
            });
            wait_for("a blocked thread", || {
                (blocked.load(Ordering::SeqCst) == count).then_some(())
            });
        }
        meanwhile()
    }

    pub fn wipe(&self) {
        wait_for("an empty directory", || std::fs::remove_dir_all(&self.dir).ok());
    }

    pub fn node(&self) -> &Node {
        &self.running.as_ref().expect("the member is running").node
    }

    pub fn status(&self) -> RaftStatus {
        self.node().status()
    }

    pub fn propose(&self, command: Command) -> Proposed {
        let running = self.running.as_ref().expect("the member is running");
        wait_for("an applied command", || {
            let proposed = running.node.propose(command.clone(), Duration::from_secs(5));
            let proposed = running.runtime.block_on(proposed);
            if let Err(error) = &proposed {
                eprintln!("{}: {error}; {:?}", self.name, self.status());
            }
            proposed.ok()
        })
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Creates members n1, n2 ... with consecutive ports from `port`. They are not started.
pub fn members(root: &Path, port: u16, count: u16) -> Vec<Member> {
    let address = |at: u16| format!("127.0.0.1:{}", port + at);
    (0..count)
        .map(|at| Member {
            name: format!("n{}", at + 1),
            address: address(at),
            partners: (0..count).filter(|other| *other != at).map(address).collect(),
            scope: "demo".to_owned(),
            dir: root.join(format!("n{}", at + 1)),
            vote_delay: Duration::ZERO,
            running: None,
        })
        .collect()
}

/// Waits until all running members form one group with this number of voters, and agree on the leader.
pub fn wait_for_group(members: &[Member], voters: usize) -> Vec<RaftStatus> {
    wait_for("one stable group", || {
        let all: Vec<RaftStatus> =
            members.iter().filter(|m| m.running.is_some()).map(Member::status).collect();
        let first = all.first()?;
        let agreed = all.iter().all(|status| {
            status.quorum
                && status.leader.is_some()
                && status.leader == first.leader
                && status.cluster_id.is_some()
                && status.voters.len() == voters
                && status.voters == first.voters
        });
        let founded = members.iter().filter(|m| m.running.is_some()).all(|member| {
            let applied = member.node().applied();
            let state = &applied.borrow().state;
            Some(state.cluster_id) == first.cluster_id && state.settings.ttl_ms == TTL_MS
        });
        (agreed && founded && all.iter().filter(|status| status.is_leader).count() == 1)
            .then_some(all)
    })
}

/// Index of the member that is the Raft leader.
pub fn leader(members: &[Member]) -> usize {
    wait_for("a leader", || {
        members.iter().position(|m| m.running.is_some() && m.status().is_leader)
    })
}

/// A command that is rejected when it is applied, because there is no lease to renew.
pub fn renewal(number: u64) -> Command {
    Command::from(Renew {
        epoch: Epoch(1),
        incarnation: Incarnation(7),
        nonce: Nonce(number),
        ttl_ms: 5000,
        wal_lsn: Lsn(number),
        paused: false,
        seen: 0,
        acknowledged: None,
        support: None,
        grace: None,
        at: None,
    })
}
