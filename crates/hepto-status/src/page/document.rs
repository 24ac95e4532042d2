//! What both pages share: the head, the navigation and the footer.

use hepto_cluster_status::MAX_ROWS;

use super::html_escaping::{Markup, tag, void};
use super::language::{Language, fill};

pub const STYLE: &str = include_str!("page.css");

/// The frame of a page.
pub struct Document<'a> {
    pub path: &'a str,
    pub title: String,
    /// The CSS class of the headline.
    pub class: &'a str,
    pub node: &'a str,
    pub cluster: &'a str,
    pub language: Language,
}

impl Document<'_> {
    /// Renders the complete HTML document.
    pub fn html(&self, main: Vec<Markup>) -> String {
        let code = self.language.code();
        // Without a URL, the cluster page would stop reloading once a home is selected.
        let refresh = match self.path {
            "/" => "60".into(),
            path => format!("60; url={path}?lang={code}"),
        };
        let meta = |name, content| void("meta", &[("name", name), ("content", content)]);
        let head = [
            void("meta", &[("charset", "utf-8")]),
            meta("viewport", "width=device-width"),
            meta("color-scheme", "light dark"),
            void("meta", &[("http-equiv", "refresh"), ("content", &refresh)]),
            void("link", &[("rel", "icon"), ("href", &icon(self.class))]),
            tag("title", &[], &*self.title),
            tag("style", &[], Markup::trusted(STYLE)),
        ];
        let version = concat!("hepto-node ", env!("CARGO_PKG_VERSION"));
        let footer = [self.language.strings().footer, version].map(|text| tag("p", &[], text));
        let body = [
            self.header(),
            tag("main", &[], main),
            tag("footer", &[], footer),
        ];
        let parts = [tag("head", &[], head), tag("body", &[], body)];
        let html = tag("html", &[("lang", code)], parts);
        format!("<!doctype html>\n{}\n", html.as_str())
    }

    /// Renders the node and cluster names, and the links to the other languages and pages.
    fn header(&self) -> Markup {
        let strings = self.language.strings();
        let mut header = vec![tag(
            "p",
            &[],
            fill(strings.member, &[&self.node, &self.cluster]),
        )];
        for other in Language::ALL
            .into_iter()
            .filter(|other| *other != self.language)
        {
            let code = other.code();
            let address = format!("?lang={}", other.code());
            let attributes = [("href", &*address), ("lang", code), ("hreflang", code)];
            header.push(tag("a", &attributes, other.name()));
        }
        let link = |(path, name): (&str, &str)| {
            let address = format!("{path}?lang={}", self.language.code());
            let current = if path == self.path { "page" } else { "false" };
            tag("a", &[("href", &address), ("aria-current", current)], name)
        };
        let pages = [
            ("/", strings.this_node),
            ("/cluster", strings.whole_cluster),
        ];
        [tag("header", &[], header), tag("nav", &[], pages.map(link))].into()
    }
}

/// Renders a section with its heading.
pub fn section(title: &str, content: Markup) -> Markup {
    tag("section", &[], [tag("h2", &[], title), content])
}

/// Renders a table with a header for each column.
pub fn table(headers: &[&str], rows: Vec<Markup>) -> Markup {
    let header = |text: &&str| tag("th", &[("scope", "col")], *text);
    let head = tag("tr", &[], headers.iter().map(header).collect::<Vec<_>>());
    tag(
        "table",
        &[],
        [tag("thead", &[], head), tag("tbody", &[], rows)],
    )
}

/// Returns the favicon: a dot in the headline's colour, so that the browser tab shows the health.
fn icon(class: &str) -> String {
    let colour = match class {
        "good" => "2e8b57",
        "rest" => "6b7a90",
        _ => "c2452d",
    };
    format!(
        "data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'%3E\
         %3Ccircle cx='8' cy='8' r='7' fill='%23{colour}'/%3E%3C/svg%3E"
    )
}

/// Renders content that one click reveals.
pub fn collapsed(title: &str, count: usize, content: Markup) -> Markup {
    let summary = tag("summary", &[], format!("{title} ({count})"));
    tag("details", &[], [summary, content])
}

/// Renders rows, each with whether it is healthy. Of many rows, only a few unhealthy ones stay visible.
pub fn summarized_table(headers: &[&str], rows: Vec<(Markup, bool)>, language: Language) -> Markup {
    let render =
        |rows: Vec<(Markup, bool)>| table(headers, rows.into_iter().map(|(row, _)| row).collect());
    if rows.len() <= MAX_ROWS {
        return render(rows);
    }
    let strings = language.strings();
    let (healthy, unhealthy): (Vec<_>, Vec<_>) =
        rows.into_iter().partition(|(_, is_healthy)| *is_healthy);
    let mut parts = Vec::new();
    if unhealthy.len() > MAX_ROWS {
        parts.push(collapsed(
            strings.unhealthy_rows,
            unhealthy.len(),
            render(unhealthy),
        ));
    } else if !unhealthy.is_empty() {
        parts.push(render(unhealthy));
    }
    if !healthy.is_empty() {
        parts.push(collapsed(
            strings.healthy_rows,
            healthy.len(),
            render(healthy),
        ));
    }
    parts.into()
}
