# what: what `make demo` shows: three homes, a cut, and nothing left
# on: arm pi5
. /share/guest/steps.sh
. /share/guest/node.sh

fresh_host
hepto-node demo --break
nothing_remains || { remains; fail "the demo has left this"; }
