//! Whether a client is still logging in, and whether its login makes progress.
//!
//! A shutdown of PostgreSQL ends the logins that are under way, and few clients repeat a login. Before a planned stop, the
//! leader therefore waits for them. In a login, client and server take turns, and each change of the turn is progress.
//!
//! Without encryption, the server's message ReadyForQuery ends the login. With encryption, the proxy can only count the
//! turns. SCRAM needs the most, so with another method the first one or two statements are mistaken for a part of the login.

use std::time::Duration;

use tokio::time::Instant;

/// A login in which nothing has happened for this time is no longer awaited.
pub const SILENCE: Duration = Duration::from_secs(3);
/// The same if it is the turn of an encrypted client, because that client may be logged in already, and idle.
const ENCRYPTED_CLIENT_SILENCE: Duration = Duration::from_millis(500);
/// The requests of a login with SCRAM, after the handshake of TLS: the startup message, and two responses.
const SCRAM_REQUESTS: u8 = 3;

/// The server sends nothing after this message until the client asks, so it ends a chunk.
const READY_FOR_QUERY: &[u8] = b"Z\0\0\0\x05I";

/// The types of TLS records. They are not encrypted.
const CHANGE_CIPHER_SPEC: u8 = 20;
const HANDSHAKE: u8 = 22;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Client,
    Server,
}

/// A login that has not ended yet.
#[derive(Debug)]
pub struct Login {
    /// The proxy reads the server's messages.
    is_readable: bool,
    /// The proxy has read ReadyForQuery.
    is_ready: bool,
    /// The time from the proxy to the server and back.
    round_trip: Duration,
    turn: Turn,
    turn_began: Instant,
    /// How many turns the client has had, apart from the handshake of TLS.
    requests: u8,
    /// The client's last turn is included in `requests`.
    is_counted: bool,
}

impl Login {
    pub fn new(is_readable: bool, round_trip: Duration) -> Self {
        let turn_began = Instant::now();
        Self {
            is_readable,
            is_ready: false,
            round_trip,
            turn: Turn::Client,
            turn_began,
            requests: 0,
            is_counted: false,
        }
    }

    pub fn client_has_sent(&mut self, chunk: &[u8]) {
        if self.turn == Turn::Client {
            self.pass_turn(Turn::Server);
            self.is_counted = false;
        }
        if !self.is_counted && !is_handshake(chunk) {
            self.requests = self.requests.saturating_add(1);
            self.is_counted = true;
        }
    }

    pub fn server_has_sent(&mut self, chunk: &[u8]) {
        self.is_ready |= self.is_readable && chunk.ends_with(READY_FOR_QUERY);
        if self.turn == Turn::Server {
            self.pass_turn(Turn::Client);
        }
    }

    fn pass_turn(&mut self, to: Turn) {
        self.turn = to;
        self.turn_began = Instant::now();
    }

    pub fn has_ended(&self) -> bool {
        self.is_ready
            || !self.is_readable && self.turn == Turn::Client && self.requests >= SCRAM_REQUESTS
    }

    pub fn makes_progress(&self) -> bool {
        let may_be_idle = !self.is_readable && self.turn == Turn::Client && self.requests > 0;
        let silence = if may_be_idle { ENCRYPTED_CLIENT_SILENCE } else { SILENCE };
        self.turn_began.elapsed() < silence + self.round_trip
    }
}

/// A client of TLS 1.3 that repeats its ClientHello first sends a ChangeCipherSpec of six bytes.
fn is_handshake(chunk: &[u8]) -> bool {
    matches!(
        chunk,
        [HANDSHAKE, ..]
            | [CHANGE_CIPHER_SPEC, _, _, _, _, _]
            | [CHANGE_CIPHER_SPEC, _, _, _, _, _, HANDSHAKE, ..]
    )
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const HELLO: &[u8] = &[22, 3, 1, 0, 1, 1];
    const SECOND_HELLO: &[u8] = &[20, 3, 3, 0, 1, 1, 22, 3, 3, 0, 1, 1];
    const FINISHED: &[u8] = &[20, 3, 3, 0, 1, 1, 23, 3, 3, 0, 1, 0];
    const DATA: &[u8] = &[23, 3, 3, 0, 1, 0];
    const SLOW: Duration = Duration::from_secs(2);

    #[tokio::test(start_paused = true)]
    async fn a_slow_login_is_awaited_until_it_is_silent() {
        let mut login = Login::new(true, Duration::ZERO);
        for _ in 0..4 {
            advance(SLOW).await;
            assert!(login.makes_progress());
            login.client_has_sent(b"p");
            advance(SLOW).await;
            assert!(login.makes_progress());
            login.server_has_sent(DATA);
        }
        assert!(!login.has_ended(), "only the server's message ends it");
        advance(SILENCE).await;
        assert!(!login.makes_progress());
        login.server_has_sent(READY_FOR_QUERY);
        assert!(login.has_ended());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_sends_one_byte_after_the_other_makes_no_progress() {
        let mut login = Login::new(true, Duration::ZERO);
        for _ in 0..2 {
            login.client_has_sent(b"p");
            advance(SLOW).await;
        }
        assert!(!login.makes_progress());
    }

    #[tokio::test(start_paused = true)]
    async fn an_encrypted_login_ends_with_the_last_answer_of_scram() {
        let of_tls_1_2: &[&[&[u8]]] = &[&[HELLO], &[HELLO], &[DATA], &[DATA], &[DATA]];
        let of_tls_1_3: &[&[&[u8]]] = &[&[HELLO], &[FINISHED, DATA], &[DATA], &[DATA]];
        let with_retry: &[&[&[u8]]] = &[&[HELLO], &[SECOND_HELLO], &[DATA, DATA], &[DATA], &[DATA]];
        for turns in [of_tls_1_2, of_tls_1_3, with_retry] {
            let mut login = Login::new(false, Duration::ZERO);
            for chunks in turns {
                chunks.iter().for_each(|chunk| login.client_has_sent(chunk));
                advance(SLOW).await;
                assert!(login.makes_progress() && !login.has_ended(), "{turns:?}");
                login.server_has_sent(DATA);
            }
            assert!(login.has_ended(), "{turns:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_client_with_a_certificate_is_awaited_only_briefly() {
        let mut login = Login::new(false, Duration::ZERO);
        login.client_has_sent(FINISHED);
        login.server_has_sent(DATA);
        advance(ENCRYPTED_CLIENT_SILENCE).await;
        assert!(!login.makes_progress());
    }
}
