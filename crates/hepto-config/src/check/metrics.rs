//! `[metrics]`: syntax of the listen address.

use std::net::SocketAddr;

use hepto_diagnostic::diagnostic;

use super::Checker;
use crate::Metrics;
use crate::file::{MetricsSection, Text};

pub(super) fn metrics(file: &MetricsSection, checker: &mut Checker<'_>) -> Metrics {
    let listen = file.listen.as_ref().and_then(|text| address(text, checker));
    Metrics { listen }
}

fn address(text: &Text, checker: &mut Checker<'_>) -> Option<SocketAddr> {
    let written = text.get_ref();
    let address = written.parse::<SocketAddr>().ok();
    let Some(address) = address.filter(|address| address.port() != 0) else {
        return checker.reject(text, diagnostic!(E_METRICS_ADDR, value = written));
    };
    if !address.ip().is_loopback() {
        let diagnostic = diagnostic!(W_METRICS_OPEN, address, port = address.port());
        checker.report_at(text.span(), diagnostic);
    }
    Some(address)
}
