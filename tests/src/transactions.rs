//! Checks the numbered transactions that test applications write to their volumes.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A line of the form `NUMBER NODE UNIX_MICROSECONDS`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    /// Counts from 1.
    pub number: usize,
    /// The node on which the application ran.
    pub node: String,
    /// When it was written.
    pub time: SystemTime,
}

/// A sequence of transactions: the contents of a volume, or what an application has acknowledged.
#[derive(Debug, Clone, Default)]
pub struct Transactions(pub Vec<Transaction>);

impl Transactions {
    /// Parses one transaction per line. An incomplete last line is still being written.
    ///
    /// # Errors
    /// The first invalid line.
    pub fn parse(text: &str) -> Result<Transactions, String> {
        let parse = |line: &str| {
            let [number, node, micros] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                return None;
            };
            Some(Transaction {
                number: number.parse().ok()?,
                node: node.to_owned(),
                time: UNIX_EPOCH + Duration::from_micros(micros.parse().ok()?),
            })
        };
        let lines = text
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'));
        let parsed = lines.map(|line| parse(line).ok_or(format!("invalid transaction {line:?}")));
        parsed.collect::<Result<_, _>>().map(Transactions)
    }

    /// Merges the files that exist, in the order of time.
    ///
    /// # Panics
    /// If a file has an invalid line.
    pub fn merge(files: impl IntoIterator<Item = impl AsRef<Path>>) -> Transactions {
        let mut all = Vec::new();
        for text in files.into_iter().flat_map(fs::read_to_string) {
            all.extend(Transactions::parse(&text).expect("valid transactions").0);
        }
        all.sort_by_key(|transaction| transaction.time);
        Transactions(all)
    }

    /// Returns the last transaction that was written on `node`.
    #[must_use]
    pub fn last_on(&self, node: &str) -> Option<&Transaction> {
        self.0.iter().rfind(|transaction| transaction.node == node)
    }

    /// Returns those that were written before `time`.
    #[must_use]
    pub fn before(&self, time: SystemTime) -> Transactions {
        Transactions(
            self.0
                .iter()
                .filter(|transaction| transaction.time < time)
                .cloned()
                .collect(),
        )
    }

    /// Returns the nodes in the order in which they wrote. Two concurrent writers alternate in it.
    #[must_use]
    pub fn writers(&self) -> Vec<&str> {
        let mut nodes: Vec<&str> = self
            .0
            .iter()
            .map(|transaction| transaction.node.as_str())
            .collect();
        nodes.dedup();
        nodes
    }

    /// Returns the transactions before and after the last change of the node.
    #[must_use]
    pub fn last_handover(&self) -> Option<(&Transaction, &Transaction)> {
        let pair = self
            .0
            .windows(2)
            .rfind(|pair| pair[0].node != pair[1].node)?;
        Some((&pair[0], &pair[1]))
    }

    /// Checks that the numbers count from 1 without a gap.
    ///
    /// # Errors
    /// The first transaction that is out of sequence.
    pub fn check_gapless(&self) -> Result<(), String> {
        match (1..)
            .zip(&self.0)
            .find(|(number, transaction)| transaction.number != *number)
        {
            Some((number, found)) => Err(format!("expected transaction {number}: {found:?}")),
            None => Ok(()),
        }
    }

    /// Checks that this sequence is gapless and has all of `acknowledged`, unchanged.
    ///
    /// # Errors
    /// The first transaction that is lost.
    pub fn check_contains(&self, acknowledged: &Transactions) -> Result<(), String> {
        self.check_gapless()?;
        let is_lost = |transaction: &&Transaction| {
            self.0.get(transaction.number.wrapping_sub(1)) != Some(*transaction)
        };
        match acknowledged.0.iter().find(is_lost) {
            Some(lost) => Err(format!("lost {lost:?}; the last is {:?}", self.0.last())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_losses_and_concurrent_writers_are_detected() {
        let parse = |text| Transactions::parse(text).unwrap();
        let stored = parse("1 mars 10\n2 venus 20\n3 ven");
        assert_eq!(stored.check_contains(&parse("2 venus 20\n")), Ok(()));
        assert!(stored.check_contains(&parse("2 mars 15\n")).is_err());
        assert!(stored.check_contains(&parse("3 venus 30\n")).is_err());
        assert!(parse("1 mars 10\n3 mars 30\n").check_gapless().is_err());
        let concurrent = parse("1 mars 10\n2 venus 20\n2 mars 21\n");
        assert_eq!(concurrent.writers(), ["mars", "venus", "mars"]);
    }
}
