//! `howdah top`: the overview in a terminal, with keys for the everyday commands.
//!
//! A key runs the ordinary command as a child process, so that it has the same checks, questions and output.

mod clients;
mod keys;
mod screen;

use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use howdah_core::Epoch;
use howdah_core::report::overview::Overview;
use howdah_core::text::shell_word;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use ratatui::crossterm::{cursor, execute, terminal};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::args::Global;
use crate::client;
use crate::failure::{DONE, Failure};
use crate::follow::Follower;
use screen::Screen;

const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

const KEY_INTERVAL: Duration = Duration::from_millis(40);
/// Older data is shown as out of date.
const SILENCE_LIMIT: Duration = Duration::from_secs(3);

const RETURN: &str = "\nPress Enter to return. ";

/// Restores the terminal when it is dropped, also after a panic.
struct Terminal(ratatui::DefaultTerminal);

impl Terminal {
    fn open() -> std::io::Result<Self> {
        let backend = ratatui::backend::CrosstermBackend::new(std::io::stdout());
        let terminal = Self(ratatui::Terminal::new(backend)?);
        terminal::enable_raw_mode()?;
        execute!(std::io::stdout(), terminal::EnterAlternateScreen)?;
        Ok(terminal)
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // These fail if the terminal is gone.
        let _ = terminal::disable_raw_mode();
        let _ = execute!(std::io::stdout(), terminal::LeaveAlternateScreen, cursor::Show);
    }
}

async fn follow(members: &Follower, latest: watch::Sender<(Overview, Instant)>) {
    loop {
        sleep(UPDATE_INTERVAL).await;
        if let Ok(overview) = members.overview(Epoch(0)).await {
            latest.send_replace((overview, Instant::now()));
        }
    }
}

pub async fn run(global: &Global) -> Result<u8, Failure> {
    if !std::io::stdin().is_terminal() || !std::io::stdout().is_terminal() {
        return Err(Failure::Usage(
            "`howdah top` needs a terminal; use `howdah list -W` instead".to_owned(),
        ));
    }
    let members = Follower::new(client::endpoints(global)?);
    let first = members.overview(Epoch(0)).await?;
    // The commands must work after the named member has failed, too.
    let all = members.addresses().await.join(",");
    let global = &Global { endpoint: global.endpoint.as_ref().map(|_| all), ..global.clone() };
    let (sender, latest) = watch::channel((first, Instant::now()));
    let handle = |kind| signal(kind).map_err(Failure::io("cannot handle signals"));
    // While a command runs, Ctrl-C must end only that command.
    let mut terminate = handle(SignalKind::terminate())?;
    let mut hangup = handle(SignalKind::hangup())?;
    let _interrupt = handle(SignalKind::interrupt())?;
    tokio::select! {
        ended = interact(global, &members, &latest) => ended.map_err(Failure::io("cannot use the terminal"))?,
        () = follow(&members, sender) => {}
        _ = terminate.recv() => {}
        _ = hangup.recv() => {}
    }
    Ok(DONE)
}

async fn interact(
    global: &Global,
    members: &Follower,
    latest: &watch::Receiver<(Overview, Instant)>,
) -> std::io::Result<()> {
    let has_colors = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let mut terminal = Terminal::open()?;
    let mut screen = Screen { has_colors, ..Screen::default() };
    let mut drawn: Option<Instant> = None;
    loop {
        if drawn.is_none_or(|at| at.elapsed() >= UPDATE_INTERVAL / 2) {
            let (overview, at) = latest.borrow().clone();
            screen.silence = Some(at.elapsed()).filter(|age| *age > SILENCE_LIMIT);
            screen.show(overview);
            terminal.0.draw(|frame| screen.draw(frame))?;
            drawn = Some(Instant::now());
        }
        if !event::poll(Duration::ZERO)? {
            sleep(KEY_INTERVAL).await;
            continue;
        }
        drawn = None;
        let Event::Key(key) = event::read()? else { continue };
        match key.code {
            _ if key.kind != KeyEventKind::Press => {}
            KeyCode::Char('c') if key.modifiers == KeyModifiers::CONTROL => return Ok(()),
            _ if key.modifiers.intersects(KeyModifiers::CONTROL | KeyModifiers::ALT) => {}
            KeyCode::Char('q') => return Ok(()),
            KeyCode::Char('?') => screen.shows_help = !screen.shows_help,
            KeyCode::Esc => screen.shows_help = false,
            KeyCode::Up | KeyCode::Char('k') => screen.select(-1),
            KeyCode::Down | KeyCode::Char('j') => screen.select(1),
            KeyCode::Char(key @ ('x' | 'X')) => {
                drop(terminal);
                clients::end_blocker(members, &screen.overview.clients, key == 'x').await?;
                read_line(RETURN).await?;
                terminal = Terminal::open()?;
            }
            code => {
                let Some(command) = keys::command(code, &screen) else { continue };
                drop(terminal);
                run_command(global, &command).await?;
                terminal = Terminal::open()?;
                screen.shows_help = false;
            }
        }
    }
}

async fn read_line(prompt: &str) -> std::io::Result<String> {
    write!(std::io::stdout(), "{prompt}").and_then(|()| std::io::stdout().flush())?;
    // A task of the runtime would keep the program from ending after a signal.
    let (sender, line) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(std::io::stdin().lines().next()));
    line.await.ok().flatten().unwrap_or(Err(std::io::ErrorKind::UnexpectedEof.into()))
}

async fn confirm(question: &str) -> std::io::Result<bool> {
    let answer = read_line(&format!("\n{question} [y/N]: ")).await?;
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

async fn run_command(global: &Global, command: &keys::Command) -> std::io::Result<()> {
    let run = async |more: &[&str]| {
        writeln!(
            std::io::stdout(),
            "\n$ howdah {}",
            command
                .args
                .iter()
                .map(String::as_str)
                .chain(more.iter().copied())
                .collect::<Vec<_>>()
                .join(" ")
        )?;
        let mut child = tokio::process::Command::new("/proc/self/exe");
        child.arg0("howdah").args(global.connection_args()).args(&command.args).args(more);
        Ok::<_, std::io::Error>(child.kill_on_drop(true).status().await?.success())
    };
    let is_wanted = match command.caution {
        keys::Caution::None => true,
        keys::Caution::DryRun => run(&["--dry-run"]).await?,
        keys::Caution::Question => {
            confirm(&format!(
                "Run `howdah {}`?",
                Vec::from_iter(command.args.iter().map(|word| shell_word(word))).join(" ")
            ))
            .await?
        }
    };
    if is_wanted {
        run(&[]).await?;
    }
    read_line(RETURN).await.map(drop)
}
