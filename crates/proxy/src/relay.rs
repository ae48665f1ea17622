//! Forwards data between one client and one server, for the main part of a session.
//!
//! - Data that is read from the server after the deadline of the gate does not reach the client.
//! - Each direction has at most one chunk in memory, and reads the next one only when the receiver
//!   has accepted it. A slow receiver therefore slows down the sender. An idle session has no
//!   buffer.
//! - If the session is aborted or ends with an error, both connections are reset, so that neither
//!   side waits.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

use crate::activity::SessionActivity;
use crate::counters::Counters;
use crate::lease_gate::LeaseGate;

/// Maximum size of a chunk, in bytes.
const CHUNK: usize = 64 * 1024;

thread_local! {
    /// Shared by all sessions of a thread: its contents are forwarded or copied before the next
    /// session is polled.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; CHUNK]);
}

pub struct Relay {
    client: TcpStream,
    server: TcpStream,
    gate: Arc<LeaseGate>,
    activity: Arc<SessionActivity>,
    counters: Arc<Counters>,
    /// The session has ended without an error, so the connections need no reset.
    done: bool,
}

impl Drop for Relay {
    fn drop(&mut self) {
        if !self.done {
            reset_on_close(&self.client);
            reset_on_close(&self.server);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The server has closed its side.
    Done,
    /// The primary's lease is no longer known to be valid.
    LeaseExpired,
    /// One of the connections has failed.
    Broken,
}

/// The state of one direction.
#[derive(Default)]
struct Direction {
    /// Data that the receiver has not accepted yet.
    pending: Vec<u8>,
    /// How much of `pending` was sent.
    sent: usize,
    /// The sender has closed its side.
    eof: bool,
    /// The proxy has closed its side of the connection to the receiver.
    shutdown_sent: bool,
}

impl Relay {
    pub fn new(
        client: TcpStream,
        server: TcpStream,
        gate: Arc<LeaseGate>,
        activity: Arc<SessionActivity>,
        counters: Arc<Counters>,
    ) -> Self {
        Self { client, server, gate, activity, counters, done: false }
    }

    /// Forwards data until the server ends the session, a connection fails, or the
    /// lease expires. `first` is data from the server that the client has not received yet.
    pub async fn run(&mut self, first: Vec<u8>) -> Ended {
        let mut up = Direction::default();
        let mut down = Direction::default();
        if !first.is_empty() {
            if let Err(ended) = from_server(&self.gate, &self.activity, &self.counters, &first) {
                return ended;
            }
            down.pending = first;
        }
        let ended = poll_fn(|cx| self.poll(cx, &mut up, &mut down)).await;
        self.done = ended == Ended::Done;
        ended
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        up: &mut Direction,
        down: &mut Direction,
    ) -> Poll<Ended> {
        SCRATCH.with_borrow_mut(|scratch| {
            let (mut client_reads, mut client_writes) = self.client.split();
            let (mut server_reads, mut server_writes) = self.server.split();
            let activity = &self.activity;
            let counters = &self.counters;
            let mut upwards = |chunk: &[u8]| {
                activity.client_has_sent(chunk);
                counters.bytes_up(chunk.len());
                Ok(())
            };
            let sent = up.poll(cx, &mut client_reads, &mut server_writes, scratch, &mut upwards);
            if let Poll::Ready(Err(ended)) = sent {
                return Poll::Ready(ended);
            }
            let gate = &self.gate;
            let mut downwards = |chunk: &[u8]| from_server(gate, activity, counters, chunk);
            match down.poll(cx, &mut server_reads, &mut client_writes, scratch, &mut downwards) {
                Poll::Ready(Err(ended)) => Poll::Ready(ended),
                // A server that has closed its side no longer reads either.
                Poll::Ready(Ok(())) => Poll::Ready(Ended::Done),
                Poll::Pending => Poll::Pending,
            }
        })
    }
}

/// Counts a chunk from the server. Fails if it must not be forwarded.
fn from_server(
    gate: &LeaseGate,
    activity: &SessionActivity,
    counters: &Counters,
    chunk: &[u8],
) -> Result<(), Ended> {
    activity.server_has_sent(chunk);
    counters.bytes_down(chunk.len());
    if gate.is_open_now() { Ok(()) } else { Err(Ended::LeaseExpired) }
}

impl Direction {
    /// Forwards as much as possible. `Ready(Ok)`: `eof` is set, and the receiver has been informed.
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        from: &mut ReadHalf<'_>,
        to: &mut WriteHalf<'_>,
        scratch: &mut [u8],
        inspect: &mut dyn FnMut(&[u8]) -> Result<(), Ended>,
    ) -> Poll<Result<(), Ended>> {
        loop {
            if !self.pending.is_empty() {
                ready!(self.poll_pending(cx, to)).map_err(|_| Ended::Broken)?;
            }
            if self.eof {
                if !self.shutdown_sent {
                    ready!(Pin::new(&mut *to).poll_shutdown(cx)).map_err(|_| Ended::Broken)?;
                    self.shutdown_sent = true;
                }
                return Poll::Ready(Ok(()));
            }
            let mut buffer = ReadBuf::new(scratch);
            ready!(Pin::new(&mut *from).poll_read(cx, &mut buffer)).map_err(|_| Ended::Broken)?;
            let chunk = buffer.filled();
            if chunk.is_empty() {
                self.eof = true;
                continue;
            }
            inspect(chunk)?;
            self.pass(cx, to, chunk)?;
        }
    }

    /// Writes a chunk, and stores what the receiver does not accept at once.
    fn pass(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut WriteHalf<'_>,
        chunk: &[u8],
    ) -> Result<(), Ended> {
        let taken = match Pin::new(to).poll_write(cx, chunk) {
            Poll::Ready(Ok(taken)) => taken,
            Poll::Ready(Err(_)) => return Err(Ended::Broken),
            Poll::Pending => 0,
        };
        if taken < chunk.len() {
            self.pending = chunk[taken..].to_vec();
        }
        Ok(())
    }

    fn poll_pending(
        &mut self,
        cx: &mut Context<'_>,
        to: &mut WriteHalf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.sent < self.pending.len() {
            let rest = &self.pending[self.sent..];
            match ready!(Pin::new(&mut *to).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                taken => self.sent += taken,
            }
        }
        (self.pending, self.sent) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }
}

/// Makes the kernel reset the connection when it is closed, and discard unsent data.
pub fn reset_on_close(stream: &TcpStream) {
    let socket = socket2::SockRef::from(stream);
    // If this fails, the connection is closed without a reset.
    let _ = socket.set_linger(Some(Duration::ZERO));
}
