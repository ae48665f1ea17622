//! Combines the beginning of each operation with its result.

use std::collections::{BTreeMap, BTreeSet};

use super::{Event, History, HistoryError, Kind, Process, Value};

/// The operations of a workload, as they are represented in histories.
pub trait Operation: Sized + Clone {
    fn parse(f: &str, value: &Value) -> Option<Self>;
    /// Name of the operation.
    fn f(&self) -> &'static str;
    /// Its arguments, or its result.
    fn value(&self) -> Value;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// The operation was executed.
    Ok,
    /// The operation was not executed, and never will be.
    Fail,
    /// The operation may have been executed, or may still take effect.
    Unknown,
}

/// An operation of a client, with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invocation<O> {
    pub process: Process,
    /// The operation, with its result if `outcome` is `Ok`.
    pub op: O,
    pub outcome: Outcome,
    /// Index of the first event.
    pub index: u64,
    /// When the operation began, in nanoseconds.
    pub called: u64,
    /// When the client knew the outcome, if it ever did.
    pub returned: Option<u64>,
}

impl History {
    /// All operations in the order in which they began. Those that were never completed have an
    /// unknown outcome.
    ///
    /// # Errors
    /// If the history violates the rules in the [module documentation](super). The result of a
    /// checker is then `Unknown`.
    pub fn operations<O: Operation>(&self) -> Result<Vec<Invocation<O>>, HistoryError> {
        let (mut invocations, mut open, mut retired) =
            (Vec::new(), BTreeMap::new(), BTreeSet::new());
        let mut last = None;
        for event in &self.events {
            if last.is_some_and(|(index, time)| event.index <= index || event.time < time) {
                return Err(HistoryError::Order { index: event.index });
            }
            last = Some((event.index, event.time));
            let (index, process) = (event.index, event.process);
            if process == Process::Nemesis {
                continue;
            }
            if retired.contains(&process) {
                return Err(HistoryError::Retired { index, process });
            }
            if event.kind == Kind::Invoke {
                if open.insert(process, invocations.len()).is_some() {
                    return Err(HistoryError::Busy { index, process });
                }
                invocations.push(invocation(event)?);
                continue;
            }
            let at = open.remove(&process).ok_or(HistoryError::NotInvoked { index, process })?;
            complete(&mut invocations[at], event)?;
            if event.kind == Kind::Info {
                retired.insert(process);
            }
        }
        Ok(invocations)
    }
}

fn read<O: Operation>(event: &Event) -> Result<O, HistoryError> {
    let op = O::parse(&event.f, &event.value);
    op.ok_or_else(|| HistoryError::Operation { index: event.index, f: event.f.clone() })
}

fn invocation<O: Operation>(event: &Event) -> Result<Invocation<O>, HistoryError> {
    Ok(Invocation {
        process: event.process,
        op: read(event)?,
        outcome: Outcome::Unknown,
        index: event.index,
        called: event.time,
        returned: None,
    })
}

fn complete<O: Operation>(
    invocation: &mut Invocation<O>,
    event: &Event,
) -> Result<(), HistoryError> {
    let op: O = read(event)?;
    if op.f() != invocation.op.f() {
        return Err(HistoryError::NotInvoked { index: event.index, process: event.process });
    }
    match event.kind {
        Kind::Ok => {
            invocation.op = op;
            invocation.outcome = Outcome::Ok;
            invocation.returned = Some(event.time);
        }
        Kind::Fail => {
            invocation.outcome = Outcome::Fail;
            invocation.returned = Some(event.time);
        }
        Kind::Info | Kind::Invoke => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::edn;
    use super::*;
    use crate::check::set::SetOp;

    fn history(lines: &[(u64, Kind, &str, Value)]) -> History {
        let events = lines.iter().enumerate().map(|(nth, (process, kind, f, value))| Event {
            index: nth as u64,
            time: 10 * nth as u64,
            process: Process::Client(*process),
            kind: *kind,
            f: (*f).to_owned(),
            value: value.clone(),
            node: (*kind == Kind::Ok).then(|| "n1".to_owned()),
            error: (*kind == Kind::Info).then(|| "the connection \"broke\"".to_owned()),
            timeline: (*kind == Kind::Ok).then_some(3),
            xid: (*kind == Kind::Ok).then_some(1234),
        });
        History { events: events.collect() }
    }

    #[test]
    fn invocations_are_combined_with_their_results() {
        let (add, read) = (|v| Value::Int(v), Value::Nil);
        let history = history(&[
            (0, Kind::Invoke, "add", add(1)),
            (1, Kind::Invoke, "add", add(2)),
            (0, Kind::Ok, "add", add(1)),
            (2, Kind::Invoke, "read", read),
            (1, Kind::Info, "add", add(2)),
            (2, Kind::Ok, "read", Value::ints([1, 2])),
            (0, Kind::Invoke, "add", add(3)),
        ]);
        let invocations = history.operations::<SetOp>().unwrap();
        let results: Vec<_> =
            invocations.iter().map(|i| (i.op.clone(), i.outcome, i.called, i.returned)).collect();
        assert_eq!(
            results,
            [
                (SetOp::Add(1), Outcome::Ok, 0, Some(20)),
                (SetOp::Add(2), Outcome::Unknown, 10, None),
                (SetOp::Read(vec![1, 2]), Outcome::Ok, 30, Some(50)),
                (SetOp::Add(3), Outcome::Unknown, 60, None),
            ]
        );
        assert_eq!(History::parse(&history.to_json()).unwrap(), history);
        let edn = edn::print(&history);
        assert!(
            edn.starts_with("{:index 0 :time 0 :process 0 :type :invoke :f :add :value 1}\n"),
            "{edn}"
        );
    }

    #[test]
    fn impossible_histories_are_rejected() {
        let add = |process, kind| (process, kind, "add", Value::Int(1));
        let busy = [add(0, Kind::Invoke), add(0, Kind::Invoke)];
        let not_invoked = [add(0, Kind::Ok)];
        let retired = [add(0, Kind::Invoke), add(0, Kind::Info), add(0, Kind::Invoke)];
        let different = [add(0, Kind::Invoke), (0, Kind::Ok, "read", Value::ints([1]))];
        let invalid = [(0, Kind::Invoke, "add", Value::keyword("x"))];
        let process = Process::Client(0);
        for (lines, error) in [
            (&busy[..], HistoryError::Busy { index: 1, process }),
            (&not_invoked, HistoryError::NotInvoked { index: 0, process }),
            (&retired, HistoryError::Retired { index: 2, process }),
            (&different, HistoryError::NotInvoked { index: 1, process }),
            (&invalid, HistoryError::Operation { index: 0, f: "add".into() }),
        ] {
            assert_eq!(history(lines).operations::<SetOp>().unwrap_err(), error);
        }
        let mut swapped = history(&[add(0, Kind::Invoke), add(0, Kind::Ok)]);
        swapped.events[1].time = 0;
        swapped.events[0].time = 5;
        let order = HistoryError::Order { index: 1 };
        assert_eq!(swapped.operations::<SetOp>().unwrap_err(), order);
    }
}
