//! What the members' responses to a check mean. Pure.

use super::members::Member;
use crate::raft::network::said::{Health, Position, Said};
use crate::raft::types::MemberId;

/// Why a member that responds cannot be relied on. The most serious comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Problem {
    /// A member of another cluster responds at its address.
    OtherCluster,
    /// Another member of this cluster responds at its address.
    OtherMember,
    DataDiffers,
    DiskFull,
    DiskStalled,
    /// It has lost entries, and does not vote until it has caught up.
    Reverted,
    /// It did not apply in time what another member had applied.
    Behind,
}

/// How a member's data compares with that of the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Agreement {
    /// It was not compared.
    #[default]
    Unknown,
    /// It matches most of the others, or there is nothing to compare.
    Agrees,
    /// Most of the others agree on different data.
    Outvoted,
    /// The members differ, and no majority tells which is right.
    Disputed,
}

#[derive(Debug, Clone)]
pub struct MemberReport {
    pub member: Member,
    /// Its response, or why there was none.
    pub response: Result<Said, String>,
    pub problem: Option<Problem>,
    /// True if its identity, disk and progress were checked.
    pub checked: bool,
    pub agreement: Agreement,
}

/// `target` is the position that the members were asked to reach and hash.
pub(super) fn assess(
    cluster_id: u64,
    responses: Vec<(Member, Result<Said, String>)>,
    target: Option<Position>,
    has_space_alarm: impl Fn(MemberId) -> bool,
) -> Vec<MemberReport> {
    let health_of = |member: &Member, response: &Result<Said, String>| {
        let said = response.as_ref().ok().filter(|said| said.cluster_id == cluster_id)?;
        said.health.filter(|health| health.member_id == member.id)
    };
    let all: Vec<_> =
        responses.iter().filter_map(|(member, said)| health_of(member, said)).collect();
    let hashes: Vec<u64> = all.iter().filter_map(|health| health.hash).collect();
    let is_alone = responses.len() == 1;
    let has_one_copy = responses.len() - all.iter().filter(|health| health.witness).count() == 1;
    let report = |(member, response): (Member, Result<Said, String>)| {
        let health = health_of(&member, &response);
        let agreement = match health {
            Some(health) if health.witness || has_one_copy => Agreement::Agrees,
            Some(Health { hash: Some(hash), .. }) => agreement(hash, &hashes),
            _ => Agreement::Unknown,
        };
        let problem = match (&response, health) {
            (Err(_), _) => None,
            (Ok(said), _) if said.cluster_id != cluster_id => Some(Problem::OtherCluster),
            (Ok(_), Some(health)) => problem(&member, health, agreement, target),
            (Ok(Said { health: Some(_), .. }), None) => Some(Problem::OtherMember),
            // An older release.
            (Ok(_), None) => has_space_alarm(member.id).then_some(Problem::DiskFull),
        };
        let checked = health.is_some() && (target.is_some() || is_alone);
        MemberReport { member, response, problem, checked, agreement }
    };
    responses.into_iter().map(report).collect()
}

fn agreement(own: u64, hashes: &[u64]) -> Agreement {
    let is_majority =
        |hash: &u64| hashes.iter().filter(|other| *other == hash).count() * 2 > hashes.len();
    match hashes.iter().copied().find(is_majority) {
        _ if hashes.len() < 2 => Agreement::Unknown,
        Some(majority) if majority == own => Agreement::Agrees,
        Some(_) => Agreement::Outvoted,
        None => Agreement::Disputed,
    }
}

fn problem(
    member: &Member,
    health: Health,
    agreement: Agreement,
    target: Option<Position>,
) -> Option<Problem> {
    let differs = match agreement {
        Agreement::Agrees => false,
        Agreement::Unknown => health.outvoted,
        Agreement::Outvoted | Agreement::Disputed => true,
    };
    let problems = [
        (differs, Problem::DataDiffers),
        (health.disk_full, Problem::DiskFull),
        (health.disk_stalled, Problem::DiskStalled),
        // Every member starts without entries, as a learner.
        (health.reverted && !member.is_learner, Problem::Reverted),
        (target.is_some_and(|target| health.applied.index < target.index), Problem::Behind),
    ];
    problems.into_iter().find(|(holds, _)| *holds).map(|(_, problem)| problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Position = Position { index: 10, revision: 5 };

    /// Three healthy members, before `change`.
    fn check(change: impl FnOnce(&mut [Said])) -> Vec<(Option<Problem>, Agreement, bool)> {
        let said = |member_id| Said {
            cluster_id: 7,
            health: Some(Health { member_id, applied: TARGET, hash: Some(1), ..Health::default() }),
            ..Said::default()
        };
        let mut responses = [0, 1, 2].map(said);
        change(&mut responses);
        let member = |id| Member { id, node: Default::default(), is_learner: false };
        let responses = (0..).map(member).zip(responses.map(Ok)).collect();
        let reports = assess(7, responses, Some(TARGET), |_| false);
        reports.iter().map(|report| (report.problem, report.agreement, report.checked)).collect()
    }

    fn health(said: &mut Said) -> &mut Health {
        said.health.as_mut().unwrap()
    }

    #[test]
    fn each_problem_is_attributed_to_its_member() {
        type Change = fn(&mut Said);
        let cases: [(Change, Problem); 7] = [
            (|said| said.cluster_id = 8, Problem::OtherCluster),
            (|said| health(said).member_id = 0, Problem::OtherMember),
            (|said| health(said).hash = Some(2), Problem::DataDiffers),
            (|said| health(said).disk_full = true, Problem::DiskFull),
            (|said| health(said).disk_stalled = true, Problem::DiskStalled),
            (|said| health(said).reverted = true, Problem::Reverted),
            (|said| health(said).applied.index = 9, Problem::Behind),
        ];
        for (change, expected) in cases {
            let reports = check(|all| change(&mut all[2]));
            assert_eq!(reports[..2], [(None, Agreement::Agrees, true); 2], "{expected:?}");
            assert_eq!(reports[2].0, Some(expected));
        }
    }

    #[test]
    fn an_older_release_is_not_checked() {
        assert_eq!(check(|all| all[2].health = None)[2], (None, Agreement::Unknown, false));
        let upgraded_first = check(|all| (all[1].health, all[2].health) = (None, None));
        assert_eq!(upgraded_first[0], (None, Agreement::Unknown, true));
    }

    #[test]
    fn two_members_that_differ_are_both_named() {
        let reports = check(|all| {
            health(&mut all[1]).hash = Some(2);
            *health(&mut all[2]) = Health { witness: true, hash: None, ..*health(&mut all[2]) };
        });
        assert_eq!(reports[..2], [(Some(Problem::DataDiffers), Agreement::Disputed, true); 2]);
        assert_eq!(reports[2], (None, Agreement::Agrees, true));
    }
}
