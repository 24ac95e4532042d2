//! Builds the membership state that an operator's command requests before it signs a statement.

use hepto_base::Timestamp;
use hepto_membership::requests::MembershipState;
use hepto_mesh::core::Report;
use hepto_mesh::identity::format_fingerprint;
use hepto_status::NodeList;

use super::EventLoop;
use super::join_addresses::join_addresses;

impl EventLoop<'_> {
    /// Combines the mesh report with the config.
    pub(super) fn membership_state(&self, report: &Report) -> MembershipState {
        let cluster = &self.setup.config.cluster;
        MembershipState {
            list: NodeList::of(report, &cluster.masters, Timestamp::now()),
            facts: report.facts.clone(),
            is_operator: report.is_operator,
            operator: cluster.operator.as_ref().map(format_fingerprint),
            addresses: join_addresses(report),
            enforcement: report
                .members
                .iter()
                .map(|member| (member.name.to_string(), member.enforcement))
                .collect(),
            is_revoked: report.is_revoked,
            needs_key_file: report
                .applicants
                .iter()
                .filter(|applicant| applicant.needs_key_file)
                .map(|applicant| applicant.name.to_string())
                .collect(),
        }
    }
}
