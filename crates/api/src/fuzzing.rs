//! Functions for `fuzz/properties` that nothing else outside this crate calls. This is not a stable
//! interface.

use std::collections::BTreeMap;

use howdah_core::WallTime;
use howdah_core::status::ClusterView;

use crate::metrics::Metrics;
use crate::{rest, ui};

/// Status code, content type and body of the response to a GET request.
pub fn rest_response(
    view: &ClusterView<'_>,
    path: &str,
    query: &BTreeMap<String, String>,
) -> (u16, &'static str, String) {
    let answer = rest::respond_to_get(
        view,
        (&view.state.scope, &Metrics::default(), &Default::default()),
        path,
        query,
    );
    (answer.code, answer.content_type, answer.body)
}

/// The web page, as an operator sees it.
pub fn page(view: &ClusterView<'_>, now: WallTime) -> String {
    let visitor = ui::Visitor { may_operate: true, ..Default::default() };
    ui::page(&view.overview(now, view.state.epoch()), &visitor)
}
