"""The whole play with real nodes: two of them on this machine, in namespaces that run.sh makes, with a stand-in for systemd and for k3s.

What is written to this machine's folders goes to memory and ends with the test. The same against systemd itself, more briefly, is a
test of the virtual machine (tests/vm).
"""

import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
DIST = ROOT / "dist" / "ansible"
BUILT = ROOT / "target" / "debug"
ETC = pathlib.Path("/etc/hepto")
PROGRAM = "/usr/local/bin/hepto-node"

# No router is there, so preflight refuses these nodes: each play that is to start them says that it wants them all the same.
INVENTORY = """\
[cluster]
mars iface=lan0 ip=2001:db8:77::1:1/64,192.168.77.101/24
venus iface=lan1 ip=2001:db8:77::1:2/64,192.168.77.102/24

[cluster:vars]
ansible_host=127.0.0.1
ansible_connection=local
ansible_python_interpreter=/usr/bin/python3
ansible_user=root
gw=2001:db8:77::fe,192.168.77.254
dns=192.168.77.254
network_mode=macvlan
anchors=2001:db8:77::1:1
master=mars
mtu=1400
overlay_key=abcdefghijklmnopqrstuvwxyz012345
cluster_key=ABCDEFGHIJKLMNOPQRSTUVWXYZ012345
k3s_binary=/usr/local/bin/k3s-stand-in
"""
ANYWAY = ("-e", "hepto_start_anyway=true")


def command(*words):
    """Runs it; gives what it said."""
    return subprocess.run(list(map(str, words)), check=True, stdout=subprocess.PIPE, text=True).stdout


def setUpModule() -> None:
    if not os.environ.get("HEPTO_ISOLATED"):
        raise RuntimeError("these tests change the machine unless run.sh isolates them; run: make ansible")


class Nodes(unittest.TestCase):
    """A machine with two interfaces on one cable, on which nothing of ours is installed."""

    def setUp(self):
        memory = pathlib.Path(tempfile.mkdtemp(prefix="hepto-nodes."))
        command("mount", "-t", "tmpfs", "tmpfs", memory)
        self.addCleanup(lambda: (command("umount", "--lazy", memory), memory.rmdir()))
        for folder in ("etc", "usr"):
            upper, work = memory / folder, memory / (folder + ".work")
            upper.mkdir()
            work.mkdir()
            command("mount", "-t", "overlay", "overlay", "-o", f"lowerdir=/{folder},upperdir={upper},workdir={work}", "/" + folder)
            self.addCleanup(command, "umount", "--lazy", "/" + folder)
        for folder in ("/run", "/srv"):
            command("mount", "-t", "tmpfs", "tmpfs", folder)
            self.addCleanup(command, "umount", "--lazy", folder)
        os.makedirs("/run/systemd/system")
        shutil.rmtree(ETC, ignore_errors=True)
        for name in ("systemctl", "journalctl", "systemd-run"):
            shutil.copy(ROOT / "tests/ansible/systemctl", "/usr/bin/" + name)
        shutil.copy(BUILT / "k3s-stand-in", "/usr/local/bin/")
        command("ip", "link", "add", "lan0", "type", "veth", "peer", "name", "lan1")
        self.addCleanup(command, "ip", "link", "delete", "lan0")
        for name in ("lan0", "lan1"):
            command("ip", "link", "set", name, "up")
        self.addCleanup(self.stop)
        self.inventory = memory / "inventory.ini"
        self.inventory.write_text(INVENTORY, encoding="utf-8")

    def stop(self):
        """Ends the nodes of a test, however it came out."""
        for config in ETC.glob("*.toml"):
            subprocess.run([PROGRAM, "stop", "--config", str(config)], check=False, stderr=subprocess.DEVNULL)

    def write(self, before, after):
        """Changes the inventory."""
        text = self.inventory.read_text(encoding="utf-8")
        self.assertIn(before, text)
        self.inventory.write_text(text.replace(before, after), encoding="utf-8")

    def run_play(self, *arguments):
        """The play's exit code; its words are in self.said."""
        environment = dict(os.environ, ANSIBLE_NOCOLOR="1", NO_COLOR="1", ANSIBLE_PIPELINING="1")
        done = subprocess.run(
            ["ansible-playbook", "-i", str(self.inventory), "-e", f"hepto_binary={BUILT}/hepto-node", "-e", "hepto_wait=60s", *arguments],
            cwd=DIST, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=900,
            check=False,
        )
        # Ansible folds its warnings.
        self.said = " ".join(done.stdout.split())
        return done.returncode

    def play(self, *arguments):
        """Plays it; gives how much changed on both nodes."""
        self.assertEqual(self.run_play("site.yaml", *arguments), 0, self.said[-5000:])
        return [int(part.split()[0]) for part in self.said.rsplit("PLAY RECAP", 1)[1].split("changed=")[1:]]

    def refused(self, *words, arguments=()):
        """The play fails and says these words."""
        self.assertNotEqual(self.run_play("site.yaml", *arguments), 0, self.said)
        for word in words:
            self.assertIn(word, self.said)

    def ask(self, node, question):
        """What a node answers."""
        return json.loads(command(PROGRAM, question, "--json", "--config", ETC / f"{node}.toml"))

    def processes(self):
        """The supervisors, and k3s: what a reload leaves alone."""
        return command("pgrep", "-f", "hepto-node run|k3s-stand-in (server|agent)").split()

    def test_the_life_of_a_cluster(self):
        self.first_start()
        self.owners_word()
        self.other_key()
        self.what_no_reload_can_change()
        self.moved_master()
        self.end()

    def first_start(self):
        """It is tried by preflight, and what fails says why."""
        self.refused("E-PREFLIGHT-GATEWAY", "hepto_start_anyway=true", "add cluster_name=c-")
        self.assertFalse(pathlib.Path("/srv/mars").exists(), "it was started")
        (ETC / "mars.toml.identity").write_text("another\n", encoding="utf-8")
        self.refused("The last lines of journalctl", "E-STORAGE-ABSENT", arguments=ANYWAY)
        (ETC / "mars.toml.identity").unlink()
        self.play(*ANYWAY)
        self.assertTrue(self.ask("venus", "status")["ready"])

    def owners_word(self):
        """What the owner writes is taken up, and stays when the inventory changes."""
        before = self.processes()
        config = ETC / "venus.toml"
        config.write_text(config.read_text(encoding="utf-8").replace("[snapshot]\n", "[snapshot]\nkeep = 3\n"), encoding="utf-8")
        self.write("venus iface", "venus mesh_port=51999 iface")
        self.assertEqual(self.play(), [0, 2], self.said)
        self.assertIn("keep = 3\n", config.read_text(encoding="utf-8"))
        self.assertIn("port = 51999\n", config.read_text(encoding="utf-8"))
        self.assertEqual(self.play(), [0, 0], self.said)
        self.assertEqual(self.processes(), before, "something was started again")

    def other_key(self):
        """Another overlay key is taken up by reloads that do not wait for one another; another cluster key is refused."""
        before = self.processes()
        self.write("overlay_key=abc", "overlay_key=xyz")
        name = self.ask("mars", "status")["cluster"]
        self.refused(f"add cluster_name={name}")
        self.write("[cluster:vars]", f"[cluster:vars]\ncluster_name={name}")
        self.play()
        self.assertEqual([peer["session"] for peer in self.ask("mars", "peers")], [True])
        self.assertEqual(self.processes(), before, "something was started again")
        self.write("cluster_key=ABC", "cluster_key=XYZ")
        self.refused("cluster_key is not the one with which k3s was started")
        self.write("cluster_key=XYZ", "cluster_key=ABC")

    def what_no_reload_can_change(self):
        """That node alone is started again; what nothing can change is refused, and not written."""
        before = self.ask("mars", "status")["pid"]
        self.write("venus mesh_port", "venus k3s_enabled=false mesh_port")
        self.play()
        self.assertIsNone(self.ask("venus", "status")["k3s"])
        self.assertEqual(self.ask("mars", "status")["pid"], before)
        self.write("master=mars", "master=venus")
        self.refused("E-K3S-DATASTORE", "has the single master")
        self.assertIn('master = "mars"', (ETC / "mars.toml").read_text(encoding="utf-8"))
        self.write("master=venus", "master=mars")
        self.play()

    def moved_master(self):
        """On a new machine it is restored before it is started."""
        command(PROGRAM, "uninstall", "--purge", "--yes", "--config", ETC / "mars.toml")
        self.refused("venus met the master of this name before", "hepto-node master restore", arguments=ANYWAY)
        self.assertFalse(pathlib.Path("/srv/mars").exists(), "it was started")

    def end(self):
        """Nothing is left."""
        deleted = self.run_play("uninstall.yaml", "-e", "hepto_purge=true", "-e", "hepto_whole_cluster=true")
        self.assertEqual(deleted, 0, self.said[-5000:])
        self.assertFalse(pathlib.Path("/srv/venus").exists() or ETC.exists())


if __name__ == "__main__":
    unittest.main()
