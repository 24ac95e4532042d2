# what: whole nodes behind ipvlan uplinks meet, over both families; the tests of hepto-lab and hepto-net
# on: bookworm bullseye arm pi5
# limit: 3000
. /share/guest/steps.sh

# Without it a node warns, rightly.
modprobe br_netfilter
run_tests lab
run_tests network ipvlan:: --include-ignored
run_tests network bandwidth:: --include-ignored
run_tests e2e mesh:: --test-threads=1
