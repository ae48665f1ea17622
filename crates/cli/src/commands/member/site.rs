//! The site of a new member. A tag `site` from before version 0.4.0 must not become a site because a member is added.

use howdah_core::cluster::sites::{DEFAULT_SITE, SITE};
use howdah_core::cluster::tags::ZONE;
use howdah_core::level::V0_4_0;
use howdah_core::report::ClusterReport;
use howdah_core::status::{MemberReport, MemberRole};

use super::FileArgs;
use crate::failure::Failure;

/// The tag `site` for the files of this member. `requested` is the value of `--site`.
pub(super) fn tag<'a>(
    status: &'a ClusterReport,
    name: &str,
    requested: Option<&'a str>,
) -> Option<&'a str> {
    let mut tags = status.all_members().map(|member| member.tags.get(SITE));
    let inherited = match status.any_member(name) {
        Some(old) => return requested.or(old.tags.get(SITE).map(String::as_str)),
        // Without the tag that all others have, the member would begin a second site.
        None => tags.next().filter(|first| tags.all(|tag| tag == *first)).flatten(),
    };
    // The default site may have been given up.
    let mut sites = status.members.iter().map(|member| status.site_of(&member.tags));
    let lacks_default = sites.clone().all(|site| site != DEFAULT_SITE);
    let existing = status.active_site().or(sites.next()).filter(|_| lacks_default);
    requested.or(inherited.map(String::as_str)).or(existing)
}

/// What the cluster survives when this member has joined, or has got its new machine.
pub(super) fn outlook(
    status: &ClusterReport,
    (name, is_witness): (&str, bool),
    args: &FileArgs,
) -> String {
    let role = if is_witness { MemberRole::Witness } else { MemberRole::Replica };
    let mut member = status.any_member(name).cloned().unwrap_or_else(|| MemberReport {
        name: name.into(),
        role,
        ..MemberReport::default()
    });
    for (key, value) in
        [(SITE, tag(status, name, args.site.as_deref())), (ZONE, args.zone.as_deref())]
    {
        member.tags.extend(value.map(|value| (key.to_owned(), value.to_owned())));
    }
    let site = status.site_of(&member.tags);
    let is_new = status.all_members().all(|other| status.site_of(&other.tags) != site);
    let prospect = status.outlook(Some(&member), &[]);
    if is_new { format!("{prospect}\n{name} begins the new site {site}.") } else { prospect }
}

/// A further site changes the voters, so a slip of the keyboard must not create one.
fn refuse_similar(status: &ClusterReport, requested: &str) -> Result<(), Failure> {
    let mut sites = status.all_members().map(|member| status.site_of(&member.tags));
    let is_new = sites.clone().all(|site| site != requested);
    match sites.find(|site| is_new && site.to_lowercase() == requested.trim().to_lowercase()) {
        Some(site) => Err(Failure::Refused(format!(
            "`{requested}` would be a new site beside `{site}`; write --site {site}, or choose a clearly different name"
        ))),
        None => Ok(()),
    }
}

/// Refuses a member that would not get the requested site, or that would turn the user's own tag into sites.
pub(super) fn check(
    status: &ClusterReport,
    name: &str,
    requested: Option<&str>,
) -> Result<(), Failure> {
    let may_begin_sites = requested.is_some() || status.any_member(name).is_none();
    let refusal = if !status.ignores_site_tag {
        return requested.map_or(Ok(()), |site| refuse_similar(status, site));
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
        assert_eq!(tag(&cluster(["east", "west"]), "n3", None), Some("east"));
        for (site, is_accepted) in
            [("east", true), ("west", true), ("EAST", false), ("Main", false), ("east ", false)]
        {
            assert_eq!(check(&two, "n3", Some(site)).is_ok(), is_accepted, "{site}");
        }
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
