//! Whether this process runs in a container of its own. There, no other user exists from which secrets must be hidden,
//! and Docker and Kubernetes provide them in files that all users can read.

/// The image sets this variable to `true`.
pub const VARIABLE: &str = "HOWDAH_CONTAINER";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Container {
    #[default]
    None,
    /// Howdah is process 1, in an image of the user.
    Other,
    /// The defaults and variables of Howdah's image apply.
    Image,
}

impl Container {
    pub fn detect() -> Self {
        let is_first = || std::fs::read("/proc/1/comm").is_ok_and(|name| name == b"howdah\n");
        match std::env::var(VARIABLE).as_deref() {
            Ok("true") => Self::Image,
            Err(_) if is_first() => Self::Other,
            _ => Self::None,
        }
    }

    pub fn is_some(self) -> bool {
        self != Self::None
    }
}
