//! Name lookups for connections to members.
//!
//! A lookup occupies a thread of the runtime's pool, and cannot be cancelled. If DNS does not answer, repeated attempts
//! to connect would fill the pool, and operations on files would wait. A [`Lookup`] therefore runs at most one lookup
//! at a time, and returns the last known addresses if the lookup fails or takes too long.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::timeout;

/// Enough for a name server that works again, and whose answer may be another address.
const AFTER_FAILURE: Duration = Duration::from_millis(150);

type Found = Result<Vec<SocketAddr>, String>;

/// Finds the addresses of `HOST:PORT`. Clones share their lookups.
#[derive(Clone, Debug)]
pub struct Lookup {
    name: Arc<str>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The last lookup; its value is `None` until it has ended.
    last: Option<watch::Receiver<Option<Found>>>,
    known: Vec<SocketAddr>,
    /// The last caller got no answer from the name server.
    has_failed: bool,
}

impl Lookup {
    pub fn new(name: &str) -> Self {
        Self { name: name.into(), state: Arc::default() }
    }

    /// # Errors
    /// If no address is known, and the lookup fails or takes longer than `limit`.
    pub async fn addresses(&self, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = self.name.parse() {
            return Ok(vec![address]);
        }
        self.addresses_with(limit, |name| async move {
            let found = tokio::net::lookup_host(&*name).await;
            found.map(Iterator::collect).map_err(|why| why.to_string())
        })
        .await
    }

    /// Like [`Self::addresses`], but does not wait for a name server that has just failed.
    ///
    /// # Errors
    /// See [`Self::addresses`].
    pub async fn addresses_promptly(&self, limit: Duration) -> io::Result<Vec<SocketAddr>> {
        let uses_known = {
            let state = self.lock();
            state.has_failed && !state.known.is_empty()
        };
        self.addresses(if uses_known { AFTER_FAILURE } else { limit }).await
    }

    /// Whether the last lookup has failed, or has not ended yet.
    pub fn is_failing(&self) -> bool {
        self.lock().last.as_ref().is_some_and(|last| !matches!(*last.borrow(), Some(Ok(_))))
    }

    async fn addresses_with<F>(
        &self,
        limit: Duration,
        resolve: impl FnOnce(Arc<str>) -> F,
    ) -> io::Result<Vec<SocketAddr>>
    where
        F: Future<Output = Found> + Send + 'static,
    {
        let mut running = self.begin(resolve);
        // If addresses are known, this leaves time to connect to them.
        let limit = if self.lock().known.is_empty() { limit } else { limit / 3 };
        let found = timeout(limit, running.wait_for(Option::is_some)).await;
        let found = found.ok().and_then(Result::ok).and_then(|found| found.clone());
        self.lock().has_failed = !matches!(found, Some(Ok(_)));
        let known = self.lock().known.clone();
        match found {
            Some(Ok(addresses)) => Ok(addresses),
            _ if !known.is_empty() => Ok(known),
            Some(Err(why)) => Err(io::Error::other(format!("cannot resolve {}: {why}", self.name))),
            None => {
                let why = format!("the name lookup of {} timed out", self.name);
                Err(io::Error::new(io::ErrorKind::TimedOut, why))
            }
        }
    }

    /// Returns the lookup that is running, or starts one.
    fn begin<F>(&self, resolve: impl FnOnce(Arc<str>) -> F) -> watch::Receiver<Option<Found>>
    where
        F: Future<Output = Found> + Send + 'static,
    {
        let mut state = self.lock();
        if let Some(running) = state.last.as_ref().filter(|last| last.borrow().is_none()) {
            return running.clone();
        }
        let (sender, receiver) = watch::channel(None);
        let work = resolve(self.name.clone());
        let shared = self.clone();
        tokio::spawn(async move {
            let found = work.await;
            if let Ok(addresses) = &found {
                shared.lock().known.clone_from(addresses);
            }
            sender.send_replace(Some(found))
        });
        state.last = Some(receiver.clone());
        receiver
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// A port for both families of addresses shows those of IPv4 in the form of IPv6.
pub fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    const LIMIT: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn a_lookup_that_hangs_is_not_repeated() {
        let (lookup, begun) = (Lookup::new("n1:7432"), AtomicU32::new(0));
        let hang = |_| {
            begun.fetch_add(1, Ordering::SeqCst);
            std::future::pending()
        };
        for _ in 0..20 {
            let result = lookup.clone().addresses_with(LIMIT, hang).await;
            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
        }
        assert_eq!(begun.load(Ordering::SeqCst), 1);
    }

    #[tokio::test]
    async fn known_addresses_are_used_if_a_lookup_fails_or_hangs() {
        let lookup = Lookup::new("n1:7432");
        let address: SocketAddr = "10.0.0.1:7432".parse().unwrap();
        let long = Duration::from_secs(10);
        let found = lookup.addresses_with(long, |_| async move { Ok(vec![address]) }).await;
        assert_eq!(found.unwrap(), [address]);
        let found = lookup.addresses_with(long, |_| async { Err("no DNS".to_owned()) }).await;
        assert_eq!(found.unwrap(), [address]);
        let found = lookup.addresses_with(LIMIT, |_| std::future::pending()).await;
        assert_eq!(found.unwrap(), [address]);
    }
}
