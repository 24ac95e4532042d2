# what: preflight finds pages of 16 KiB, and swap and a master's storage on an SD card; what it says mends them
# on: pi5
. /share/guest/steps.sh
. /share/guest/node.sh

# Its codes, and the findings in /tmp/found. It finds no router here, and so fails.
codes() {
    hepto-node node preflight --config /etc/hepto/mars.toml --json >/tmp/found || true
    jq -r '[.findings[].code | strings | select(test("PAGES|SWAP|CARD"))] | join(" ")' /tmp/found
}

fresh_host
within 60 "the card is there" test -b /dev/mmcblk0
mke2fs -q -t ext4 -b 4096 /dev/mmcblk0
mount /dev/mmcblk0 /srv
head -c 1M /dev/zero >/srv/swap
chmod 600 /srv/swap
mkswap /srv/swap
swapon /srv/swap
node mars mars eth0 1
check "all is found" test "$(codes)" = "W-PREFLIGHT-PAGES W-PREFLIGHT-SWAP W-PREFLIGHT-CARD"

step "without that swap, on another disk"
sh -c "$(jq -r '.findings[] | select(.code == "W-PREFLIGHT-SWAP") | .fix | split(",")[0]' /tmp/found)"
umount /srv
check "the pages are left" test "$(codes)" = W-PREFLIGHT-PAGES
