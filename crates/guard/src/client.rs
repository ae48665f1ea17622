//! The agent's connection to the guard.
//!
//! The agent inherits the connection, and all its tasks use the same client. A thread reads from the
//! guard: for a reply, it calls the function that was stored with the request; events go to one
//! channel. If the guard dies, all pending calls fail, and `Event::GuardGone` is the last event. A
//! new agent gets a new connection.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::socket::{MsgFlags, send};
use nix::sys::timerfd::TimerFd;
use parking_lot::Mutex;

use crate::frame::{FrameError, Frames, encode};

use crate::wire::{Event, FD_VARIABLE, FromAgent, FromGuard, Reply, Request, VERSION, VERSION_MIN};

/// Time limit for the reply to `Hello`.
const HELLO: Duration = Duration::from_secs(2);
/// Time limit for writing the rest of a request that the kernel has accepted in part.
const WRITE: Duration = Duration::from_millis(100);

/// The guard's events, in order.
pub type EventReceiver = mpsc::Receiver<Event>;

/// Why there is no connection to the guard.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("{FD_VARIABLE} is `{value}`, which is not an open socket")]
    NoSocket { value: String },
    #[error("the connection to the guard is already in use")]
    Taken,
    #[error("cannot set up the connection to the guard: {0}")]
    Io(#[from] std::io::Error),
    #[error("the handshake with the guard failed: {0}")]
    Call(#[from] GuardCallError),
    /// The guard does not support the agent's version of the messages.
    #[error("the guard rejected the agent: {0}")]
    Refused(crate::terms::Refusal),
}

#[derive(Debug, thiserror::Error)]
pub enum GuardCallError {
    /// The connection has ended, usually because the guard is dead.
    #[error("the guard is no longer running")]
    Gone,
    /// The guard may still carry out the request.
    #[error("the guard did not answer within {} ms", limit.as_millis())]
    TimedOut { limit: Duration },
    /// The socket's buffer is full of requests that the guard has not read yet.
    #[error("the guard does not read its requests")]
    Busy,
    #[error("cannot encode the request: {0}")]
    Encode(#[from] FrameError),
}

type OnReply = Box<dyn FnOnce(Reply) + Send>;

#[derive(Default)]
struct Waiting {
    next: u64,
    /// `None`: the connection has ended.
    calls: Option<BTreeMap<u64, OnReply>>,
}

struct Shared {
    writer: Mutex<UnixStream>,
    waiting: Mutex<Waiting>,
    /// The guard's version of the messages.
    version: AtomicU32,
    watchdog: Mutex<Option<TimerFd>>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Ends the reading thread, which has only a weak reference and its own copy of the
        // descriptor.
        let _ = self.writer.lock().shutdown(Shutdown::Both);
    }
}

/// Sends requests to the guard. Clones share one connection.
#[derive(Clone)]
pub struct GuardClient {
    shared: Arc<Shared>,
}

impl GuardClient {
    /// Takes over the connection that the guard has passed to this process, and sends `Hello`.
    /// Works only once per process.
    pub fn from_env() -> Result<(Self, EventReceiver), ConnectError> {
        static TAKEN: AtomicBool = AtomicBool::new(false);
        let value = std::env::var(FD_VARIABLE).unwrap_or_default();
        let no_socket = || ConnectError::NoSocket { value: value.clone() };
        let number: RawFd = value.parse().ok().filter(|fd| *fd > 2).ok_or_else(no_socket)?;
        if TAKEN.swap(true, Ordering::SeqCst) {
            return Err(ConnectError::Taken);
        }
        // SAFETY: only checks whether the number is an open descriptor.
        let known = unsafe { libc::fcntl(number, libc::F_GETFD) };
        if known < 0 {
            return Err(no_socket());
        }
        // SAFETY: the descriptor is open, as was just checked. The guard has passed it to this
        // process, and `TAKEN` ensures that nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(number) };
        let (client, events) = Self::connect(fd)?;
        match client.call(Request::Hello { version: VERSION }, HELLO)? {
            Reply::Refused(why) => return Err(ConnectError::Refused(why)),
            Reply::Status(status) => {
                client.shared.version.store(status.version, Ordering::Relaxed);
                // SAFETY: the guard has passed this timer to this process, and `TAKEN` ensures that nothing else owns it.
                let timer = status.watchdog_fd.map(|fd| unsafe { TimerFd::from_raw_fd(fd) });
                timer.iter().try_for_each(close_on_exec)?;
                *client.shared.watchdog.lock() = timer;
            }
            _ => {}
        }
        Ok((client, events))
    }

    /// Whether the guard's messages are of a version that this agent does not support. Its times are readings of another clock.
    pub fn is_too_old(&self) -> bool {
        self.shared.version.load(Ordering::Relaxed) < VERSION_MIN
    }

    pub(crate) fn take_watchdog(&self) -> Option<TimerFd> {
        self.shared.watchdog.lock().take()
    }

    /// Uses a socket whose other end is a guard.
    pub fn connect(fd: OwnedFd) -> Result<(Self, EventReceiver), ConnectError> {
        close_on_exec(&fd)?;
        let writer = UnixStream::from(fd);
        writer.set_write_timeout(Some(WRITE))?;
        let reader = writer.try_clone()?;
        let waiting = Waiting { next: 0, calls: Some(BTreeMap::new()) };
        let writer = Mutex::new(writer);
        let waiting = Mutex::new(waiting);
        let version = AtomicU32::new(VERSION);
        let watchdog = Mutex::default();
        let shared = Arc::new(Shared { writer, waiting, version, watchdog });
        let (outbox, events) = mpsc::channel();
        let weak = Arc::downgrade(&shared);
        std::thread::Builder::new().name("guard".into()).spawn(move || {
            read(reader, &weak, &outbox);
            if let Some(shared) = weak.upgrade() {
                // Dropping the functions ends all pending calls.
                shared.waiting.lock().calls = None;
                let _ = shared.writer.lock().shutdown(Shutdown::Both);
            }
            let _ = outbox.send(Event::GuardGone);
        })?;
        Ok((Self { shared }, events))
    }

    /// Sends a request and waits for the reply, for at most `timeout`. Blocks the calling thread.
    pub fn call(&self, request: Request, timeout: Duration) -> Result<Reply, GuardCallError> {
        let (sender, receiver) = mpsc::channel();
        let id = self.submit(request, move |reply| drop(sender.send(reply)))?;
        receiver.recv_timeout(timeout).map_err(|why| match why {
            mpsc::RecvTimeoutError::Timeout => self.timed_out(id, timeout),
            mpsc::RecvTimeoutError::Disconnected => GuardCallError::Gone,
        })
    }

    /// Sends a request, and returns its id. `on_reply` is called by the thread that reads from the
    /// guard. It is dropped without a call if the connection ends.
    pub fn submit(
        &self,
        request: Request,
        on_reply: impl FnOnce(Reply) + Send + 'static,
    ) -> Result<u64, GuardCallError> {
        let id = {
            let mut waiting = self.shared.waiting.lock();
            let id = waiting.next;
            waiting.next += 1;
            waiting.calls.as_mut().ok_or(GuardCallError::Gone)?.insert(id, Box::new(on_reply));
            id
        };
        self.send(&FromAgent { id, request }).inspect_err(|_| self.forget(id))?;
        Ok(id)
    }

    /// Makes the client ignore the reply to this request, and returns the error for the caller.
    pub fn timed_out(&self, id: u64, limit: Duration) -> GuardCallError {
        self.forget(id);
        GuardCallError::TimedOut { limit }
    }

    fn forget(&self, id: u64) {
        if let Some(calls) = self.shared.waiting.lock().calls.as_mut() {
            calls.remove(&id);
        }
    }

    fn send(&self, message: &FromAgent) -> Result<(), GuardCallError> {
        let frame = encode(message)?;
        let mut writer = self.shared.writer.lock();
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        let written = match send(writer.as_raw_fd(), &frame, flags) {
            Ok(written) => written,
            Err(Errno::EAGAIN) => return Err(GuardCallError::Busy),
            Err(_) => 0,
        };
        writer.write_all(&frame[written..]).map_err(|_| {
            // A part of the message may have been sent, and the guard could then not parse the next
            // one.
            let _ = writer.shutdown(Shutdown::Both);
            GuardCallError::Gone
        })
    }
}

/// The agent's child processes must not keep the guard's descriptors open.
fn close_on_exec(fd: impl AsFd) -> std::io::Result<()> {
    Ok(fcntl(fd, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).map(drop)?)
}

fn read(mut reader: UnixStream, shared: &std::sync::Weak<Shared>, events: &mpsc::Sender<Event>) {
    let mut frames = Frames::default();
    let mut bytes = [0_u8; 16 * 1024];
    loop {
        let count = match reader.read(&mut bytes) {
            Ok(0) => return,
            Ok(count) => count,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(_) => return,
        };
        frames.push(&bytes[..count]);
        loop {
            match frames.decode::<FromGuard>() {
                Ok(None) => break,
                // A newer guard has sent a message that this version does not support.
                Err(FrameError::Json(_)) => {}
                Err(FrameError::TooLong { .. }) => return,
                Ok(Some(FromGuard::Event(event))) => {
                    // The receiver may have been dropped. Calls still need their replies.
                    let _ = events.send(event);
                }
                Ok(Some(FromGuard::Reply { id, reply })) => {
                    let Some(shared) = shared.upgrade() else { return };
                    let on_reply =
                        shared.waiting.lock().calls.as_mut().and_then(|calls| calls.remove(&id));
                    // The caller may have timed out.
                    if let Some(on_reply) = on_reply {
                        on_reply(reply);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(10);

    fn read_request(stream: &mut UnixStream, frames: &mut Frames) -> FromAgent {
        let mut bytes = [0_u8; 256];
        loop {
            if let Some(message) = frames.decode().unwrap() {
                return message;
            }
            let count = stream.read(&mut bytes).unwrap();
            assert!(count > 0, "the client closed the connection");
            frames.push(&bytes[..count]);
        }
    }

    #[test]
    fn calls_get_their_replies_and_fail_when_the_connection_ends() {
        let (near, mut far) = UnixStream::pair().unwrap();
        let (client, events) = GuardClient::connect(near.into()).unwrap();
        let calls: Vec<_> = [Request::Status, Request::Shutdown, Request::Processes]
            .into_iter()
            .map(|request| {
                let client = client.clone();
                std::thread::spawn(move || (request.clone(), client.call(request, LIMIT)))
            })
            .collect();
        let mut frames = Frames::default();
        let mut requests: Vec<_> = (0..3).map(|_| read_request(&mut far, &mut frames)).collect();
        requests.reverse();
        far.write_all(&encode(&FromGuard::Event(Event::Reload)).unwrap()).unwrap();
        // A message that the client does not support must not break the connection.
        far.write_all(b"\0\0\0\x02{}").unwrap();
        for FromAgent { id, request } in requests {
            let reply = match request {
                Request::Status => Reply::Done,
                Request::Shutdown => Reply::Refused(crate::terms::Refusal::Shutdown),
                _ => continue,
            };
            far.write_all(&encode(&FromGuard::Reply { id, reply }).unwrap()).unwrap();
        }
        drop(far);
        for call in calls {
            let (request, result) = call.join().unwrap();
            match request {
                Request::Status => assert_eq!(result.unwrap(), Reply::Done),
                Request::Shutdown => assert!(matches!(result.unwrap(), Reply::Refused(_))),
                _ => assert!(matches!(result, Err(GuardCallError::Gone))),
            }
        }
        assert_eq!(events.recv_timeout(LIMIT).unwrap(), Event::Reload);
        assert_eq!(events.recv_timeout(LIMIT).unwrap(), Event::GuardGone);
        assert!(matches!(client.call(Request::Status, LIMIT), Err(GuardCallError::Gone)));
    }

    #[test]
    fn call_times_out_without_a_reply() {
        let (near, far) = UnixStream::pair().unwrap();
        let (client, _events) = GuardClient::connect(near.into()).unwrap();
        let result = client.call(Request::Status, Duration::from_millis(20));
        assert!(matches!(result, Err(GuardCallError::TimedOut { .. })));
        drop(far);
    }
}
