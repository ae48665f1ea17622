//! The web page of `howdah proxy`. It shows the view of the member whose routes the proxy uses, so it continues through the
//! failure of any member. It has no actions, because a proxy cannot check credentials.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use howdah_api::rest::answer::Answer;
use howdah_api::ui::serve::{self, OpenPages, html};
use howdah_api::ui::{self, Links, Visitor, forms};
use howdah_core::Epoch;
use howdah_core::report::overview::Overview;
use howdah_node::clock;
use howdah_rpc::access::{Access, Caller};
use howdah_rpc::channel;
use howdah_rpc::control::OverviewRequest;
use howdah_rpc::control::control_client::ControlClient;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::CONNECT_TIMEOUT;
use super::answers::Answers;

pub(super) struct Page {
    pub scope: String,
    pub is_public: bool,
    /// The host of the containers cannot resolve the names of the members.
    pub is_in_container: bool,
    pub access: Access,
    pub answers: watch::Receiver<Answers>,
    pub channels: Mutex<BTreeMap<String, Channel>>,
    pub open: OpenPages,
}

impl Page {
    fn visitor(&self) -> Visitor {
        Visitor {
            links: match (self.is_in_container, self.is_public) {
                (true, _) => Links::None,
                (false, true) => Links::All,
                (false, false) => Links::Private,
            },
            ..Visitor::default()
        }
    }

    async fn overview(&self, epoch: Epoch) -> Option<Overview> {
        let addresses = self.answers.borrow().by_quality(clock::boot());
        self.channels.lock().retain(|address, _| addresses.contains(address));
        for address in addresses {
            let known = self.channels.lock().get(&address).cloned();
            let channel =
                known.or_else(|| channel::lazy(&address, CONNECT_TIMEOUT, &self.access).ok())?;
            self.channels.lock().insert(address, channel.clone());
            let mut client = ControlClient::new(channel);
            let request = OverviewRequest { epoch: epoch.0, with_queries: false };
            if let Ok(Ok(answer)) = timeout(CONNECT_TIMEOUT, client.overview(request)).await {
                return serde_json::from_str(&answer.into_inner().json).ok();
            }
        }
        None
    }

    pub async fn answer(self: Arc<Self>, request: Request) -> Response {
        let (parts, _) = request.into_parts();
        let name = match serve::route(&parts.uri) {
            Some(Ok(name)) => name,
            Some(Err(response)) => return response,
            // HAProxy usually has its page at /stats.
            None if ["/", "/stats"].contains(&parts.uri.path()) => return serve::redirect("ui/"),
            None => {
                let remedy = "use /ready, /metrics or /ui/, or ask a member";
                return Answer::error(404, "a proxy has no such path", remedy).into_response();
            }
        };
        let from = parts.extensions.get::<Caller>().and_then(|caller| caller.from);
        let error = |code, title, hint| html(code, forms::error(&self.scope, title, hint));
        if !self.is_public && !from.is_some_and(|from| from.ip().to_canonical().is_loopback()) {
            let hint = "A proxy shows this page only to its own machine, unless `restapi.anonymous` contains `questions`.";
            return error(403, "Refused", hint);
        }
        let epoch = serve::epoch(&parts.uri);
        match name {
            "" => match self.overview(epoch).await {
                Some(overview) => html(200, ui::page(&overview, &self.visitor())),
                None => {
                    error(503, "No member answers", "The proxy cannot reach a member; see its log.")
                }
            },
            "live" => {
                let page = self.clone();
                serve::updates(&self.open, move || {
                    let page = page.clone();
                    async move {
                        Some(
                            ui::live_part(&page.overview(epoch).await?, &page.visitor())
                                .into_string(),
                        )
                    }
                })
            }
            _ => error(404, "Not found", "The page of a proxy has no actions. Use `howdah ui`."),
        }
    }
}
