//! Collects the node's problems and their fixes for `status`. The problems of k3s are in
//! `workload/k3s_status.rs`.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use hepto_control::state::probation;
use hepto_diagnostic::{Code, Diagnostic, Text, diagnostic, text};
use hepto_mesh::core::{self, Conflict, Notice};
use hepto_mesh_io::driver::Report;
use hepto_net::Tuning;
use hepto_status::format::join_texts;
use hepto_status::{LinkState, UplinkStatus, add_connectivity_problems};
use hepto_tunnel::PeerReport;

use super::EventLoop;
use crate::path_probe::PathMtu;
use crate::pause;
use crate::services::Sections;

/// Routers respond to a solicitation within half a second (RFC 4861 §6.2.6). Duplicate address
/// detection runs both before and after that.
const ROUTER_ADVERTISEMENT_TIMEOUT: Duration = Duration::from_secs(10);

impl EventLoop<'_> {
    /// Returns all current problems. Those of the mesh come from `report`.
    pub(super) fn problems(
        &self,
        report: &Report,
        uplink: &UplinkStatus,
        sections: &Sections,
    ) -> Vec<Diagnostic> {
        let config = self.setup.config;
        let members = &report.core.members;
        let mut problems: Vec<Diagnostic> = self.core.notices().map(Notice::diagnostic).collect();
        problems.extend(report.core.conflicts.iter().map(Conflict::diagnostic));
        let port = config.mesh.port;
        add_connectivity_problems(&mut problems, &report.core, port, self.egress.last());
        problems.extend(mtu_mismatch(members, config.tunnel_mtu()));
        let peers = self.parts.tunnel.peers();
        problems.extend(low_path_mtu(members, &peers, config.network.mtu));
        problems.extend(lost_bursts(members, &peers));
        let interface = &uplink.parent;
        let duplicate =
            |address| diagnostic!(E_NET_ADDR_DUP::duplicate_remains, address, interface);
        problems.extend(self.core.duplicates().iter().map(duplicate));
        let conflicts = self.conflicts.active();
        problems.extend(conflicts.map(|conflict| self.conflict_problem(conflict)));
        problems.extend_from_slice(self.parts.network.diagnostics());
        problems.extend(self.host.resolvers.problem().cloned());
        let lacks_host_link = config.network.host_link
            && config.network.mode != hepto_config::Mode::Nat
            && self.parts.network.host_link().is_none()
            && problems
                .iter()
                .all(|known| known.code() != Code::E_NET_HOST_LINK);
        if lacks_host_link {
            problems.push(diagnostic!(E_NET_HOST_LINK::not_created));
        }
        let limits_error = self.parts.workload.limits_error();
        problems.extend(limits_error.map(hepto_sandbox::Error::diagnostic));
        problems.extend(self.http_server.problems());
        for port in [hepto_rpc::LINE_PORT, hepto_rpc::STREAM_PORT] {
            problems.extend(self.parts.requests.problem(port));
        }
        problems.extend(report.disk.clone());
        problems.extend(self.key_file.problem());
        problems.extend(self.service_problems(report, sections));
        problems.extend(self.parts.cluster_status.problems());
        problems.extend(self.server_settings_problem());
        problems.extend(self.parts.workload.problems(config));
        problems.extend(self.limits.problems());
        problems.extend(self.shaping.problem());
        problems.extend(
            self.parts
                .network
                .tuning()
                .and_then(|tuning| tuning_failure(interface, &tuning)),
        );
        problems.extend(self.setup.rollback_reason.as_ref().map(|reason| {
            let failure = probation::failure(self.setup.state.run_directory());
            rolled_back(reason, failure, self.reload.program(), &config.path)
        }));
        if self.parts.workload.is_drained() {
            problems.push(diagnostic!(W_NODE_DRAINED));
        }
        if let Some(since) = self.parts.workload.paused() {
            problems.push(diagnostic!(W_NODE_PAUSED, time = pause::format_time(since)));
        }
        problems.extend(self.parts.workload.paused_peers());
        let has_ipv6 = self.core.usable().iter().any(IpAddr::is_ipv6);
        if config.network.auto
            && !has_ipv6
            && uplink.state == LinkState::Up
            && self.started.elapsed() > ROUTER_ADVERTISEMENT_TIMEOUT
        {
            problems.push(diagnostic!(W_NET_AUTO, interface));
        }
        problems.extend(self.parent_problems());
        // Skip those that a component has already reported.
        let reported: Vec<Code> = problems.iter().map(Diagnostic::code).collect();
        let missing = self.host.missing.problems().iter().cloned();
        problems.extend(missing.filter(|problem| !reported.contains(&problem.code())));
        for service in self.services.iter() {
            service.drop_consequences(&mut problems);
        }
        let own_name = config.node.name.as_str();
        let for_node = |problem: Diagnostic| problem.for_node(own_name, &config.path);
        problems.into_iter().map(for_node).collect()
    }
}

/// Reports a rolled-back reload: the previous binary runs with its previous config. `failure` is
/// the new binary's error, if it recorded one.
fn rolled_back(
    reason: &str,
    failure: Option<Diagnostic>,
    program: &Path,
    config: &Path,
) -> Diagnostic {
    let program = program.display();
    let config = config.display();
    match failure {
        Some(failure) => {
            let error = failure.message();
            let action = failure.fix_text().cloned();
            let action = action.unwrap_or_else(|| text!(reload_read_log));
            diagnostic!(W_RELOAD_BACK::known_error, reason, error, action, config)
        }
        None => diagnostic!(W_RELOAD_BACK::unknown_error, reason, program),
    }
}

/// One problem for all members whose tunnel MTU differs from this node's.
fn mtu_mismatch(members: &[core::Member], mtu: u16) -> Option<Diagnostic> {
    let different = members
        .iter()
        .filter(|member| member.live && member.mtu != mtu);
    let describe = |member: &core::Member| text!(mtu_of_peer, peer = member.name, mtu = member.mtu);
    let peers = join_texts(different.map(describe))?;
    Some(diagnostic!(W_MESH_MTU, mtu, peers))
}

/// One problem for all members whose path MTU is below `network.mtu`.
fn low_path_mtu(members: &[core::Member], peers: &[PeerReport], mtu: u16) -> Option<Diagnostic> {
    let path = |member: &core::Member| {
        let peer = peers
            .iter()
            .find(|peer| peer.public_key == member.public_key)?;
        let endpoint = peer.endpoint?;
        let path_mtu = PathMtu::Exact(peer.path_mtu?).network_mtu(endpoint.is_ipv6())?;
        (member.live && path_mtu < mtu).then(|| {
            let text = text!(mtu_of_path, path_mtu, peer = member.name, endpoint);
            (path_mtu, text)
        })
    };
    let (mtus, paths): (Vec<u16>, Vec<Text>) = members.iter().filter_map(path).unzip();
    let path_mtu = mtus.into_iter().min()?;
    let paths = join_texts(paths)?;
    Some(diagnostic!(W_MESH_PATH_MTU, mtu, paths, path_mtu))
}

/// One problem for all members to which UDP bursts are lost.
fn lost_bursts(members: &[core::Member], peers: &[PeerReport]) -> Option<Diagnostic> {
    let loses = |member: &&core::Member| {
        let is_affected =
            |peer: &PeerReport| peer.loses_bursts && peer.public_key == member.public_key;
        peers.iter().any(is_affected)
    };
    let names: Vec<&str> = members
        .iter()
        .filter(loses)
        .map(|member| member.name.as_str())
        .collect();
    (!names.is_empty()).then(|| diagnostic!(W_TUNNEL_KERNEL::lost_bursts, peers = names.join(", ")))
}

/// Reports that `network.tune_host` is set but cannot be applied to the interface.
fn tuning_failure(interface: &str, tuning: &Tuning) -> Option<Diagnostic> {
    match tuning {
        Tuning::Absent => Some(diagnostic!(W_NET_TUNE::feature_absent, interface)),
        Tuning::Refused(reason) => {
            Some(diagnostic!(W_NET_TUNE::feature_refused, interface, reason))
        }
        Tuning::Off | Tuning::Owner | Tuning::Unlocked | Tuning::On => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::status_report::tuning;
    use super::*;

    /// Since Linux 5.12 every link has the feature, so no real link can trigger this in a test.
    #[test]
    fn tuning_failure_is_reported() {
        let interface = "eth0";
        let reason = "not today";
        let absent = diagnostic!(W_NET_TUNE::feature_absent, interface);
        let refused = diagnostic!(W_NET_TUNE::feature_refused, interface, reason);
        for (state, text, problem) in [
            (Tuning::Absent, "absent", absent),
            (Tuning::Refused(reason.into()), "refused", refused),
        ] {
            assert_eq!(tuning(&state), text);
            assert_eq!(tuning_failure(interface, &state), Some(problem));
        }
        for state in [Tuning::Off, Tuning::Owner, Tuning::Unlocked, Tuning::On] {
            assert!(tuning_failure("eth0", &state).is_none());
        }
    }
}
