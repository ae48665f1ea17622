//! The site of a new member. A tag `site` from before version 0.4.0 must not become a site because a member is added.

use howdah_core::cluster::sites::{DEFAULT_SITE, SITE};
use howdah_core::cluster::tags::ZONE;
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
            "`{requested}` would be a new site beside `{site}`; write {}, or choose a clearly different name",
            howdah_core::text::shell_option("--site", site)
        ))),
        None => Ok(()),
    }
}

/// Refuses a member that would not get the requested site.
pub(super) fn check(status: &ClusterReport, requested: Option<&str>) -> Result<(), Failure> {
    crate::client::require_supported(status)?;
    let Some(site) = requested else { return Ok(()) };
    if status.ignores_site_tag {
        let text = "the members have a tag `site` from before version 0.4.0, which names no site: --site would have no effect; \
                    first rename that tag in the file of each member, and run `howdah reload`";
        return Err(Failure::Refused(text.to_owned()));
    }
    refuse_similar(status, site)
}

#[cfg(test)]
mod tests {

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
            assert_eq!(check(&two, Some(site)).is_ok(), is_accepted, "{site}");
        }
    }

    #[test]
    fn the_users_own_tag_is_in_the_way_only_of_a_requested_site() {
        let status = ClusterReport { ignores_site_tag: true, ..cluster(["east", "west"]) };
        assert!(check(&status, None).is_ok());
        assert!(check(&status, Some("dr")).is_err());
    }
}
