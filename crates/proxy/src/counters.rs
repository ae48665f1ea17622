//! Counters for the metrics of a port.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! counted {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// The counters of one port on one thread.
        #[derive(Debug, Default)]
        pub struct Counters {
            $($name: AtomicU64,)*
        }

        /// The totals of one port.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counts {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counts {
            /// Adds the counters of one thread.
            pub fn add(&mut self, counters: &Counters) {
                $(self.$name += counters.$name.load(Relaxed);)*
            }
        }
    };
}

counted! {
    /// Accepted connections.
    accepted,
    /// Sessions that have begun.
    begun,
    /// How often a connection had to wait for a server. A retry counts again.
    waited,
    /// Rejected connections, with an error or without.
    refused,
    /// Sessions that were reset because the lease or the epoch of their primary had ended, or
    /// because their standby had become the leader or was removed.
    reset,
    /// Attempts to begin a session that a server rejected temporarily or did not answer. The proxy
    /// repeats them within `hold_timeout`.
    retried,
    /// Cancel requests.
    cancels,
    /// Bytes from clients to servers.
    up,
    /// Bytes from servers to clients.
    down,
}

impl Counters {
    pub(crate) fn accept(&self) {
        self.accepted.fetch_add(1, Relaxed);
    }

    pub(crate) fn begin(&self) {
        self.begun.fetch_add(1, Relaxed);
    }

    pub(crate) fn wait(&self) {
        self.waited.fetch_add(1, Relaxed);
    }

    pub(crate) fn refuse(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    pub(crate) fn reset(&self) {
        self.reset.fetch_add(1, Relaxed);
    }

    pub(crate) fn retry(&self) {
        self.retried.fetch_add(1, Relaxed);
    }

    pub(crate) fn cancel(&self) {
        self.cancels.fetch_add(1, Relaxed);
    }

    pub(crate) fn bytes_up(&self, bytes: usize) {
        self.up.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn bytes_down(&self, bytes: usize) {
        self.down.fetch_add(bytes as u64, Relaxed);
    }
}
