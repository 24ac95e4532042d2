# what: a node on ARM has a session with one on x86, which runs outside of the VM; what it sends there comes back whole
# on: arm pi5
. /share/guest/steps.sh
. /share/guest/node.sh

fresh_host
cp /share/peer.key /etc/hepto/overlay.key
node saturn saturn eth0 8
sed -i 's/^anchors = .*/anchors = ["192.168.77.109", "2001:db8:77::1:9"]/' /etc/hepto/saturn.toml
systemctl start hepto-node@saturn
inside() { hepto-node exec --net --config /etc/hepto/saturn.toml -- "$@"; }
cat >/tmp/echo.py <<'PYTHON'
import os, socket, sys, threading
sent = os.urandom(4 << 20)
line = socket.socket(socket.AF_INET6 if sys.argv[1] == "6" else socket.AF_INET)
line.settimeout(120)
line.connect(("jupiter", 7))
threading.Thread(target=line.sendall, args=[sent], daemon=True).start()
sys.exit(line.makefile("rb").read(len(sent)) != sent)
PYTHON
for family in 4 6; do
    step "IPv$family"
    within 120 "saturn hears jupiter" inside ping -$family -q -c 1 -W 2 jupiter
    check "the same bytes come back" inside python3 /tmp/echo.py $family
done
within 120 "saturn is ready" is_ready saturn
stop_all
