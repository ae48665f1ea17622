//! Messages of version 1, which Howdah 0.1.0 uses. Their times are readings of CLOCK_BOOTTIME instead of the boot clock.
//!
//! The difference between these clocks changes slowly. A conversion is therefore exact when the message is sent or
//! received, but a message that is delayed for seconds can be wrong by up to 8 % of the delay.

use howdah_core::BootInstant;
use howdah_os::clock::{boot_now, boottime_now};

use crate::wire::{Reply, Request, Status};

/// Converts the time in a request from or to a program that uses version 1.
pub(crate) fn convert_request(request: &mut Request, direction: Direction) {
    if let Request::Arm { deadline, .. } = request {
        direction.convert([deadline]);
    }
}

/// Converts the times in a reply from or to a program that uses version 1.
pub(crate) fn convert_reply(reply: &mut Reply, direction: Direction) {
    if let Reply::Status(Status { armed, postmaster, last_exit, .. }) = reply {
        direction.convert(armed.as_mut().map(|armed| &mut armed.deadline));
        direction.convert(postmaster.as_mut().map(|postmaster| &mut postmaster.start_instant));
        direction.convert(last_exit.as_mut().map(|exit| &mut exit.at));
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    Received,
    Sent,
}

impl Direction {
    fn convert<'a>(self, times: impl IntoIterator<Item = &'a mut BootInstant>) {
        let boot = boot_now().0;
        let boottime = boottime_now().0;
        let (from, to) = match self {
            Self::Received => (boottime, boot),
            Self::Sent => (boot, boottime),
        };
        for time in times {
            *time = BootInstant(time.0.saturating_add(to).saturating_sub(from));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use howdah_core::Epoch;

    use super::*;
    use crate::terms::Armed;
    use crate::wire::KillPath;

    const TOLERANCE: Duration = Duration::from_millis(100);

    fn difference(one: BootInstant, other: BootInstant) -> Duration {
        one.since(other).max(other.since(one))
    }

    #[test]
    fn deadline_keeps_its_distance_from_the_present() {
        let span = Duration::from_secs(4);
        let armed = |deadline| Armed { epoch: Epoch(1), renewals: 1, deadline };
        let mut request = Request::Arm {
            has_support: false,
            epoch: Epoch(1),
            renewals: 1,
            deadline: boottime_now() + span,
            cut: false,
        };
        convert_request(&mut request, Direction::Received);
        let Request::Arm { deadline, .. } = request else { panic!("{request:?}") };
        assert!(difference(deadline, boot_now() + span) < TOLERANCE);

        let mut reply = Reply::Status(Status {
            version: 1,
            incarnation: howdah_core::Incarnation(1),
            armed: Some(armed(deadline)),
            postmaster: None,
            last_exit: None,
            kill_path: KillPath::Subreaper,
            agent_restarts: 0,
            watchdog_fd: None,
        });
        convert_reply(&mut reply, Direction::Sent);
        let Reply::Status(status) = reply else { panic!("{reply:?}") };
        let sent = status.armed.unwrap().deadline;
        assert!(difference(sent, boottime_now() + span) < TOLERANCE);
    }
}
