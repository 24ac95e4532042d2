//! The history section: the last 24 hours as a timeline and as a list of incidents.

use std::time::Duration;

use super::html_escaping::{Markup, tag};
use super::language::{Language, fill};
use crate::report::{QUARTER, QUARTERS, SpanState, SpanStatus};

/// The timeline's width, in quarters of an hour.
const QUARTERS_PER_DAY: u64 = QUARTERS as u64;
/// Maximum number of incidents to list, latest first. The timeline shows all of them.
const MAX_INCIDENTS: usize = 4;

/// Renders the body of the section.
pub fn history(spans: &[SpanStatus], language: Language) -> Markup {
    let strings = language.strings();
    let items: Vec<Markup> = incidents(spans, language)
        .into_iter()
        .map(|line| tag("li", &[], line))
        .collect();
    let axis = [
        tag("span", &[], strings.day_ago),
        tag("span", &[], strings.now),
    ];
    [
        timeline(spans),
        tag("p", &[("class", "axis"), ("aria-hidden", "true")], axis),
        tag("ul", &[("class", "plain")], items),
    ]
    .into()
}

/// Renders the timeline. Incidents are taller than healthy spans, so it is readable without colour
/// vision.
fn timeline(spans: &[SpanStatus]) -> Markup {
    let quarters = |span: &SpanStatus| span.for_s.0 / QUARTER.as_secs();
    let known: u64 = spans.iter().map(quarters).sum();
    let mut from = QUARTERS_PER_DAY.saturating_sub(known);
    let part = |span: &SpanStatus| {
        let (class, height) = match span.state {
            SpanState::Healthy => ("good", 8),
            SpanState::Off => ("off", 2),
            SpanState::Paused => ("rest", 8),
            SpanState::NotReady | SpanState::Disconnected => ("bad", 28),
        };
        let width = quarters(span);
        let geometry = [from, 28 - height, width, height].map(|number| number.to_string());
        from += width;
        let [x, y, width, height] = &geometry;
        let attributes = [
            ("class", class),
            ("x", x.as_str()),
            ("y", y.as_str()),
            ("width", width.as_str()),
            ("height", height.as_str()),
        ];
        tag("rect", &attributes, "")
    };
    let parts: Vec<Markup> = spans.iter().map(part).collect();
    let attributes = [
        ("class", "strip"),
        ("viewBox", "0 0 96 28"),
        ("preserveAspectRatio", "none"),
        ("aria-hidden", "true"),
    ];
    tag("svg", &attributes, parts)
}

/// Describes the incidents, latest first.
fn incidents(spans: &[SpanStatus], language: Language) -> Vec<String> {
    let strings = language.strings();
    let known: Duration = spans.iter().map(|span| span.for_s.duration()).sum();
    let mut ago = Duration::ZERO;
    let mut lines = Vec::new();
    for span in spans.iter().rev() {
        let until = ago;
        ago += span.for_s.duration();
        let label = match span.state {
            SpanState::Healthy => continue,
            SpanState::Off => strings.was_off,
            SpanState::Paused => strings.was_paused,
            SpanState::NotReady => strings.was_not_ready,
            SpanState::Disconnected => strings.was_cut_off,
        };
        let lasted = language.duration(span.for_s);
        lines.push(match until {
            Duration::ZERO => fill(strings.lasts, &[&label, &lasted]),
            _ => fill(
                strings.lasted,
                &[&label, &lasted, &language.duration(until)],
            ),
        });
    }
    lines.truncate(MAX_INCIDENTS);
    if lines.is_empty() {
        lines.push(match known >= Duration::from_hours(24) {
            true => strings.always_healthy.to_owned(),
            false => fill(strings.healthy_for, &[&language.duration(known)]),
        });
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe(spans: &[(SpanState, u64)]) -> String {
        incidents(&crate::page::tests::spans(spans), Language::English)
            .join("; ")
            .replace('\u{a0}', " ")
    }

    #[test]
    fn lists_incidents_latest_first() {
        use SpanState::{Disconnected, Healthy, NotReady, Off};
        assert_eq!(describe(&[(Healthy, 96)]), "Healthy the whole time.");
        assert_eq!(
            describe(&[(Healthy, 8)]),
            "Healthy since the first check, 2 hours ago."
        );
        assert_eq!(
            describe(&[
                (Healthy, 40),
                (Off, 8),
                (Healthy, 16),
                (Disconnected, 2),
                (Healthy, 4),
                (NotReady, 1)
            ]),
            "Not ready for 15 minutes now; No other node reachable for 30 minutes, 1 hour ago; Off for 2 hours, 5 hours ago"
        );
    }
}
