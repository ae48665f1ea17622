//! Draws `howdah top`. It uses only the terminal's own 16 colors, which suit its background. On a small terminal, the less
//! important columns and parts are left out.

use std::time::Duration;

use howdah_api::ui::time_of_day;
use howdah_core::message::duration;
use howdah_core::report::Level;
use howdah_core::report::overview::{MemberRow, Overview};
use howdah_core::text::plain;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Style, Stylize as _};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Block, Borders, Cell, Paragraph, Row, Table, TableState};

use super::clients;
use super::keys::HELP;
use crate::output::summary::symbol;

/// The title of each column, and the width of the terminal from which it is shown.
const COLUMNS: [(&str, u16); 8] = [
    ("Member", 0),
    ("Host", 100),
    ("Role", 60),
    ("State", 0),
    ("Lag", 0),
    ("Clients", 72),
    ("Disk", 72),
    ("Activity", 110),
];
const FOOTER: [(&str, &str); 7] = [
    ("?", "help"),
    ("q", "quit"),
    ("↑↓", "member"),
    ("s", "switch over"),
    ("h", "history"),
    ("l", "logs"),
    ("b", "backup"),
];

#[derive(Default)]
pub struct Screen {
    pub overview: Overview,
    /// The name of a member.
    pub selected: String,
    pub shows_help: bool,
    pub has_colors: bool,
    /// For how long no member has answered.
    pub silence: Option<Duration>,
}

/// Breaks a text into lines with an indentation.
fn wrapped(text: &str, width: u16) -> Vec<String> {
    let mut lines = vec!["  ".to_owned()];
    for word in plain(text).split(' ') {
        match lines.last_mut().filter(|line| {
            line.len() <= 2 || line.chars().count() + word.chars().count() < width.into()
        }) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(format!("   {word}")),
        }
    }
    lines
}

/// Ends a text that does not fit with an ellipsis.
fn clipped(text: &str, room: usize) -> String {
    let text = plain(text);
    match text.chars().count() > room {
        true => text.chars().take(room.saturating_sub(1)).chain(['…']).collect(),
        false => text,
    }
}

impl Screen {
    pub fn show(&mut self, overview: Overview) {
        self.overview = overview;
        self.select(0);
    }

    fn position(&self) -> usize {
        self.overview.members.iter().position(|member| member.name == self.selected).unwrap_or(0)
    }

    pub fn member(&self) -> Option<&MemberRow> {
        self.overview.members.get(self.position())
    }

    pub fn select(&mut self, step: isize) {
        if let Some(member) = self.overview.members.get(self.position().saturating_add_signed(step))
        {
            self.selected = member.name.clone();
        }
    }

    fn style(&self, level: Level) -> Style {
        match level {
            _ if !self.has_colors || self.silence.is_some() => Style::new(),
            Level::Ok => Style::new().fg(Color::Green),
            Level::Info => Style::new().fg(Color::Blue),
            Level::Warning => Style::new().fg(Color::Yellow),
            Level::Error => Style::new().fg(Color::Red),
        }
    }

    pub fn draw(&self, frame: &mut Frame<'_>) {
        let area = frame.area();
        let footer = FOOTER
            .iter()
            .flat_map(|(key, meaning)| [format!(" {key} ").bold(), format!("{meaning} ").into()]);
        if self.shows_help {
            let lines = HELP.iter().map(|(key, meaning)| {
                Line::from(vec![format!(" {key:7}").bold(), (*meaning).into()])
            });
            return frame.render_widget(Paragraph::new(lines.collect::<Vec<_>>()), area);
        }
        let is_small = area.height < 12;
        let head = self.head(area.width, is_small);
        let rows = self.overview.members.len() + 1;
        let height = |lines: usize| Constraint::Length(lines.try_into().unwrap_or(u16::MAX));
        let parts = [
            height(head.len()),
            height(rows + usize::from(!is_small)),
            Constraint::Fill(1),
            height(usize::from(!is_small)),
        ];
        let [head_area, members, rest, keys] = Layout::vertical(parts).areas(area);
        frame.render_widget(Paragraph::new(head), head_area);
        let table = self.table(area.width).block(Block::new().borders(if is_small {
            Borders::NONE
        } else {
            Borders::TOP
        }));
        frame.render_stateful_widget(
            table,
            members,
            &mut TableState::new().with_selected(self.position()),
        );
        if !is_small {
            let mut lines = self.clients(area.width);
            lines.extend(self.problems(area.width));
            lines.extend(self.events(area.width));
            frame.render_widget(
                Paragraph::new(lines).block(Block::new().borders(Borders::TOP)),
                rest,
            );
            frame.render_widget(Line::from_iter(footer), keys);
        }
    }

    fn head(&self, width: u16, is_small: bool) -> Vec<Line<'static>> {
        let Overview { scope, facts, seen_from, summary, .. } = &self.overview;
        let facts = [format!("as seen by {seen_from}")]
            .into_iter()
            .chain(facts.clone())
            .collect::<Vec<_>>()
            .join(" · ");
        let scope = plain(&format!(" {scope}  ")).bold();
        let facts = clipped(&facts, usize::from(width).saturating_sub(scope.width())).dim();
        let mut lines = vec![Line::from(vec![scope, facts])];
        lines.push(self.silence.map_or(Line::default(), |age| {
            format!(" No member has answered for {}; this is out of date. ", duration(age))
                .reversed()
                .into()
        }));
        lines.retain(|line| !is_small || line.width() > 0);
        lines.push(Line::styled(
            plain(&format!(" {} {}", symbol(summary.level), summary.headline)),
            self.style(summary.level).bold(),
        ));
        let command = (!summary.command.is_empty()).then(|| format!("$ {}", summary.command));
        let texts = summary
            .details
            .iter()
            .chain([&summary.outlook])
            .chain(&command)
            .filter(|text| !text.is_empty());
        lines.extend(
            texts.filter(|_| !is_small).flat_map(|text| wrapped(text, width)).map(Line::from),
        );
        lines
    }

    fn table(&self, width: u16) -> Table<'static> {
        let texts = |row: &MemberRow| {
            let clients =
                row.load.connections.map(|usage| format!("{}/{}", usage.used, usage.limit));
            let disk = row.load.volume.map(|usage| format!("{} %", usage.percent()));
            let name = format!("{} {}", symbol(row.level), row.name);
            let clients = clients.unwrap_or_default();
            let disk = disk.unwrap_or_default();
            [&name, &row.host, &row.role, &row.state, &row.lag, &clients, &disk, &row.activity]
                .map(|text| plain(text))
        };
        let all: Vec<_> = self.overview.members.iter().map(texts).collect();
        let shown: Vec<usize> =
            (0..COLUMNS.len()).filter(|column| width >= COLUMNS[*column].1).collect();
        let widths = shown.iter().map(|&column| {
            let longest = all
                .iter()
                .map(|row| Span::raw(&row[column]).width())
                .chain([COLUMNS[column].0.len()])
                .max();
            match column + 1 == COLUMNS.len() {
                true => Constraint::Fill(1),
                false => Constraint::Length(longest.unwrap_or(0).try_into().unwrap_or(u16::MAX)),
            }
        });
        let rows = self.overview.members.iter().zip(&all).map(|(member, texts)| {
            Row::new(shown.iter().map(|&column| match COLUMNS[column].0 {
                "Member" | "State" => {
                    Cell::new(texts[column].clone()).style(self.style(member.level))
                }
                "Role" if member.leads => Cell::new(texts[column].clone()).bold(),
                _ => Cell::new(texts[column].clone()),
            }))
        });
        let header = Row::new(shown.iter().map(|&column| COLUMNS[column].0)).dim();
        Table::new(rows, widths)
            .header(header)
            .column_spacing(2)
            .highlight_symbol(">")
            .row_highlight_style(Style::new().bold())
    }

    fn clients(&self, width: u16) -> Vec<Line<'static>> {
        let part = &self.overview.clients;
        let known = part
            .figures
            .iter()
            .filter(|figure| figure.value.is_some() || figure.history.iter().any(Option::is_some));
        let style = |level| if level == Level::Ok { Style::new() } else { self.style(level) };
        let mut lines: Vec<_> = known
            .map(|known| {
                Line::styled(clipped(&clients::figure(known), width.into()), style(known.level))
            })
            .collect();
        for blocker in &part.blockers {
            lines.extend(wrapped(&clients::blocker(blocker), width).into_iter().map(Line::from));
            if !blocker.query.is_empty() {
                lines.push(clipped(&format!("     {}", blocker.query), width.into()).dim().into());
            }
        }
        if part.blockers.iter().any(|row| row.can_be_ended) {
            let cancel = if part.blockers.iter().any(|row| row.can_be_canceled) {
                "; x cancels its statement"
            } else {
                ""
            };
            lines.push(format!("   X ends the session{cancel}").dim().into());
        }
        lines
    }

    fn problems(&self, width: u16) -> Vec<Line<'static>> {
        let all = self
            .overview
            .members
            .iter()
            .flat_map(|member| member.problems.iter().map(move |advice| (member, advice)));
        let lines = all.flat_map(|(member, advice)| {
            let what = wrapped(&format!("{}: {}", member.name, advice.what), width).into_iter();
            what.map(|line| Line::styled(line, self.style(advice.level)))
                .chain(wrapped(&format!("-> {}", advice.remedy), width).into_iter().map(Line::from))
        });
        lines.collect()
    }

    fn events(&self, width: u16) -> impl Iterator<Item = Line<'static>> {
        self.overview.entries.iter().map(move |entry| {
            let time = format!(" {}Z  ", time_of_day(entry.at, self.overview.now));
            let outage = if entry.outage.is_empty() {
                String::new()
            } else {
                format!("{} outage  ", entry.outage)
            };
            let by = if entry.by.is_empty() { String::new() } else { format!(" ({})", entry.by) };
            let outage = Span::styled(plain(&outage), self.style(Level::Error));
            let room = usize::from(width).saturating_sub(time.len() + outage.width() + by.len());
            Line::from(vec![
                time.dim(),
                outage,
                clipped(&entry.text, room).into(),
                Span::styled(plain(&by), self.style(Level::Info)),
            ])
        })
    }
}

#[cfg(test)]
mod tests {
    use howdah_testkit::situations::{self, assert_golden};
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    fn drawn(screen: &Screen, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        let rows = terminal.backend().buffer().content.chunks(width.max(1).into());
        rows.map(|row| {
            row.iter().map(|cell| cell.symbol()).collect::<String>().trim_end().to_owned() + "\n"
        })
        .collect()
    }

    #[test]
    fn each_situation_has_its_screen() {
        let mut text = String::new();
        for (name, situation) in situations::all() {
            let screen = Screen { overview: situation.overview(), ..Screen::default() };
            let sizes: &[_] = if name == "healthy" {
                &[(80, 24), (120, 18), (50, 18), (80, 6)]
            } else {
                &[(80, 24)]
            };
            for &(width, height) in sizes {
                text +=
                    &format!("### {name}, {width} x {height}\n{}\n", drawn(&screen, width, height));
            }
        }
        assert_golden(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/top.txt"), &text);
    }

    #[test]
    fn any_size_can_be_drawn_and_texts_cannot_control_the_terminal() {
        let mut screen =
            Screen { overview: situations::named("hostile_texts").overview(), ..Screen::default() };
        screen.overview.summary.headline = situations::HOSTILE.to_owned();
        for (width, height) in [(0, 0), (1, 1), (3, 40), (200, 2), (200, 40)] {
            assert!(!drawn(&screen, width, height).contains(|c: char| c.is_control() && c != '\n'));
        }
    }
}
