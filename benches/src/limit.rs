//! The rule for limits that detect regressions: a limit follows the result when that improves.
//!
//! A limit consists of a recorded result and a margin for the spread between runs and machines. A result that is worse
//! than the recorded one by more than the margin fails. One that is better by more than the margin passes, and names
//! the value to record, because the limit would otherwise miss a later regression.

/// The limit of a ratio to another system, for which less is better.
#[derive(Clone, Copy, Debug)]
pub struct Limit {
    /// The file that defines the constant.
    pub file: &'static str,
    pub constant: &'static str,
    pub recorded: f64,
    /// The factor by which a result may differ from the recorded one.
    pub margin: f64,
}

/// The [`Limit`] for a constant with the recorded result, and a margin.
#[macro_export]
macro_rules! limit {
    ($recorded:ident, $margin:expr) => {
        $crate::limit::Limit {
            file: file!(),
            constant: stringify!($recorded),
            recorded: $recorded,
            margin: $margin,
        }
    };
}

impl Limit {
    /// Prints the result with the verdict, and returns whether the limit is met.
    pub fn check(&self, title: &str, result: f64) -> bool {
        let (is_met, verdict) = self.judge(result);
        println!("{title}: {}; at most {}: {verdict}", ratio(result), ratio(self.largest()));
        is_met
    }

    fn largest(&self) -> f64 {
        self.recorded * self.margin
    }

    fn judge(&self, result: f64) -> (bool, String) {
        if !result.is_normal() {
            (false, "NOT MEASURED, because the figure of one system is zero".to_owned())
        } else if result > self.largest() {
            (false, verdict(false).to_owned())
        } else if result < self.recorded / self.margin {
            let Self { file, constant, .. } = self;
            let value = literal(result);
            let hint =
                format!("set {constant} in {file} to {value}, and update docs/performance.md");
            (true, format!("met, and MUCH BETTER than recorded; if another run agrees, {hint}"))
        } else {
            (true, "met".to_owned())
        }
    }
}

/// Prints a result with its fixed limit and the verdict, and returns whether the limit is met.
pub fn at_most(title: &str, result: f64, limit: f64) -> bool {
    let is_met = result <= limit;
    println!("{title}: {result:.2}; at most {limit:.2}: {}", verdict(is_met));
    is_met
}

/// Like [`at_most`], for a result of which more is better.
pub fn at_least(title: &str, result: f64, limit: f64) -> bool {
    let is_met = result >= limit;
    println!("{title}: {result:.2}; at least {limit:.2}: {}", verdict(is_met));
    is_met
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "MISSED" }
}

/// Smaller ratios are easier to read as fractions.
const SMALLEST_DECIMAL: f64 = 0.15;

fn ratio(value: f64) -> String {
    if value < SMALLEST_DECIMAL { format!("1/{:.0}", value.recip()) } else { format!("{value:.2}") }
}

/// The same value in the syntax of Rust.
fn literal(value: f64) -> String {
    if value < SMALLEST_DECIMAL { format!("1.0 / {:.0}.0", value.recip()) } else { ratio(value) }
}

#[cfg(test)]
mod tests {
    use super::{Limit, at_least, at_most};

    const OUTAGE: f64 = 0.5;
    const LIMIT: Limit = limit!(OUTAGE, 2.0);

    #[test]
    fn result_within_the_margin_meets_the_limit() {
        for result in [0.25, 0.5, 1.0] {
            assert_eq!(LIMIT.judge(result), (true, "met".to_owned()));
        }
    }

    #[test]
    fn worse_or_missing_result_fails() {
        for result in [1.01, 0.0, f64::INFINITY, f64::NAN] {
            assert!(!LIMIT.judge(result).0, "{result}");
        }
    }

    #[test]
    fn a_fixed_limit_is_not_met_by_a_missing_result() {
        assert!(at_most("pause", 1.5, 1.5) && at_least("rate", 0.8, 0.8));
        assert!(!at_most("pause", 1.6, 1.5) && !at_least("rate", 0.7, 0.8));
        assert!(!at_most("pause", f64::NAN, 1.5) && !at_least("rate", f64::NAN, 0.8));
    }

    #[test]
    fn much_better_result_names_the_value_to_record() {
        for (result, value) in [(0.24, "0.24"), (0.025, "1.0 / 40.0")] {
            let (is_met, verdict) = LIMIT.judge(result);
            let hint = format!("set OUTAGE in benches/src/limit.rs to {value},");
            assert!(is_met && verdict.contains(&hint), "{verdict}");
        }
    }
}
