//! Histories in Jepsen's EDN format, with one map per event, which Elle and Knossos read.

use super::{Event, History, Process, Value};

/// Writes one event per line.
pub fn print(history: &History) -> String {
    history.events.iter().map(|event| line(event) + "\n").collect()
}

fn line(event: &Event) -> String {
    let process = match event.process {
        Process::Client(number) => number.to_string(),
        Process::Nemesis => ":nemesis".to_owned(),
    };
    let mut text = format!(
        "{{:index {} :time {} :process {process} :type :{} :f :{} :value {}",
        event.index,
        event.time,
        event.kind.as_str(),
        event.f,
        show(&event.value)
    );
    for (key, value) in [("node", &event.node), ("error", &event.error)] {
        if let Some(value) = value {
            text += &format!(" :{key} {}", quoted(value));
        }
    }
    if let Some(timeline) = event.timeline {
        text += &format!(" :timeline {timeline}");
    }
    if let Some(xid) = event.xid {
        text += &format!(" :xid {xid}");
    }
    text + "}"
}

fn show(value: &Value) -> String {
    match value {
        Value::Nil => "nil".to_owned(),
        Value::Bool(flag) => flag.to_string(),
        Value::Int(int) => int.to_string(),
        Value::Keyword(word) => format!(":{word}"),
        Value::Text(text) => quoted(text),
        Value::List(list) => {
            format!("[{}]", list.iter().map(show).collect::<Vec<_>>().join(" "))
        }
    }
}

fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out += "\\\"",
            '\\' => out += "\\\\",
            '\n' => out += "\\n",
            '\r' => out += "\\r",
            '\t' => out += "\\t",
            c => out.push(c),
        }
    }
    out + "\""
}
