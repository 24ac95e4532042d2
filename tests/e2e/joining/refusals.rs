//! A member refuses a valid token, and `join` reports why.

use std::fs;

use hepto_tests::{Families, Lan, TIMEOUT, ensure, isolated_for, minutes, within};

use super::{Master, lab_with_internet, wait_for_peer};

#[test]
fn keys_are_withheld_until_the_member_can_save_the_claim() {
    isolated_for(minutes(4), || {
        let lab = &lab_with_internet();
        let mars = Master::with_port_forward(lab);
        let lan = Lan::new(lab, 2, "192.168.2");
        let machine = lan.machine(lab, 2, Families::Ipv4);
        let token = mars.invite("venus");
        // A directory in place of the temporary file fails every write of the peer store.
        let obstacle = mars.node.spec.storage.join("mars/mesh/.book.new");
        within(TIMEOUT, "no write is in progress", || {
            fs::create_dir(&obstacle)
        });
        machine.join(&token, &[]).assert(1, &["E-JOIN-NOT-SAVED"]);
        let key = machine.file(&format!("{}.overlay.key", lab.cluster));
        assert!(!key.exists());

        fs::remove_dir(obstacle).expect("the directory");
        machine.join(&token, &[]).assert(0, &[]);
        assert!(key.exists());
        wait_for_peer(&machine.start("venus"), "mars");
    });
}

#[test]
fn revocation_cancels_the_invitation_of_a_replacement() {
    isolated_for(minutes(5), || {
        let lab = &lab_with_internet();
        let mars = Master::with_port_forward(lab);
        let lan = Lan::new(lab, 2, "192.168.2");
        let other_lan = Lan::new(lab, 3, "192.168.3");
        let [old, new] = [&lan, &other_lan].map(|lan| lan.machine(lab, 2, Families::Ipv4));
        old.join(&mars.invite("sleepy"), &[]).assert(0, &[]);
        let token = mars.invite("sleepy");
        let outcome = mars.node.run(&["node", "revoke", "sleepy", "--yes"]);
        outcome.assert(0, &["hepto-node invite sleepy"]);

        let _revoked = old.start("sleepy");
        within(
            2 * TIMEOUT,
            "the old machine is listed once, as revoked",
            || {
                let list = mars.node.run(&["node", "list"]).text;
                let is_listed = list.contains("revoked, tried to connect");
                ensure(is_listed && list.matches("sleepy").count() == 1, list)
            },
        );
        new.join(&token, &[]).assert(1, &["E-JOIN-CANCELLED"]);
        mars.add(&new, "sleepy", &[]);
    });
}
