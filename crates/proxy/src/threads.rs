//! The threads on which sessions run.
//!
//! Each thread has its own event loop. A new session goes to the thread with the fewest connections
//! and stays there, so that threads do not exchange data.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use howdah_os::lookup::canonical;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;

use crate::counters::{Counters, Counts};
use crate::listener::Listener;
use crate::{PortKind, session};

/// Connections that the kernel queues for a busy port.
const BACKLOG: u32 = 4096;
/// How often an idle session is checked during its `idle_timeout`.
const IDLE_CHECKS: u32 = 4;

/// The threads of the proxy, until dropped.
#[derive(Debug)]
pub struct Threads {
    threads: Arc<[Thread]>,
    stopping: watch::Sender<bool>,
}

#[derive(Debug)]
struct Thread {
    handle: Handle,
    /// Ends the thread.
    end: Mutex<Option<oneshot::Sender<()>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
    connections: AtomicUsize,
    counters: BTreeMap<PortKind, Arc<Counters>>,
}

/// Opens a port for [`crate::Proxy::open_with`].
pub fn bind(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}

impl Threads {
    pub fn start(count: usize) -> io::Result<Self> {
        raise_open_files_limit();
        let threads = (0..count.max(1)).map(Thread::start).collect::<io::Result<Vec<_>>>()?;
        let (stopping, _) = watch::channel(false);
        Ok(Self { threads: threads.into(), stopping })
    }

    /// Accepts connections at the socket that `open` returns. Returns the address with the actual port.
    pub fn listen(
        &self,
        open: impl FnOnce() -> io::Result<std::net::TcpListener>,
        listener: Arc<Listener>,
    ) -> io::Result<SocketAddr> {
        let first = &self.threads[0].handle;
        let socket = {
            let _inside = first.enter();
            let socket = open()?;
            socket.set_nonblocking(true)?;
            TcpListener::from_std(socket)?
        };
        let bound = socket.local_addr()?;
        if let Some(limit) = listener.limits.idle_timeout {
            first.spawn(end_idle_sessions(listener.clone(), limit));
        }
        let threads = self.threads.clone();
        let mut stopping = self.stopping.subscribe();
        first.spawn(async move {
            tokio::select! {
                () = accept(&socket, &listener, &threads) => {}
                // The sender lives as long as the threads.
                _ = stopping.wait_for(|stopping| *stopping) => {}
            }
        });
        Ok(bound)
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.threads[0].handle.spawn(task).abort_handle()
    }

    pub fn stop_accepting(&self) {
        self.stopping.send_replace(true);
    }

    /// Counts sessions that were reset because their gate was closed. They are counted for the
    /// read-write port, because a gate does not store the ports of its sessions.
    pub fn count_reset(&self, sessions: usize) {
        for _ in 0..sessions {
            self.threads[0].counters[&PortKind::Write].reset();
        }
    }

    /// The totals of one port.
    pub fn counts(&self, kind: PortKind) -> Counts {
        let mut counts = Counts::default();
        for thread in self.threads.iter() {
            counts.add(&thread.counters[&kind]);
        }
        counts
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        for thread in self.threads.iter() {
            thread.stop();
        }
    }
}

impl Thread {
    fn start(number: usize) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (end, ended) = oneshot::channel();
        let thread =
            std::thread::Builder::new().name(format!("proxy-{number}")).spawn(move || {
                // An error means that the sender was dropped, which also ends the thread.
                let _ = runtime.block_on(ended);
                runtime.shutdown_background();
            })?;
        let counters = PortKind::ALL.map(|kind| (kind, Arc::default())).into();
        Ok(Self {
            handle,
            end: Mutex::new(Some(end)),
            thread: Mutex::new(Some(thread)),
            connections: AtomicUsize::new(0),
            counters,
        })
    }

    fn stop(&self) {
        let end = self.end.lock().take();
        if let Some(end) = end {
            // An error means that the thread has already ended.
            let _ = end.send(());
        }
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("a thread of the proxy panicked");
        }
    }
}

/// Accepts connections, and gives each one to the thread with the fewest connections.
async fn accept(socket: &TcpListener, listener: &Arc<Listener>, threads: &Arc<[Thread]>) {
    let mut reported = false;
    loop {
        let (client, peer) = match socket.accept().await {
            Ok(accepted) => accepted,
            Err(error) if concerns_one_connection(&error) => continue,
            Err(error) => {
                if !reported {
                    tracing::error!(
                        listener = listener.kind.name(),
                        "cannot accept connections: {error}; raise the limit of open files"
                    );
                    reported = true;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        reported = false;
        let (at, thread) = threads
            .iter()
            .enumerate()
            .min_by_key(|(_, thread)| thread.connections.load(Ordering::Relaxed))
            .expect("there is at least one thread");
        // Removes the connection from the event loop of this thread. The selected thread adds it
        // to its own.
        let Ok(client) = client.into_std() else { continue };
        thread.connections.fetch_add(1, Ordering::Relaxed);
        let listener = listener.clone();
        let threads = threads.clone();
        let counters = thread.counters[&listener.kind].clone();
        let (send_handle, handle_receiver) = oneshot::channel();
        let task = thread.handle.spawn(async move {
            let _counted = CountedConnection(&threads[at]);
            let (Ok(client), Ok(handle)) = (TcpStream::from_std(client), handle_receiver.await)
            else {
                return;
            };
            session::serve(listener, counters, client, canonical(peer), handle).await;
        });
        // The task waits for this handle.
        let _ = send_handle.send(task.abort_handle());
    }
}

/// Counts a connection of a thread until dropped.
struct CountedConnection<'a>(&'a Thread);

impl Drop for CountedConnection<'_> {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whether the error concerns a single connection, and not the port.
fn concerns_one_connection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    )
}

/// Ends idle sessions. `limit` is the `idle_timeout`.
async fn end_idle_sessions(listener: Arc<Listener>, limit: Duration) {
    loop {
        tokio::time::sleep(limit / IDLE_CHECKS).await;
        listener.sessions().end_idle(IDLE_CHECKS);
    }
}

/// Raises the limit of open files as far as permitted, because each session needs two connections.
fn raise_open_files_limit() {
    let raised = getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard));
    if let Err(error) = raised {
        tracing::warn!("cannot raise the limit of open files: {error}");
    }
}
