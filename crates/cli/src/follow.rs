//! Gets the overview from a member that answers, for `howdah top` and `howdah ui`. Another member is used when that one
//! fails, or has lost its majority.

use std::time::Duration;

use howdah_core::Epoch;
use howdah_core::report::overview::Overview;
use howdah_rpc::control::{OverviewRequest, Progress};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::Streaming;

use crate::client::{self, Client, Endpoints};
use crate::failure::Failure;

const ANSWER_LIMIT: Duration = Duration::from_secs(1);

struct Connection {
    /// With the addresses of all members that have been seen.
    endpoints: Endpoints,
    client: Option<Client>,
}

pub struct Follower(Mutex<Connection>);

impl Follower {
    pub fn new(endpoints: Endpoints) -> Self {
        Self(Mutex::new(Connection { endpoints, client: None }))
    }

    /// The addresses that the user has named, and those of the members.
    pub async fn addresses(&self) -> Vec<String> {
        self.0.lock().await.endpoints.addresses.clone()
    }

    /// The member that has answered last, or else the best one.
    pub async fn client(&self) -> Result<Client, Failure> {
        let mut connection = self.0.lock().await;
        if let Some(client) = &connection.client {
            return Ok(client.clone());
        }
        let reached = client::reach(&connection.endpoints).await?;
        for member in reached.status.all_members() {
            if !connection.endpoints.addresses.contains(&member.control_address) {
                connection.endpoints.addresses.push(member.control_address.clone());
            }
        }
        Ok(connection.client.insert(reached.client).clone())
    }

    /// The best member now. An action must not go to one that has failed since the last overview.
    pub async fn fresh_client(&self) -> Result<Client, Failure> {
        self.0.lock().await.client = None;
        self.client().await
    }

    pub async fn overview(&self, epoch: Epoch) -> Result<Overview, Failure> {
        let overview = match ask(self.client().await?, epoch).await {
            Ok(overview) => overview,
            Err(_) => ask(self.fresh_client().await?, epoch).await?,
        };
        if overview.summary.state == "no_majority" {
            self.0.lock().await.client = None;
        }
        Ok(overview)
    }
}

async fn ask(mut client: Client, epoch: Epoch) -> Result<Overview, Failure> {
    let answer = timeout(
        ANSWER_LIMIT,
        client.overview(OverviewRequest { epoch: epoch.0, with_queries: true }),
    )
    .await;
    let answer = answer.map_err(|_| Failure::Error("the member does not answer".to_owned()))?;
    document(answer.map(|overview_response| overview_response.into_inner().json))
}

/// Reads the JSON document in an answer.
pub fn document<T: serde::de::DeserializeOwned>(
    answer: Result<String, tonic::Status>,
) -> Result<T, Failure> {
    serde_json::from_str(&answer?)
        .map_err(|why| Failure::Error(format!("cannot read the member's answer: {why}")))
}

/// Returns the last step, and prints none.
pub(crate) async fn result(mut stream: Streaming<Progress>) -> Result<Progress, Failure> {
    while let Some(step) = stream.message().await? {
        if step.finished {
            return Ok(step);
        }
    }
    Err(Failure::Error(LOST_CONNECTION.to_owned()))
}

pub(super) const LOST_CONNECTION: &str = "lost the connection to the member before the command ended; the operation may \
                               continue; `howdah list` shows the current state";
