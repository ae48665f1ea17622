//! `howdah ui`: serves the web page on this machine, with the credentials of the command line.
//!
//! Every user and every web page can connect to the loopback address, so all paths begin with a random key. A cookie would
//! not do: browsers send it to all ports of a host, and another user can listen on one.

use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::http::request::Parts;
use axum::response::Response;
use futures::StreamExt as _;
use howdah_api::rest::{self, is_cross_site};
use howdah_api::ui::serve::{self, OpenPages, html};
use howdah_api::ui::{self, Links, Visitor, forms};
use howdah_core::Epoch;
use howdah_core::report::overview::{Overview, Proposal};
use howdah_pki::token::constant_time_eq;
use howdah_rpc::access::Access;
use howdah_rpc::control::ActionRequest;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::args::Global;
use crate::failure::{DONE, Failure};
use crate::follow::{self, Follower};
use crate::{client, output};

#[derive(Debug, clap::Args)]
pub struct UiArgs {
    /// Port on 127.0.0.1 (default: a free one)
    #[arg(long)]
    pub port: Option<u16>,
}

#[derive(Serialize)]
struct UiView {
    url: String,
}

struct Server {
    key: String,
    scope: String,
    members: Follower,
    pages: OpenPages,
}

pub(super) async fn run(global: &Global, args: &UiArgs) -> Result<u8, Failure> {
    let members = Follower::new(client::endpoints(global)?);
    let scope = members.overview(Epoch(0)).await?.scope;
    let port = args.port.unwrap_or(0);
    let refused = |why| {
        Failure::Error(format!("cannot listen on port {port}: {why}; choose another with --port"))
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(refused)?;
    let address = listener.local_addr().map_err(refused)?;
    let key = format!("{:032x}", rand::random::<u128>());
    let listen = |kind| signal(kind).map_err(Failure::io("cannot handle signals"));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let view = UiView { url: format!("http://{address}/{key}/") };
    let text = || {
        format!(
            "Open {}\nThe page of cluster {scope} acts with your permissions, so keep its address private. Ctrl-C ends it.\n",
            view.url
        )
    };
    output::print(&output::render(global.output, &view, text)?)?;
    let server = Arc::new(Server { key, scope, members, pages: OpenPages::default() });
    let router = Router::new().fallback(answer).with_state(server);
    tokio::select! {
        () = rest::serve::serve(listener, Access::Insecure, None, router) => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    Ok(DONE)
}

fn visitor(overview: &Overview) -> Visitor {
    Visitor { links: Links::None, ..Visitor::of(overview) }
}

async fn answer(State(server): State<Arc<Server>>, request: Request) -> Response {
    let (parts, _) = request.into_parts();
    let path = parts.uri.path().trim_start_matches('/').split_once('/');
    let Some((_, name)) = path.filter(|(key, _)| constant_time_eq(key, &server.key)) else {
        return html(403, "Open the whole address that howdah ui has printed.\n".to_owned());
    };
    let error = |code, title, hint: &str| html(code, forms::error(&server.scope, title, hint));
    let epoch = serve::epoch(&parts.uri);
    let is_post = parts.method == Method::POST;
    let answered = match name {
        _ if is_post && is_cross_site(&parts.headers) => {
            Ok(error(403, "Refused", "A web page of another site has sent this request."))
        }
        "action" => server.action(&parts, is_post).await,
        "" => server
            .members
            .overview(epoch)
            .await
            .map(|overview| html(200, ui::page(&overview, &visitor(&overview)))),
        "live" => Ok(server.clone().updates(epoch)),
        _ => Ok(serve::file(name)
            .unwrap_or_else(|| error(404, "Not found", "This page does not exist."))),
    };
    answered.unwrap_or_else(|failure| match failure {
        Failure::Refused(why) => error(403, "Refused", &why),
        other => error(503, "No answer", &other.to_string()),
    })
}

impl Server {
    fn updates(self: Arc<Self>, epoch: Epoch) -> Response {
        let server = self.clone();
        serve::updates(&self.pages, move || {
            let server = server.clone();
            async move {
                let overview = server.members.overview(epoch).await.ok()?;
                Some(ui::live_part(&overview, &visitor(&overview)).into_string())
            }
        })
    }

    async fn action(&self, parts: &Parts, is_confirmed: bool) -> Result<Response, Failure> {
        let request = ActionRequest { query: parts.uri.query().unwrap_or_default().to_owned() };
        let mut client = self.members.fresh_client().await?;
        let described = client
            .describe_action(request.clone())
            .await
            .map(|overview_response| overview_response.into_inner().json);
        let proposal: Proposal = follow::document(described)?;
        if !is_confirmed {
            return Ok(html(200, forms::proposal(&self.scope, &proposal)));
        }
        let steps = client.run_action(request).await?.into_inner();
        Ok(serve::action(
            &self.scope,
            &proposal.title,
            steps.filter_map(|step| std::future::ready(step.ok())),
        ))
    }
}
