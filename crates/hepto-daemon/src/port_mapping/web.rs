//! Explains why the router has not opened an ingress node's web ports.

use std::net::IpAddr;

use hepto_config::{Config, Mode};
use hepto_diagnostic::{Diagnostic, diagnostic, text};
use hepto_portmap::{Conflict, Outcome, State, WebOutcome};

/// The settings that the explanations depend on.
#[derive(Clone, Copy)]
pub struct Settings {
    mesh_port: u16,
    mode: Mode,
}

impl Settings {
    pub fn new(config: &Config) -> Self {
        Settings {
            mesh_port: config.mesh.port,
            mode: config.network.mode,
        }
    }
}

/// Returns at most one problem per local address, because one fix covers both ports.
pub fn problems(
    outcomes: &[WebOutcome],
    mesh: &[Outcome],
    settings: Settings,
) -> Vec<(IpAddr, Diagnostic)> {
    let mut problems: Vec<(IpAddr, Diagnostic)> = Vec::new();
    for web in outcomes {
        let address = web.outcome.route.own;
        if problems.iter().all(|(known, _)| *known != address) {
            let problem =
                port_range(web, mesh, settings.mesh_port).or_else(|| problem(web, settings.mode));
            problems.extend(problem.map(|problem| (address, problem)));
        }
    }
    problems
}

/// Attributes a refusal to a shared IPv4 address if the mesh's port suggests one too.
fn port_range(web: &WebOutcome, mesh: &[Outcome], mesh_port: u16) -> Option<Diagnostic> {
    let is_refused = match &web.outcome.state {
        State::Refused { .. } => true,
        State::Unavailable { conflict, .. } => {
            matches!(conflict, Conflict::OtherPort(_) | Conflict::Unspecified)
        }
        _ => false,
    };
    let route = web.outcome.route;
    let mesh = mesh.iter().find(|outcome| outcome.route == route)?;
    let external_port = mesh.port_in_other_range(mesh_port)?;
    is_refused.then(|| {
        diagnostic!(
            W_PORT_CLOSED::port_range,
            router = route.router,
            port = web.port,
            external_port,
            address = route.own
        )
    })
}

/// Extends the advice to open the ports by hand with the cases in which that fails.
fn with_caveats(problem: Diagnostic, address: IpAddr, mode: Mode) -> Diagnostic {
    let mut fix = problem.fix_text().cloned();
    if address.is_ipv4() {
        fix = fix.map(|fix| text!(port_range_fix, fix));
    }
    if mode == Mode::Ipvlan {
        fix = fix.map(|fix| text!(port_ipvlan_fix, fix));
    }
    problem.with_fix(fix)
}

fn problem(WebOutcome { port, outcome }: &WebOutcome, mode: Mode) -> Option<Diagnostic> {
    let address = outcome.route.own;
    let router = outcome.route.router;
    let manual = |problem| with_caveats(problem, address, mode);
    Some(match &outcome.state {
        State::Pending => return None,
        State::Mapped { .. } if !outcome.is_double_nat() => return None,
        State::Mapped { .. } | State::NoPublicAddress { .. } => {
            diagnostic!(W_PORT_CLOSED::double_nat, router)
        }
        State::Refused { reason, .. } => manual(diagnostic!(
            W_PORT_CLOSED::refused,
            router,
            port,
            reason,
            address
        )),
        State::Unsupported => manual(diagnostic!(W_PORT_CLOSED::unsupported, router, address)),
        State::Unavailable { conflict, .. } => match conflict {
            Conflict::Node(node) => diagnostic!(W_PORT_CONFLICT::node, router, port, node),
            Conflict::Device(device) => diagnostic!(W_PORT_CONFLICT::device, router, port, device),
            Conflict::OtherPort(offered) => manual(diagnostic!(
                W_PORT_CONFLICT::other_port,
                router,
                offered,
                port,
                address
            )),
            Conflict::Unspecified => manual(diagnostic!(
                W_PORT_CONFLICT::unspecified,
                router,
                port,
                address
            )),
        },
    })
}

#[cfg(test)]
mod tests {
    use hepto_diagnostic::Code;
    use hepto_portmap::{Protocol, Route};

    use super::*;

    fn explain(http: State, https: State, external_port: u16, mode: Mode) -> Vec<Diagnostic> {
        let route = Route {
            own: [192, 168, 1, 2].into(),
            router: [192, 168, 1, 1].into(),
            link: 0,
        };
        let outcomes = [(80, http), (443, https)].map(|(port, state)| WebOutcome {
            port,
            outcome: Outcome { route, state },
        });
        let state = State::Mapped {
            protocol: Protocol::Upnp,
            external: ([203, 0, 113, 5], external_port).into(),
        };
        let settings = Settings {
            mesh_port: 51820,
            mode,
        };
        let problems = problems(&outcomes, &[Outcome { route, state }], settings);
        problems.into_iter().map(|(_, problem)| problem).collect()
    }

    fn codes(http: State, https: State) -> Vec<Code> {
        let problems = explain(http, https, 51820, Mode::Macvlan);
        problems.iter().map(Diagnostic::code).collect()
    }

    #[test]
    fn port_range_needs_a_distant_mesh_port_and_no_known_conflict() {
        let device = Conflict::Device([192, 168, 1, 9].into());
        for (conflict, external_port, code) in [
            (Conflict::Unspecified, 19052, Code::W_PORT_CLOSED),
            (Conflict::Unspecified, 51821, Code::W_PORT_CONFLICT),
            (Conflict::Unspecified, 2668, Code::W_PORT_CONFLICT),
            (device, 19052, Code::W_PORT_CONFLICT),
        ] {
            let protocol = Protocol::Upnp;
            let http = State::Unavailable { protocol, conflict };
            let problems = explain(http, State::Pending, external_port, Mode::Nat);
            assert_eq!(problems[0].code(), code, "{external_port}");
        }
    }

    #[test]
    fn macvlan_is_suggested_only_instead_of_ipvlan() {
        for mode in [Mode::Ipvlan, Mode::Macvlan, Mode::Nat] {
            let fix = explain(State::Unsupported, State::Pending, 51820, mode)[0].fix_or_default();
            assert_eq!(fix.contains("macvlan"), mode == Mode::Ipvlan, "{fix}");
            assert!(fix.contains("full-stack"), "{fix}");
        }
    }

    #[test]
    fn each_address_has_at_most_one_problem() {
        let protocol = Protocol::Upnp;
        let mapped = |address: [u8; 4]| State::Mapped {
            protocol,
            external: (address, 80).into(),
        };
        let public = mapped([203, 0, 113, 5]);
        let cgnat = mapped([100, 64, 0, 5]);
        let conflict = Conflict::Unspecified;
        let taken = State::Unavailable { protocol, conflict };
        assert_eq!(codes(public.clone(), State::Pending), []);
        assert_eq!(codes(public, taken), [Code::W_PORT_CONFLICT]);
        assert_eq!(codes(cgnat.clone(), cgnat), [Code::W_PORT_CLOSED]);
        assert_eq!(
            codes(State::Unsupported, State::Unsupported),
            [Code::W_PORT_CLOSED]
        );
    }
}
