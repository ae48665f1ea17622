//! The responses of PostgreSQL, or of another program at its address, to the agent.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use howdah_pgdata::fuzzing::probe;
use howdah_pgdata::session::SessionError;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Builder;

use crate::parts;

/// Limit for the probe. It is never reached, because the test server responds immediately.
const LIMIT: Duration = Duration::from_secs(5);

/// Input: the first message of the server, and its responses to the requests that follow.
///
/// A probe returns a result or an error with a message. A server that sent nothing is not
/// considered alive. No error contains the password.
pub fn session(bytes: &[u8]) -> bool {
    let responses: Vec<Vec<u8>> = parts(bytes, 4).into_iter().map(<[u8]>::to_vec).collect();
    let server = Server { responses, requests: 0, at: 0, response: 0, idle: 0 };
    let runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
    match runtime.block_on(probe(server, LIMIT)) {
        Ok(probe) => {
            assert!(probe.slots.len() + probe.replication.len() <= bytes.len());
            assert!(
                !probe.wal_receiver.is_some_and(|one| one.streams() && one.status != "streaming")
            );
            true
        }
        Err(error) => {
            let message = error.to_string();
            assert!(!message.is_empty() && !message.contains("secret-of-this-test"), "{message}");
            assert!(
                !matches!(error, SessionError::TimedOut(_)),
                "the probe waited for a closed connection"
            );
            assert!(!error.proves_server_alive() || !bytes.is_empty(), "{message}");
            false
        }
    }
}

/// After this many reads without a new request, the server closes the connection, because the
/// client is waiting for more data than the response in the input contains.
const MAX_IDLE_READS: usize = 8;

/// Sends one response for each request, and closes the connection after the last one.
struct Server {
    responses: Vec<Vec<u8>>,
    /// Number of received requests.
    requests: usize,
    /// Index of the response that is sent next, or is being sent.
    response: usize,
    /// How many bytes of this response were sent.
    at: usize,
    /// Number of reads since the last request.
    idle: usize,
}

impl AsyncRead for Server {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while let Some(response) = this.responses.get(this.response) {
            if this.requests <= this.response {
                this.idle += 1;
                if this.idle > MAX_IDLE_READS {
                    return Poll::Ready(Ok(()));
                }
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let left = &response[this.at..];
            if !left.is_empty() {
                let now = left.len().min(buffer.remaining());
                buffer.put_slice(&left[..now]);
                this.at += now;
                return Poll::Ready(Ok(()));
            }
            (this.response, this.at) = (this.response + 1, 0);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Server {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        (self.requests, self.idle) = (self.requests + 1, 0);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
