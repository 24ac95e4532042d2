//! `[ingress]`: whether the node accepts visitors.

use hepto_diagnostic::diagnostic;

use super::Checker;
use crate::Ingress;
use crate::file::IngressSection;

pub(super) fn ingress(file: &IngressSection, has_k3s: bool, checker: &mut Checker<'_>) -> Ingress {
    let opt_in = file.enabled.as_ref().filter(|enabled| *enabled.get_ref());
    if let Some(enabled) = opt_in
        && !has_k3s
    {
        checker.report_at(enabled.span(), diagnostic!(W_INGRESS_NO_K3S));
    }
    Ingress {
        enabled: opt_in.is_some(),
    }
}
