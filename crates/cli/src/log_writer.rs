//! Writes the agent's log to stderr in a separate thread. Writing can hang: stderr can be a pipe that is not read, or
//! a file on a disk that hangs. The agent therefore waits for this thread only before it exits, and only for a short
//! time. If the log cannot be written, the agent continues without it.

use std::io;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use tracing_subscriber::fmt::MakeWriter;

/// Maximum number of lines that wait. Further lines are dropped.
const LINES: usize = 1000;
/// How long the agent waits for the last lines to be written before it exits.
const FINISH: Duration = Duration::from_millis(200);

enum Message {
    Line(Vec<u8>),
    Finish(SyncSender<()>),
}

#[derive(Clone)]
pub(crate) struct LogWriter {
    queue: SyncSender<Message>,
}

impl LogWriter {
    /// Starts the thread that writes to `target`.
    pub(crate) fn start(target: impl io::Write + Send + 'static) -> io::Result<Self> {
        let (queue, messages) = sync_channel(LINES);
        let write = move || write_lines(target, &messages);
        std::thread::Builder::new().name("log".into()).spawn(write)?;
        Ok(Self { queue })
    }

    /// Waits for a limited time until all lines are written.
    pub(crate) fn finish(&self) {
        let (done, written) = sync_channel(1);
        if self.queue.try_send(Message::Finish(done)).is_ok() {
            let _ = written.recv_timeout(FINISH);
        }
    }
}

fn write_lines(mut target: impl io::Write, messages: &Receiver<Message>) {
    for message in messages {
        match message {
            // There is no other place to report an error.
            Message::Line(line) => {
                howdah_operations::logs::remember(&line);
                drop(target.write_all(&line));
            }
            Message::Finish(done) => drop(done.send(())),
        }
    }
}

impl io::Write for LogWriter {
    /// Each call passes a whole message. A message can contain text that users choose, such as names of roles. Line
    /// breaks are escaped, so that such text cannot look like a separate message.
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        let mut line = Vec::with_capacity(message.len());
        for part in message.trim_ascii_end().split(|byte| *byte == b'\n') {
            if !line.is_empty() {
                line.extend_from_slice(b"\\n");
            }
            line.extend_from_slice(part);
        }
        line.push(b'\n');
        let _ = self.queue.try_send(Message::Line(line));
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for LogWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn each_message_is_written_as_one_line() {
        let (target, mut reader) = UnixStream::pair().unwrap();
        let mut log = LogWriter::start(target).unwrap();
        for line in ["a\n", "b\nc\n"] {
            log.write_all(line.as_bytes()).unwrap();
        }
        log.finish();
        drop(log);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert_eq!(text, "a\nb\\nc\n");
    }

    #[test]
    fn a_target_that_hangs_or_fails_does_not_stop_the_caller() {
        let (hanging, reader) = UnixStream::pair().unwrap();
        let mut log = LogWriter::start(hanging).unwrap();
        let line = vec![b'x'; 10_000];
        for _ in 0..2 * LINES {
            assert_eq!(log.write(&line).unwrap(), line.len());
        }
        log.finish();
        // From now on, writes fail with EPIPE.
        drop(reader);
        assert_eq!(log.write(&line).unwrap(), line.len());
        log.finish();
    }
}
