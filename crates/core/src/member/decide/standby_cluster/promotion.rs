//! The standby leader's part in a promotion: it examines the source, disconnects from it, and examines it again.
//!
//! Only the second examination is decisive, because no WAL can arrive after it. The first one keeps a premature request from
//! ending the stream, which may be about to deliver the source's last WAL.

use super::{EPOCH, leads};
use crate::cluster::activity::job::Job;
use crate::cluster::command::{AdvancePromotion, PromotedData, PromotionStep};
use crate::cluster::rules::peer::PeerData;
use crate::cluster::standby_cluster::{Risk, StandbyRefusal};
use crate::ids::{MemberName, Position, WallTime};
use crate::member::action::{Action, Decision};
use crate::member::decide::newest_ancestors;
use crate::member::reason::Reason;
use crate::member::source::SourceReport;
use crate::member::view::{DataView, PgView, View};

/// `None` unless this member must carry out a promotion.
pub(super) fn decide(view: &View<'_>) -> Option<Decision> {
    if !leads(view) {
        return None;
    }
    let accepts = view.state.pending_promotion()?.accepts;
    let attempt = view.state.bootstrap.attempt()?;
    let (step, reason) = match next(view, attempt, accepts) {
        Ok(PromotionMove::Act(decision)) => {
            return Some(decision.until(view.now + view.timings.window));
        }
        Ok(PromotionMove::Complete(data)) => {
            (PromotionStep::Complete(data), Reason::PreparesPromotion)
        }
        Err(why) => (PromotionStep::Refuse(why.clone()), Reason::RefusesPromotion(why)),
    };
    let command = AdvancePromotion { attempt, step, at: WallTime::default() };
    Some(Decision::act(Action::Propose(Box::new(command.into())), reason))
}

enum PromotionMove {
    Act(Decision),
    Complete(PromotedData),
}

fn next(view: &View<'_>, attempt: u64, accepts: Risk) -> Result<PromotionMove, StandbyRefusal> {
    // The request has expired: the operator's command has ended by now, and the source may have been started again.
    if view.now >= view.lease.record_seen + view.timings.promotion_request {
        return Err(StandbyRefusal::Interrupted);
    }
    let (DataView::Cluster(data), PgView::Running(_), None) =
        (&view.local.data, &view.local.pg, view.local.promoted_by_hand)
    else {
        return Err(StandbyRefusal::NotRunning(view.me.clone()));
    };
    let act = |action| Decision::act(action, Reason::PreparesPromotion);
    let source = &view.local.source;
    let examine = act(Action::ExamineSource(Some(accepts)));
    // The source must have stopped (rules P1 and P2). Only an examination for this request counts.
    let circumstances = match &source.last {
        Some((circumstances, _)) if circumstances.promotion == Some(attempt) => circumstances,
        _ => return Ok(PromotionMove::Act(examine)),
    };
    if let Some(Err(refusal)) = source.verdict(accepts) {
        return Err(refusal);
    }

    // The server then stops receiving WAL, and a second examination finds its final position.
    if view.local.promise_proven != Some(EPOCH) {
        return Ok(PromotionMove::Act(
            view.unless_failed(Job::Promise, act(Action::Promise { epoch: EPOCH })),
        ));
    }
    let report = match source.report() {
        Some(report) if circumstances.was_detached => report,
        _ => return Ok(PromotionMove::Act(examine)),
    };
    if let Some(name) = member_with_more_wal(view, data.system_identifier, report) {
        return Err(StandbyRefusal::MemberIsAhead(name.clone()));
    }
    Ok(PromotionMove::Complete(PromotedData {
        system_identifier: data.system_identifier,
        end: report.own.end,
        history: newest_ancestors(&report.own.history).to_vec(),
        shutdown: report.shutdown,
    }))
}

/// A member that has replayed WAL beyond the end of this member's, which the promotion would abandon. Fenced members are
/// ignored.
fn member_with_more_wal<'a>(
    view: &View<'a>,
    system: u64,
    report: &SourceReport,
) -> Option<&'a MemberName> {
    view.state.members.keys().find(|name| {
        let peer =
            view.recent_peer(name).filter(|peer| peer.data == Some(PeerData::Cluster(system)));
        // The replayed position is compared, because the received WAL can end within a record.
        let end = peer.and_then(|peer| Some(Position { lsn: peer.replayed?, ..peer.position }));
        end.is_some_and(|end| end > report.own.end && end.lsn != report.own.end.lsn)
            && !view.state.fenced.contains(name)
    })
}
