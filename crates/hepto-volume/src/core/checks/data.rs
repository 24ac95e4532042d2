//! Checks that the pods that follow the volumes find all their other data on the target.

use std::path::Path;

use hepto_base::shell::quote;
use hepto_diagnostic::{Diagnostic, diagnostic};
use hepto_kube::storage::{Pod, Template};

use super::{Group, Pods};
use crate::core::uncovered::{self, Uncovered};
use crate::printable::printable;

impl Group<'_> {
    /// Returns the future pods that use the volumes, each with its template.
    pub(super) fn future_users<'p>(&self, pods: &'p Pods) -> Vec<(&'p Template, Pod)> {
        let application = self.volumes[0].volume.application();
        let claims = self.volumes.iter().filter_map(|own| own.volume.claim());
        let mut users = Vec::new();
        for template in pods.scheduler.templates.iter() {
            if template.namespace == application {
                users.extend(
                    template
                        .pods(claims.clone())
                        .into_iter()
                        .map(|pod| (template, pod)),
                );
            }
        }
        users.retain(|(_, pod)| self.is_used_by(pod));
        users
    }

    /// Returns the present and the future pods that use the volumes. A terminating pod does not
    /// count beside its template, which a person may have corrected during an outage.
    fn all_users(&self, pods: &Pods) -> Vec<Pod> {
        let future = self.future_users(pods);
        let has_template = |pod: &Pod| future.iter().any(|(_, next)| next.workload == pod.workload);
        let mut users: Vec<Pod> = self.users_to_replace(pods).into_iter().cloned().collect();
        users.retain(|pod| !pod.is_terminating || !has_template(pod));
        users.extend(future.into_iter().map(|(_, pod)| pod));
        users
    }

    /// Returns the application's data that is not in local-path claims.
    pub fn uncovered(&self, pods: &Pods) -> Vec<Uncovered> {
        let application = self.volumes[0].volume.application();
        uncovered::of_application(
            self.world.view,
            &application,
            &pods.workloads.pods,
            &pods.scheduler,
        )
    }

    /// Returns the ephemeral volumes of the pods that an operation replaces, as `VOLUME of WORKLOAD`.
    pub fn ephemeral_volumes(&self, pods: &Pods, is_rewind: bool) -> Vec<String> {
        let mut names = Vec::new();
        let is_replaced = |pod: &&Pod| self.is_used_by(pod) || (is_rewind && pod.reads_rewind_id);
        for pod in pods.workloads.pods.iter().filter(is_replaced) {
            let volumes = pod.volumes.ephemeral.iter();
            names.extend(volumes.map(|name| format!("{name} of {}", pod.workload)));
        }
        names.sort();
        names.dedup();
        names
    }

    /// Fails if the pods' other data keeps them off every node but the primary.
    pub fn check_nothing_stays(&self, pods: &Pods) -> Result<(), Diagnostic> {
        let nodes = self.world.view.cluster.nodes.keys();
        let others = nodes.filter(|node| *node != self.primary());
        let results = others.map(|node| self.check_data(pods, node));
        results.min_by_key(Result::is_err).unwrap_or(Ok(()))
    }

    /// Checks that the pods need no host path of the primary, whose machine has been replaced.
    pub fn check_no_host_data(&self, pods: &Pods) -> Result<(), Diagnostic> {
        let first = &self.volumes[0].volume;
        for user in self.all_users(pods) {
            let all = uncovered::of_pod(self.world.view, &first.application(), &user);
            if let Some(data) = all.iter().find(|data| data.path.is_some()) {
                return Err(diagnostic!(
                    E_VOLUME_REFUSED::lost_host_path,
                    volume = data.name,
                    node = self.primary(),
                    name = first.name()
                ));
            }
        }
        Ok(())
    }

    /// Checks that the pods have the same data on `node` as on the primary.
    pub fn check_data(&self, pods: &Pods, node: &str) -> Result<(), Diagnostic> {
        if node == self.primary() {
            return Ok(());
        }
        for user in self.all_users(pods) {
            self.check_other_claims(&user, node)?;
            self.check_uncovered(&user, node)?;
        }
        Ok(())
    }

    fn check_other_claims(&self, user: &Pod, target: &str) -> Result<(), Diagnostic> {
        for found in self.others() {
            let Some((claim, node)) = found.volume.claim().zip(found.node.as_deref()) else {
                continue;
            };
            // A claim with backups on a third node can follow in an operation of its own.
            let stays = node == self.primary() || found.policy.interval.is_none();
            if stays && node != target && user.claims.contains(claim) {
                let pod = self.qualified_name(user);
                return Err(diagnostic!(E_VOLUME_REFUSED::left_behind, pod, claim, node));
            }
        }
        Ok(())
    }

    fn check_uncovered(&self, user: &Pod, node: &str) -> Result<(), Diagnostic> {
        let view = self.world.view;
        let application = &self.volumes[0].volume.application();
        for data in uncovered::of_pod(view, application, user) {
            let pod = self.qualified_name(user);
            match (&data.allowed_nodes, &data.path) {
                (Some(nodes), _) if !nodes.contains(node) => {
                    return Err(diagnostic!(
                        E_VOLUME_REFUSED::pinned_volume,
                        pod,
                        volume = data.name,
                        node
                    ));
                }
                // The volumes join data that only the target has.
                (Some(nodes), _) if nodes.len() == 1 => {}
                (_, Some(path)) => {
                    let mut paths = uncovered::portable_paths(view, application);
                    paths.push(path);
                    let paths = quote(Path::new(&printable(paths.join(","))));
                    let path = printable(path);
                    return Err(diagnostic!(
                        E_VOLUME_REFUSED::host_path,
                        pod,
                        path,
                        node,
                        application,
                        paths
                    ));
                }
                (_, None) => {}
            }
        }
        Ok(())
    }
}
