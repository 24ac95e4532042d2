# what: a master, an agent and their pods with a real k3s, on this kernel's control groups
# on: bookworm
# limit: 14400
. /share/guest/steps.sh

stat -fc 'cgroups: %T' /sys/fs/cgroup
HEPTO_K3S=/share/k3s/k3s HEPTO_K3S_IMAGES=/share/k3s/images HEPTO_TEST_IMAGES=/share/k3s/own.tar HEPTO_OUTPUT=/tmp
export HEPTO_K3S HEPTO_K3S_IMAGES HEPTO_TEST_IMAGES HEPTO_OUTPUT
run_tests cluster a_master_and_an_agent --ignored --nocapture
