use super::*;
use crate::echo::Way;

const FULL: u16 = 1400;
const TICK: Duration = Duration::from_millis(250);
const MINUTE: Duration = Duration::from_secs(60);

/// A line that carries so many bytes at once, and the time on it.
struct Line {
    carries: u16,
    /// Of so many requests, one is lost.
    loses: Option<usize>,
    now: Instant,
    /// Lengths that were asked for.
    asked: Vec<u16>,
}

impl Line {
    fn new(carries: u16) -> Line {
        Line {
            carries,
            loses: None,
            now: Instant::now(),
            asked: Vec::new(),
        }
    }

    /// Ticks for `time`, each answer within one. Returns how often something was asked.
    fn run(&mut self, path: &mut PathMtu, time: Duration) -> usize {
        let before = self.asked.len();
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.now += TICK;
            let Some(Question { number, size }) = path.tick(FULL, self.now) else {
                continue;
            };
            self.asked.push(size);
            let lost = self
                .loses
                .is_some_and(|one| self.asked.len().is_multiple_of(one));
            if size <= self.carries && !lost {
                path.look(&answer(number, LONG_REQUEST));
            }
            path.look(&answer(number, SHORT_REQUEST));
        }
        self.asked.len() - before
    }
}

/// The answer to a request: the request with another type.
fn answer(number: u8, kind: u8) -> Vec<u8> {
    let peer = "10.44.0.2/32".parse().expect("a network");
    let way = Way::between(&[[10, 44, 0, 1].into()], &[peer]).expect("both are of one family");
    let mut packet = vec![0; echo::SHORTEST];
    way.request([number, kind], &mut packet);
    packet[20] = 0;
    packet
}

fn remote(v6: bool) -> SocketAddr {
    let address = if v6 { "[2001:db8::1]:1" } else { "192.0.2.1:1" };
    address.parse().expect("an address")
}

#[test]
fn a_path_that_carries_all_is_asked_once_and_again_while_it_carries_long_packets() {
    let (mut path, mut line) = (PathMtu::default(), Line::new(1500));
    assert_eq!(line.run(&mut path, 10 * MINUTE), 1);
    assert_eq!(
        (path.found(), path.longest(remote(true))),
        (None, usize::MAX)
    );
    path.carries_long();
    assert_eq!(line.run(&mut path, 10 * MINUTE), 1);
    path.doubt();
    assert_eq!(line.run(&mut path, 10 * MINUTE), 1);
    assert_eq!(line.asked, [FULL; 3]);
    for _ in 0..240 {
        path.carries_long();
        line.run(&mut path, TICK);
    }
    assert!(
        (10..=13).contains(&(line.asked.len() - 3)),
        "in a minute: {:?}",
        line.asked
    );
}

#[test]
fn whatever_a_path_carries_is_found() {
    for carries in (1280..=1400).step_by(7) {
        let (mut path, mut line) = (PathMtu::default(), Line::new(carries));
        line.run(&mut path, Duration::from_secs(20));
        assert_eq!(path.found(), (carries < FULL).then_some(carries));
        assert!(path.is_settled() && !path.is_open());
    }
}

#[test]
fn a_path_that_shrinks_is_noticed_within_seconds_and_one_that_grows_within_minutes() {
    let (mut path, mut line) = (PathMtu::default(), Line::new(1500));
    line.run(&mut path, MINUTE);
    for carries in [1390, 1300, 1280] {
        line.carries = carries;
        path.carries_long();
        line.run(&mut path, Duration::from_millis(1250));
        assert_eq!(
            path.longest(remote(true)),
            SHORT,
            "what always passes, until more is known"
        );
        assert!(!path.is_settled());
        line.run(&mut path, Duration::from_secs(20));
        let least = usize::from(carries) - 60;
        assert_eq!(
            (path.found(), path.longest(remote(false))),
            (Some(carries), least)
        );
    }
    assert_eq!(line.run(&mut path, 5 * MINUTE), 0, "it rests");
    line.carries = 1350;
    line.run(&mut path, 10 * MINUTE);
    assert_eq!(path.found(), Some(1350));
    line.carries = 1500;
    line.run(&mut path, 11 * MINUTE);
    assert_eq!(path.found(), None);
}

#[test]
fn a_lossy_line_is_not_a_narrow_one() {
    let (mut path, mut line) = (PathMtu::default(), Line::new(1500));
    line.loses = Some(2);
    for _ in 0..100 {
        path.carries_long();
        line.run(&mut path, Duration::from_secs(6));
        assert_eq!(path.longest(remote(true)), usize::MAX);
    }
}

#[test]
fn a_peer_that_answers_nothing_says_nothing() {
    let (mut path, mut now, mut asked) = (PathMtu::default(), Instant::now(), 0);
    for _ in 0..2400 {
        now += TICK;
        asked += u8::from(path.tick(FULL, now).is_some());
    }
    assert_eq!(
        (asked, path.found(), path.is_settled()),
        (ROUNDS, None, true)
    );
}

#[test]
fn one_that_falls_silent_half_way_is_asked_again() {
    let (mut path, mut line) = (PathMtu::default(), Line::new(1372));
    line.run(&mut path, Duration::from_millis(1500));
    assert!(path.is_open() && !path.is_settled());
    for _ in 0..20 {
        line.now += TICK;
        path.tick(FULL, line.now);
    }
    line.run(&mut path, Duration::from_secs(30));
    assert_eq!(path.found(), Some(1372));
}

#[test]
fn a_lower_mtu_of_the_tunnel_needs_no_other_path() {
    let (mut path, mut line) = (PathMtu::default(), Line::new(1372));
    line.run(&mut path, MINUTE);
    assert_eq!(path.found(), Some(1372));
    path.tick(1372, line.now);
    assert_eq!(
        (path.found(), path.longest(remote(true))),
        (None, usize::MAX)
    );
}
