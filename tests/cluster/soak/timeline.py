"""Draws the faults and the availability of a history as SVG."""

from html import escape

from . import applications, availability, checker, safety
from .history import Event, faults, select

WIDTH, LEFT, RIGHT, TOP, ROW_HEIGHT = 960, 130, 24, 60, 20
HOME_COLORS = {"mars": "#0072b2", "venus": "#e69f00", "pluto": "#cc79a7"}
GOOD, BAD, NEUTRAL = "#a6dbc4", "#b2182b", "#555555"
# Start, end, color and tooltip.
Bar = tuple[float, float, str, str]


def rows(events: list[Event], violations: list[checker.Violation]) -> dict[str, list[Bar]]:
    bars: dict[str, list[Bar]] = {}
    for fault in sorted(faults(events), key=lambda fault: fault["kind"]):
        bars.setdefault(fault["kind"], []).append((fault["time"], fault["end"], HOME_COLORS[fault["home"]], fault["home"]))
    bars["notifications"] = [(event["time"], event["time"], NEUTRAL, event["text"]) for event in select(events, "notification")]
    bars["commands"] = [(event["start"], event["time"], NEUTRAL, event["command"]) for event in select(events, "command")]
    for application in applications.with_one_writer(events):
        bars[f"{applications.label(application)}'s home"] = [
            (period["time"], period["end"], HOME_COLORS.get(" ".join(period["homes"]), BAD), " and ".join(period["homes"]))
            for period in safety.writer_periods(events, application)
            if period["homes"]
        ]
    for application, outages in availability.outages_by_application(events).items():
        name = applications.label(application)
        bars[name] = [(events[0]["time"], events[-1]["time"], GOOD, "up")]
        bars[name] += [(start, end, BAD, f"down for {end - start:.0f} s") for start, end in outages]
    samples = select(events, "status")
    bars["cluster status"] = [(first["time"], samples[-1]["time"], GOOD, "healthy") for first in samples[:1]]
    for streak in availability.streaks(samples, lambda status: not availability.reports_health(status)):
        codes = sorted({code for status in streak for code in status["problems"]})
        bars["cluster status"].append((streak[0]["time"], streak[-1]["time"], BAD, ", ".join(codes)))
    bars["announced losses"] = [
        (loss.time, loss.time, NEUTRAL, f"{loss.store}: {len(loss.numbers)}")
        for loss in safety.losses(events)
        if loss.is_announced
    ]
    bars["violations"] = [(violation.time, violation.time, BAD, violation.text) for violation in violations]
    return bars


def draw(events: list[Event], violations: list[checker.Violation]) -> str:
    start, bars = events[0]["time"], rows(events, violations)
    seconds = max(events[-1]["time"] - start, 1)
    scale, bottom = (WIDTH - LEFT - RIGHT) / seconds, TOP + len(bars) * ROW_HEIGHT
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {bottom + 28}" font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="{LEFT}" y="22" font-size="15" font-weight="bold">{escape(checker.title(events))}</text>',
    ]
    for index, (name, color) in enumerate({**HOME_COLORS, "healthy": GOOD, "failing, or two homes": BAD}.items()):
        x = LEFT + 85 * index
        parts.append(f'<rect x="{x}" y="35" width="12" height="12" fill="{color}"/><text x="{x + 17}" y="45">{name}</text>')
    for minute in range(0, int(seconds / 60) + 1, 5 * (int(seconds / 3600) + 1)):
        x = round(LEFT + minute * 60 * scale)
        parts.append(f'<path d="M{x} {TOP - 4}V{bottom}" stroke="#dddddd"/>')
        parts.append(f'<text x="{x}" y="{bottom + 16}" text-anchor="middle">{minute} min</text>')
    for index, (name, row) in enumerate(bars.items()):
        y = TOP + index * ROW_HEIGHT
        parts.append(f'<text x="{LEFT - 8}" y="{y + 11}" text-anchor="end">{name}</text>')
        for first, last, color, tooltip in row:
            box = f'x="{LEFT + (first - start) * scale:.1f}" y="{y}" width="{max((last - first) * scale, 2):.1f}" height="14"'
            parts.append(f'<rect {box} fill="{color}"><title>{escape(tooltip)}</title></rect>')
    return "\n".join([*parts, "</svg>\n"])
