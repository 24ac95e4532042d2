//! Routers that have only a range of their address's ports.

use super::*;

#[test]
fn upnp_finds_a_port_in_each_quarter_whatever_the_error_code() {
    let cases = [
        (60, 0, 718, 2668),
        (61, 1, 402, 19052),
        (62, 2, 606, 35436),
        (63, 3, 606, PORT),
    ];
    for (number, quarter, error, expected) in cases {
        let router = Router::start(number, Behavior::PortRange { quarter, error });
        let mapper = router.mapper(true);
        expect_states(&mapper, &[mapped(Protocol::Upnp, expected)]);
        assert_eq!(router.table(), [(expected, PORT)]);
        let detected = mapper.outcomes()[0].port_in_other_range(PORT);
        assert_eq!(detected.is_some(), [1, 2].contains(&quarter));
        stop(mapper);
        assert_eq!(router.table(), []);
    }
}

#[test]
fn second_node_in_a_range_gets_the_next_port() {
    let router = Router::start(
        64,
        Behavior::PortRange {
            quarter: 1,
            error: 606,
        },
    );
    let other = ("192.168.1.9".to_owned(), PORT);
    router.table.lock().unwrap().insert(19052, other);
    let mapper = router.mapper(true);
    expect_states(&mapper, &[mapped(Protocol::Upnp, 19053)]);
    stop(mapper);
}
