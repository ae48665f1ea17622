//! The site of a new member. A tag `site` from before version 0.4.0 must not become a site because a member is added.

use howdah_core::cluster::sites::SITE;
use howdah_core::level::V0_4_0;
use howdah_core::report::ClusterReport;

use crate::failure::Failure;

/// The tag `site` for the files of this member. `requested` is the value of `--site`.
pub(super) fn tag<'a>(
    status: &'a ClusterReport,
    name: &str,
    requested: Option<&'a str>,
) -> Option<&'a str> {
    let mut tags = status.all_members().map(|member| member.tags.get(SITE));
    let inherited = match status.any_member(name) {
        Some(old) => old.tags.get(SITE),
        // Without the tag that all others have, the member would begin a second site.
        None => tags.next().filter(|first| tags.all(|tag| tag == *first)).flatten(),
    };
    requested.or(inherited.map(String::as_str))
}

/// Refuses a member that would not get the requested site, or that would turn the user's own tag into sites.
pub(super) fn check(
    status: &ClusterReport,
    name: &str,
    requested: Option<&str>,
) -> Result<(), Failure> {
    let may_begin_sites = requested.is_some() || status.any_member(name).is_none();
    let refusal = if !status.ignores_site_tag {
        return Ok(());
    } else if status.feature_level == V0_4_0 && may_begin_sites {
        "while a member runs version 0.4.0, this change would turn its values into sites, between which no failover \
         is automatic; first upgrade all members"
    } else if requested.is_some() {
        "--site would have no effect; first rename that tag in the file of each member, and run `howdah reload`"
    } else {
        return Ok(());
    };
    Err(Failure::Refused(format!(
        "the members have a tag `site` from before version 0.4.0, which names no site: {refusal}"
    )))
}

#[cfg(test)]
mod tests {
    use howdah_core::level::V0_5_0;
    use howdah_core::status::MemberReport;

    use super::*;

    fn cluster(sites: [&str; 2]) -> ClusterReport {
        let member = |(name, site): (&str, &str)| MemberReport {
            name: name.into(),
            tags: [(SITE.to_owned(), site.to_owned())].into(),
            ..MemberReport::default()
        };
        let members = ["n1", "n2"].into_iter().zip(sites).map(member).collect();
        ClusterReport { members, ..ClusterReport::default() }
    }

    #[test]
    fn a_cluster_with_one_site_gets_a_second_only_on_request() {
        let (one, two) = (cluster(["east", "east"]), cluster(["east", "main"]));
        assert_eq!(tag(&one, "n3", None), Some("east"));
        assert_eq!(tag(&one, "n3", Some("dr")), Some("dr"));
        assert_eq!(tag(&two, "n3", None), None);
        assert_eq!(tag(&two, "n1", None), Some("east"));
    }

    #[test]
    fn the_users_own_tag_is_in_the_way_only_if_it_could_get_a_meaning() {
        for (feature_level, name, site, is_accepted) in [
            (V0_5_0, "n3", None, true),
            (V0_5_0, "n3", Some("dr"), false),
            (V0_4_0, "n3", None, false),
            (V0_4_0, "n1", None, true),
        ] {
            let mut status = ClusterReport { feature_level, ..cluster(["east", "west"]) };
            assert!(check(&status, name, site).is_ok());
            status.ignores_site_tag = true;
            assert_eq!(
                check(&status, name, site).is_ok(),
                is_accepted,
                "{feature_level} {name} {site:?}"
            );
        }
    }
}
