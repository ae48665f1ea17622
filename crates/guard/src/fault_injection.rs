//! Lets a test switch off the deadline, to show that two servers can then be writable. Releases are built without the
//! feature `fault-injection`, and always enforce the deadline.

#[cfg(not(feature = "fault-injection"))]
pub(crate) fn enforces_deadline() -> bool {
    true
}

#[cfg(feature = "fault-injection")]
pub(crate) fn enforces_deadline() -> bool {
    use crate::log::log;

    let disabled = std::env::var_os("HOWDAH_TEST_GUARD_DISABLED").is_some_and(|value| value == "1");
    if disabled {
        log!("TEST: the deadline is not enforced; two servers can be writable at the same time");
    }
    !disabled
}
