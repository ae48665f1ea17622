//! The rows of the section "The cluster". The parent module explains the columns.

#[rustfmt::skip]
macro_rules! rows { ([$next:ident $($later:ident)*] $($earlier:tt)*) => { $next! { [$($later)*] $($earlier)*
    "The cluster", member {
        /// No member answers, or none accepts your credentials.
        NoAnswer = "no_answer", Error, [PerMember], Problem::NoAnswer(cause) => {
            "{cause}",
            "start howdah (`systemctl status howdah` shows its state), or use --endpoint to connect to another member"
        }
        /// This is normal for a moment.
        NoRaftLeader = "no_raft_leader", Error, [Never], Problem::NoRaftLeader(name) => {
            "{name} has no contact with a Raft leader: one is being elected, or voters have just been lost",
            "run `howdah doctor` again in a few seconds"
        }
        /// See [No majority](troubleshooting.md#no-majority). `0 of 0` means that a new cluster waits for its members.
        NoMajority = "no_majority", Error, [Never], Problem::NoMajority { seen_from: name, reachable, total } => {
            "{name} can reach only {reachable} of {total} voters, which is not a majority; until a majority is \
             reachable, none of these members is the primary",
            "start the missing members, or repair the network between them; if only the network has failed, the \
             missing members may still accept writes, so run `howdah recover` only if they are lost for good"
        }
        /// [Replace](members.md#replace-a-machine) or [remove](members.md#remove-a-member) those that will not return.
        VotersMissing = "voters_missing", Warning, [Never], Problem::VotersMissing { reachable, total } => {
            "only {reachable} of {total} voters can be reached",
            "start the missing members; the loss of another one can stop the cluster"
        }
        /// There is [no leader](troubleshooting.md#the-cluster-has-no-leader), it is not ready, its commits wait, or its
        /// PostgreSQL [refuses writes](monitoring.md#the-summary).
        NotWritable = "not_writable", Error, [PerMember], Problem::NotWritable(reason) => {
            "writes are not possible: {reason}",
            "`howdah explain` and `howdah events` show the reason"
        }
        /// A new cluster waits for all members in `raft.partner_addrs`. In a
        /// [takeover](coming-from-patroni.md#let-howdah-start-postgresql), it also waits until the old servers have stopped.
        NotCreated = "not_created", Error, [PerMember], Problem::NotCreated(reason) => {
            "Howdah has not started a primary yet ({reason})",
            "start all members; if they are running, run `howdah config check --running` on each"
        }
        /// See [Maintenance mode](operation.md#maintenance-mode).
        Maintenance = "maintenance", Warning, [Never], Problem::Paused => {
            "maintenance mode is on: there is no automatic failover",
            "run `howdah resume` after the maintenance"
        }
        MaintenanceRequested = "maintenance_requested", Warning, [Never], Problem::PauseRequested => {
            "maintenance mode was requested, but has not begun yet",
            "it begins when the leader accepts clients; `howdah resume` cancels it"
        }
        /// The [summary](monitoring.md#the-summary) gives the reason for each standby.
        NoCandidate = "no_candidate", Warning, [PerMember, WithAnyAbsence, LaterInPlannedWork, UnknownWithoutLeader],
        Problem::NoCandidate => {
            "no standby is ready to take over",
            "a standby must be streaming and up to date, must not be fenced or have the tag nofailover, and must reach \
             a majority without the leader; with synchronous_mode, the synchronous standbys must be running"
        }
        /// A node is being replaced.
        TwoVoters = "two_voters", Warning, [PerMember], Problem::TwoVoters => {
            "the cluster has only two voters; the loss of either one stops it",
            "add a third member, which can be a witness, with `howdah member add`"
        }
        /// The cluster has two members. It survives the loss of the standby. See [Witness](members.md#witness).
        OneVoter = "one_voter", Warning, [PerMember], Problem::OneVoter { voter: name, site } => {
            let _site = site.as_ref().map(|site| shell_option(" --site", site)).unwrap_or_default();
            "{name} is the only voter, so no other member takes over automatically if its machine fails",
            "add a witness with `howdah member add NAME=HOST --witness{_site}`; until then, a failover needs `howdah recover`"
        }
        /// The [tags](members.md#voters) `node` and `zone` say where a member runs. An empty tag says nothing.
        SharedPlace = "shared_place", Advice, [PerMember], Problem::SharedPlace { kind, place, members } => {
            let members = list(members);
            "the cluster would stop if the {kind} {place} failed, because {members} run there",
            "move a member to another {kind}; in Kubernetes, see the values in `spread`"
        }
        /// It is one of two [sites](sites.md).
        SmallSite = "small_site", Warning, [PerMember], Problem::SmallSite { site, members } => {
            let site = shell_word(site);
            "site {site} would have no automatic failover, because it has only {members} of the three members that this needs",
            "add a server or a witness there: `howdah member add NAME=HOST --site {site}`"
        }
        /// A further site changes the [voters](sites.md#layouts), so the active site can come to depend on the link.
        SimilarSites = "similar_sites", Warning, [PerMember], Problem::SimilarSites([one, other]) => {
            "{one} and {other} count as two sites, although their names differ only by case",
            "correct the tag `site` in the members' files, and run `howdah reload`"
        }
        /// See the [limits of the round trip](planning.md#zones). A link that is full for a long time has the same effect.
        DistantSite = "distant_site", Warning, [PerMember], Problem::DistantSite { site, limit } => {
            let limit = limit.as_millis();
            "its round trip to site {site} exceeds {limit} ms, so its calls can time out",
            "use a faster link, or make this site a standby cluster, which works at any distance"
        }
        /// The leader and the last server of the active [site](sites.md) keep their tag `site`.
        SiteNotChanged = "site_not_changed", Warning, [PerMember], Problem::SiteNotChanged(site) => {
            "it has not changed to site {site}, because the active site needs it",
            "correct its tag `site`, or change that of the other members first, or run `howdah switchover`"
        }
        /// See [A file that stays in force](apply.md#a-file-that-stays-in-force).
        FileNotApplied = "file_not_applied", Warning, [PerCluster], Problem::FileNotApplied(cause) => {
            "the cluster differs from its file: {cause}",
            "correct the file, or in Kubernetes the values of the release; the leader tries again within two minutes"
        }
        /// A [minor upgrade](upgrade.md#postgresql-minor-version) is incomplete.
        DifferentVersions = "different_versions", Warning, [PerMember, LaterInPlannedWork],
        Problem::DifferentVersions([(old, one), (new, other)]) => {
            let old = postgres_version(*old);
            let new = postgres_version(*new);
            "different versions of PostgreSQL: {old} on {one}, {new} on {other}",
            "install the same version on all members"
        }
        /// The cause is a bug or defective memory. Only the role admin sees this problem.
        DifferentStates = "different_states", Error, [PerMember],
        Problem::DifferentStates { members: [one, other], index } => {
            "{one} and {other} have different states after entry {index} of the replicated log",
            "run `howdah pause`, save the Raft directories of both members, and report a bug"
        }
        /// Members that a recovery has declared lost have continued. See
        /// [Choose one of two sides](recovery.md#choose-one-of-two-sides).
        TwoSides = "two_sides", Error, [PerMember], Problem::TwoSides { stopped: one_side, running: other_side } => {
            let one = &one_side.member;
            let other = &other_side.member;
            "the cluster has two sides, which have both accepted writes; {one_side} is stopped, and {other_side} \
             continues",
            "compare their data, then run `howdah recover --keep {one}` or `howdah recover --keep {other}`, which \
             discards what only the other side has"
        }
        /// `howdah recover` or `howdah adopt` was run there. The clients of that machine write to another database.
        DismissedMachine = "dismissed_machine", ErrorOnLeader, [PerMember], Problem::DismissedMachine(address) => {
            "a machine that was removed or replaced acts as this cluster at {address}, and is ignored",
            "disable Howdah there"
        }
    }
}}}

pub(super) use rows;
