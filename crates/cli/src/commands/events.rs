//! `howdah events`: prints one line per event, also as JSON.

use howdah_rpc::control::EventsRequest;

use crate::args::Global;
use crate::client;
use crate::failure::{DONE, Failure};
use crate::output::{self, changes};

#[derive(Debug, clap::Args)]
pub struct EventsArgs {
    /// Wait for further events and print them
    #[arg(short, long)]
    pub follow: bool,
}

pub(super) async fn run(global: &Global, args: &EventsArgs) -> Result<u8, Failure> {
    let endpoints = client::endpoints(global)?;
    let mut shown = 0;
    loop {
        let mut reached = client::reach(&endpoints).await?;
        let request = EventsRequest { follow: args.follow };
        let mut stream = reached.client.events(request).await?.into_inner();
        let ended = loop {
            let event = match stream.message().await {
                Ok(Some(event)) => event,
                Ok(None) => break Ok(DONE),
                Err(status) => break Err(Failure::from(status)),
            };
            // After a reconnection, the events are sent again, with the same indexes.
            if event.index > shown {
                shown = event.index;
                let view = changes::EventView::from(&event);
                let text = output::render_next(global.output, &view, || changes::event(&event))?;
                output::print(&text)?;
            }
        };
        // --follow connects again, and ends if no member answers.
        if !args.follow {
            return ended;
        }
    }
}
