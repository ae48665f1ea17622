use howdah_core::report::overview::Proposal;
use howdah_testkit::situations::{self, assert_golden};

use super::*;

fn operator() -> Visitor {
    Visitor {
        name: Some("alice".into()),
        may_operate: true,
        may_sign_in: true,
        may_sign_out: true,
        ..Visitor::default()
    }
}

/// The test in the browser uses these files, too.
#[test]
fn each_situation_has_its_page() {
    for (name, situation) in situations::all() {
        let visitor = if ["maintenance", "clients_blocked"].contains(&name) {
            operator()
        } else {
            Visitor { may_sign_in: true, ..Visitor::default() }
        };
        let page = ["<section", "<tr", "<li id", "<main"]
            .into_iter()
            .fold(page(&situation.overview(), &visitor), |page, tag| {
                page.replace(tag, &format!("\n{tag}"))
            });
        assert_golden(
            &format!("{}/tests/pages/{name}.html", env!("CARGO_MANIFEST_DIR")),
            &(page + "\n"),
        );
    }
}

#[test]
fn only_operators_see_actions() {
    let overview = situations::named("healthy").overview();
    assert!(page(&overview, &operator()).contains("action?do=switchover&amp;member=n2"));
    assert!(!page(&overview, &Visitor::default()).contains("action?"));
}

#[test]
fn links_lead_only_to_pages_that_admit_the_visitor() {
    let mut overview = situations::named("healthy").overview();
    overview
        .members
        .iter_mut()
        .for_each(|member| member.page = member.page.replace("https", "http"));
    for (links, expected) in [(Links::Private, false), (Links::All, true)] {
        let page = page(&overview, &Visitor { links, ..Visitor::default() });
        assert_eq!(
            (page.contains("href=\"http"), page.contains("howdah ui")),
            (expected, !expected)
        );
    }
}

#[test]
fn texts_of_users_stay_text() {
    let text = situations::HOSTILE.to_owned();
    let checks = vec![(false, String::new(), text.clone())];
    let [warning, query, title, effect, command] = [(); 5].map(|()| text.clone());
    for page in [
        page(&situations::named("hostile_texts").overview(), &operator()),
        forms::proposal("main", &Proposal { title, effect, warning, query, command, checks }),
        forms::error("main", "Refused", &text),
        forms::beginning("main", &text) + &forms::step(&text) + &forms::ending(false, &text),
    ] {
        assert!(page.contains("&lt;img src=x onerror=alert(1)&gt;&quot;"), "{page}");
        assert!(!page.contains("<img") && !page.contains("\"javascript:"), "{page}");
        assert!(!page.contains(|c: char| c.is_control() || c == '\u{202e}'), "{page}");
    }
}
