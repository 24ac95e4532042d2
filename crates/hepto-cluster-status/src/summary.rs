//! What a node reports about itself, and the checks that such a report passes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use hepto_base::Seconds;
use hepto_diagnostic::{Code, Details, Diagnostic, Role, Rules, Scope, Text};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::inventory::Inventory;

const MAX_SUMMARY_BYTES: usize = 512 << 10;
const MAX_PROBLEMS: usize = 512;
/// For the texts and details of all problems. The rest of a summary is for the inventory.
const MAX_PROBLEM_BYTES: usize = 224 << 10;
const MAX_TEXT_BYTES: usize = 1000;
/// Enough for the names of all applications.
const MAX_DETAILS_BYTES: usize = 4096;
/// The roles that name an application or a part of it, the most specific first.
pub const APPLICATION_ROLES: [Role; 4] = [Role::Site, Role::Workload, Role::Claim, Role::Namespace];

/// A node's report about itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Summary {
    /// The version of hepto-node.
    pub version: String,
    /// Whether everything that it is configured to run is ready.
    pub ready: bool,
    /// Whether its owner has paused it.
    pub paused: bool,
    /// On a member of etcd, the masters that have a vote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub voters: Option<Vec<String>>,
    /// Whether the cluster's DNS names send visitors to it.
    pub ingress_active: bool,
    /// Whether it would take over those names.
    pub ingress_standby: bool,
    /// On a master, the nodes that have confirmed a copy of its latest snapshot.
    pub snapshot_on: Vec<String>,
    /// Whether it stores a master snapshot.
    pub has_snapshot: bool,
    /// The age in seconds of the newest backup that it stores, by volume.
    pub backups: BTreeMap<String, Seconds>,
    /// On a master, the seconds since the last complete `volume pull`.
    pub last_pull_age_s: Option<Seconds>,
    /// The members that it cannot reach.
    pub unreachable: Vec<String>,
    /// The relay for each member that it cannot reach directly.
    pub relays: BTreeMap<String, String>,
    /// At most 512 problems, hints last.
    pub problems: Vec<Problem>,
    /// How many more it has. Absent if its release reports only 12 problems for each code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub omitted_problems: Option<usize>,
    /// Present and `true` if its release gives problems their subjects.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_subjects: bool,
    /// Present and `true` on a master while a failover is in progress.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub failing_over: bool,
    /// Only masters send it. A `ClusterStatus` has the newest one in a field of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub inventory: Option<Inventory>,
}

impl Summary {
    /// Parses and sanitizes a summary. Returns `None` if it is malformed or too large.
    pub fn decode(json: &str) -> Option<Summary> {
        let json = (json.len() <= MAX_SUMMARY_BYTES).then(|| printable(json))?;
        let mut summary: Summary = serde_json::from_slice(json.as_bytes()).ok()?;
        summary.limit_problems();
        Some(summary)
    }

    /// The codes take turns, so that many late backups do not displace a full disk.
    pub(crate) fn limit_problems(&mut self) {
        let total = self.problems.len();
        let mut counts = BTreeMap::<String, usize>::new();
        let mut ranked = Vec::new();
        for (index, problem) in self.problems.drain(..).enumerate() {
            let turn = counts.entry(problem.code.clone()).or_default();
            *turn += 1;
            ranked.push((*turn, index, problem));
        }
        ranked.sort_by_key(|(turn, _, problem)| (*turn, problem.hint));
        ranked.truncate(MAX_PROBLEMS);
        let mut bytes = 0;
        ranked.retain_mut(|(_, _, problem)| {
            for text in problem.texts_mut() {
                text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
                bytes += text.len();
            }
            bytes += problem.limit_details();
            bytes <= MAX_PROBLEM_BYTES
        });
        ranked.sort_by_key(|(_, index, problem)| (problem.hint, *index));
        self.problems = ranked.into_iter().map(|(_, _, problem)| problem).collect();
        if let Some(omitted) = &mut self.omitted_problems {
            *omitted = omitted.saturating_add(total - self.problems.len());
        }
    }

    /// Hashes what is worth sending at once. It omits what changes in a healthy cluster, and what
    /// changes on all nodes together when one goes offline.
    pub(crate) fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.version, self.ready, self.paused, self.has_snapshot).hash(&mut hasher);
        (self.ingress_active, self.ingress_standby, self.failing_over).hash(&mut hasher);
        self.voters.hash(&mut hasher);
        // These hints cause a notification.
        let sent = [Code::W_NOTIFY_SENDERS, Code::W_VOLUME_FAILED_OVER].map(|code| code.as_str());
        let is_urgent = |problem: &&Problem| !problem.hint || sent.contains(&&*problem.code);
        let problems = self.problems.iter().filter(is_urgent);
        for problem in problems {
            problem.without_numbers().hash(&mut hasher);
            (problem.identity(), &problem.details.variant).hash(&mut hasher);
        }
        self.has_subjects.hash(&mut hasher);
        let inventory = self.inventory.clone();
        inventory.map(Inventory::without_times).hash(&mut hasher);
        hasher.finish()
    }
}

/// Replaces control characters and bidirectional overrides. Working on the JSON text
/// covers every string and key. Senders use `\u` only for control characters.
fn printable(json: &str) -> String {
    let mut output = String::with_capacity(json.len());
    let mut input = json.chars();
    while let Some(character) = input.next() {
        match character {
            '\\' => match input.next() {
                Some(escaped @ ('"' | '\\' | '/')) => output.extend(['\\', escaped]),
                Some('u') => output.extend(input.nth(3).map(|_| ' ')),
                _ => output.push(' '),
            },
            _ => output.push(character),
        }
    }
    hepto_base::plain_text(&output)
}

/// A message in both languages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Problem {
    /// The message code, which is stable across versions.
    pub code: String,
    /// Whether the condition may be intended and permanent.
    pub hint: bool,
    /// The description.
    pub what: String,
    /// The suggested fix.
    pub fix: Option<String>,
    /// The description in French.
    pub what_fr: Option<String>,
    /// The fix in French.
    pub fix_fr: Option<String>,
    /// The variant, the subjects and the causes.
    #[serde(flatten)]
    pub details: Details,
    /// Present and `true` if other nodes may report the same problem.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cluster_wide: bool,
}

impl Problem {
    /// Returns its code and its texts.
    pub fn texts_mut(&mut self) -> impl Iterator<Item = &mut String> {
        let optional = [&mut self.fix, &mut self.what_fr, &mut self.fix_fr];
        optional
            .into_iter()
            .flatten()
            .chain([&mut self.code, &mut self.what])
    }

    /// Whether it has this code.
    pub fn has_code(&self, code: Code) -> bool {
        self.code == code.as_str()
    }

    /// Truncates its details, and returns their size.
    pub fn limit_details(&mut self) -> usize {
        self.details.truncate(MAX_DETAILS_BYTES)
    }

    /// Returns its attributes in this release's catalog.
    pub fn rules(&self) -> Rules {
        Rules::of(&self.code, self.details.variant.as_deref())
    }

    /// Whether it concerns an application, and not the node that noticed it.
    pub fn is_about_application(&self) -> bool {
        self.rules().scope == Scope::Application
    }

    /// Returns the site, workload, volume or application that it is about.
    pub fn subject(&self) -> Option<&str> {
        let mut roles = APPLICATION_ROLES.into_iter();
        roles.find_map(|role| self.details.name(role))
    }

    /// Identifies the problem while it lasts: its code and subjects. Returns `None` if an earlier
    /// release has reported it.
    pub fn identity(&self) -> Option<String> {
        let subjects = self.details.subjects.as_ref()?;
        Some(self.code.clone() + &subjects.identity())
    }

    /// Whether both read the same, or two nodes describe one problem of an application.
    pub(crate) fn is_same(&self, other: &Problem) -> bool {
        self.code == other.code
            && (self.what == other.what
                || (self.details.subjects.is_some()
                    && self.details == other.details
                    && self.is_about_application()))
    }

    /// Returns its code and text, without the numbers and units that change while it lasts.
    pub fn without_numbers(&self) -> String {
        let mut key = self.code.clone();
        let mut follows_number = false;
        for word in self.what.split(' ') {
            let is_number = word.contains(char::is_numeric) && !word.contains(char::is_alphabetic);
            let is_unit = follows_number && word.trim_end_matches([',', ':', ';', ')']).len() <= 3;
            if !is_number && !is_unit {
                key.extend([" ", word]);
            }
            follows_number = is_number;
        }
        key
    }
}

impl From<&Diagnostic> for Problem {
    fn from(diagnostic: &Diagnostic) -> Problem {
        let french = |text: &Text| Some(text.french()?.text);
        let details = diagnostic.details().clone();
        let rules = Rules::of(diagnostic.code().as_str(), None);
        Problem {
            code: diagnostic.code().to_string(),
            // As for `status --check --strict`, a volume without a backup node counts.
            hint: diagnostic.code().is_hint() && diagnostic.code() != Code::W_VOLUME_NO_SPACE,
            what: diagnostic.message(),
            fix: diagnostic.fix(),
            what_fr: french(diagnostic.message_text()),
            fix_fr: diagnostic.fix_text().and_then(french),
            cluster_wide: details.subjects.is_some() && rules.scope != Scope::Node,
            details,
        }
    }
}
