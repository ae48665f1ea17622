use howdah_core::Timeline;

use super::*;

const OLD: u32 = 0x0200_0000;
const REDO: Lsn = Lsn(0x0300_0000);
const FORK: Lsn = Lsn(0x0400_0000);

/// A page with a right checksum for block 7. `filling` stands for hint bits.
fn page(lsn: u32, flags: u16, filling: u8) -> [u8; PAGE_BYTES] {
    let mut page = [filling; PAGE_BYTES];
    page[..8].copy_from_slice([0_u32.to_ne_bytes(), lsn.to_ne_bytes()].as_flattened());
    page[10..12].copy_from_slice(&flags.to_ne_bytes());
    page::set_checksum(&mut page, 7);
    page
}

fn is_kept(own: &[u8; PAGE_BYTES], limit: Option<Lsn>, of_source: &[u8; PAGE_BYTES]) -> bool {
    let trust = Trust { settled_below: limit, has_doubts: false };
    Offer::of(own, 7, trust, 5).is_some_and(|offer| offer.replaces(of_source, 5))
}

/// A page of a table with one row. `filling` is in its unused space, and in the row's command number.
fn table_page(infomask: u16, value: u8, filling: u8) -> [u8; PAGE_BYTES] {
    const ROW_AT: usize = PAGE_BYTES - 32;
    let mut page = page(OLD, 0, filling);
    let bounds = [28, ROW_AT as u16, PAGE_BYTES as u16, 0x2004].map(u16::to_ne_bytes);
    page[12..20].copy_from_slice(bounds.as_flattened());
    page[24..28].copy_from_slice(&(ROW_AT as u32 | 1 << 15 | 28 << 17).to_ne_bytes());
    let row = &mut page[ROW_AT..ROW_AT + 28];
    row.fill(value);
    row[8..12].fill(filling);
    row[20..22].copy_from_slice(&infomask.to_ne_bytes());
    page::set_checksum(&mut page, 7);
    page
}

#[test]
fn a_page_in_doubt_needs_the_rows_of_the_source_and_no_other_hints() {
    const COMMITTED: u16 = 0x0100;
    const ABORTED: u16 = 0x0200;
    const DELETED: u16 = 0x0400;
    const MOVED: u16 = 0x4000;
    let is_kept = |own: &[u8; PAGE_BYTES], of_source: &[u8; PAGE_BYTES]| {
        let trust = Trust { settled_below: Some(REDO), has_doubts: true };
        Offer::of(own, 7, trust, 5).is_some_and(|offer| offer.replaces(of_source, 5))
    };
    let of_source = table_page(COMMITTED, 1, 2);
    assert!(is_kept(&table_page(0, 1, 3), &of_source));
    assert!(is_kept(&table_page(COMMITTED, 1, 3), &of_source));
    assert!(!is_kept(&table_page(COMMITTED, 9, 2), &of_source), "it has another value");
    assert!(!is_kept(&table_page(ABORTED, 1, 2), &of_source));
    assert!(!is_kept(&table_page(COMMITTED | DELETED, 1, 2), &of_source));
    let frozen = table_page(COMMITTED | ABORTED, 1, 2);
    assert!(!is_kept(&table_page(ABORTED, 1, 2), &frozen));
    assert!(!is_kept(&table_page(MOVED, 1, 2), &table_page(MOVED, 1, 3)));
    for (flags, is_harmless) in [(3_u16, true), (8, false), (0x8000, false)] {
        let mut flagged = of_source;
        flagged[10..12].copy_from_slice(&flags.to_ne_bytes());
        page::set_checksum(&mut flagged, 7);
        assert_eq!(is_kept(&flagged, &of_source), is_harmless, "{flags}");
    }
    assert!(!is_kept(&page(OLD, 0, 1), &page(OLD, 0, 2)), "it is no page of a table");
    assert!(is_kept(&page(OLD, 0, 1), &page(OLD, 0, 1)));
    for filling in 0..=u8::MAX {
        let mut garbage = page(OLD, 0, filling);
        garbage[12..18].copy_from_slice([800, 0, 8192].map(u16::to_ne_bytes).as_flattened());
        page::set_checksum(&mut garbage, 7);
        assert!(!is_kept(&garbage, &of_source));
    }
}

#[test]
fn a_page_that_differs_is_kept_only_if_each_condition_holds() {
    let (own, of_source) = (page(OLD, 0, 1), page(OLD, 0, 2));
    assert!(is_kept(&own, Some(REDO), &of_source));
    assert!(!is_kept(&own, None, &of_source), "its origin is unknown");
    assert!(!is_kept(&own, Some(Lsn(OLD.into())), &of_source), "it is not settled");
    assert!(!is_kept(&own, Some(REDO), &page(OLD + 8, 0, 1)), "the source has changed it");
    assert!(!is_kept(&own, Some(REDO), &page(OLD, 4, 1)), "the source has found it all visible");
    assert!(!is_kept(&page(1, 0, 1), Some(REDO), &page(1, 0, 2)), "it was written without WAL");
    let mut damaged = own;
    damaged[4000] ^= 1;
    assert!(!is_kept(&damaged, Some(REDO), &of_source));
    assert!(is_kept(&damaged, None, &damaged), "an identical page needs no proof");
}

fn at(timeline: u32, lsn: Lsn) -> Position {
    Position { timeline: Timeline(timeline), lsn }
}

fn origin(hints_until: Position, history: &[(u32, Lsn)]) -> Origin {
    let entry =
        |(timeline, end): &(u32, Lsn)| HistoryEntry { timeline: Timeline(*timeline), end: *end };
    let history = history.iter().map(entry).collect();
    Origin { group: ClusterId(1), system_identifier: 2, redo: REDO, hints_until, history }
}

/// A primary on timeline 3, which has left timeline 1 at [`FORK`].
fn source() -> SourceFacts {
    let position = at(3, Lsn(0x0900_0000));
    SourceFacts {
        origin: Origin { redo: Lsn(0x0800_0000), ..origin(position, &[(1, FORK)]) },
        is_primary: true,
        has_checksums: true,
        position,
        allows_group: false,
    }
}

#[test]
fn pages_are_settled_only_if_the_source_has_their_history() {
    let after_fork = Lsn(FORK.0 + 8);
    let common = origin(at(1, FORK), &[]);
    assert_eq!(common.settled_below(&source()), Some(REDO));
    assert_eq!(origin(at(3, after_fork), &[(1, FORK)]).settled_below(&source()), Some(REDO));
    let others = [
        origin(at(1, after_fork), &[]),
        origin(at(2, after_fork), &[(1, FORK)]),
        origin(at(3, after_fork), &[(1, REDO)]),
        origin(at(3, Lsn(0x0A00_0000)), &[(1, FORK)]),
        Origin { group: ClusterId(9), ..common.clone() },
        Origin { system_identifier: 9, ..common.clone() },
    ];
    for other in others {
        assert_eq!(other.settled_below(&source()), None, "{other:?}");
    }
    assert_eq!(common.settled_below(&SourceFacts { has_checksums: false, ..source() }), None);
}

#[test]
fn a_stage_has_the_weakest_origin_of_its_sources() {
    let earlier = origin(at(1, FORK), &[]);
    let expected = Origin { redo: REDO, ..source().origin };
    assert_eq!(source().origin_after(Some(&earlier)), Some(expected));
    assert_eq!(source().origin_after(None), None);
    assert_eq!(source().origin_after(Some(&origin(at(2, FORK), &[]))), None);
    assert_eq!(SourceFacts { is_primary: false, ..source() }.origin_after(Some(&earlier)), None);
}
