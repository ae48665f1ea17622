//! An empty server with this member's version and libraries, on which something can be tried without an effect on the cluster.

use howdah_pgdata::session::{self, Account, DATABASES, Session, SessionError};
use howdah_pgdata::tool::Tool;

use super::leader::empty_workshop;
use super::rehearsal::{PORT, in_private_dir};
use super::survey::LIMIT;
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::upgrade_files::workshop::Workshop;

#[derive(Clone)]
pub struct PrivateServer(Workshop);

impl PrivateServer {
    pub async fn session_in(&self, database: &str) -> Result<Session, SessionError> {
        let Workshop { source, from, socket_dir, port, .. } = &self.0;
        let account = Account {
            user: &source.owner,
            database: DATABASES[0],
            is_superuser: true,
            major: from.major,
        };
        session::connect_to_database(socket_dir, *port, (account, database), LIMIT).await
    }

    /// A program that connects to it as the superuser.
    pub fn client(&self, name: &str) -> Tool {
        self.0.client(&self.0.from, name)
    }
}

/// The server is removed afterwards.
pub async fn with_private_server<T, F: Future<Output = T>>(
    postgres: &LocalPostgres,
    try_out: impl FnOnce(PrivateServer) -> F,
) -> Result<T, RequestError> {
    in_private_dir(postgres, async move |dir| {
        let shop = empty_workshop(postgres, postgres.install().major, dir, PORT).await?;
        shop.initdb(&shop.from, &shop.old()).await?;
        shop.start(&shop.from, "old", "").await?;
        Ok(try_out(PrivateServer(shop)).await)
    })
    .await
}
