package e2e

import (
	"fmt"
	"net/netip"
	"os/exec"
	"strings"

	"causeway/tunnel/underlay"
)

// bareNode configures one node of a path without Causeway, and its pod. The
// variables are the node's number N, the other's M, and the namespaces.
const bareNode = `
ip netns add $NODE
ip netns add $POD
ip -n $SWITCH link add port$N mtu $MTU master br0 up type veth peer eth0 mtu $MTU netns $NODE
ip -n $NODE address add 172.30.0.$N/24 dev eth0
ip -n $NODE link set eth0 up
ip netns exec $NODE sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'

ip -n $NODE link add wg0 mtu $WG_MTU type wireguard
ip netns exec $NODE wg set wg0 listen-port 51820 private-key $KEYS/$N \
	peer "$(wg pubkey <$KEYS/$M)" endpoint 172.30.0.$M:51820 allowed-ips 192.168.0.$M/32,10.0.$M.0/24
ip -n $NODE address add 192.168.0.$N/24 dev wg0
ip -n $NODE link set wg0 up

ip -n $NODE link add pod mtu $POD_MTU up type veth peer eth0 mtu $POD_MTU netns $POD
ip -n $NODE address add 10.0.$N.1/24 dev pod
ip -n $POD address add 10.0.$N.2/24 dev eth0
ip -n $POD link set eth0 up
ip -n $POD route add default via 10.0.$N.1
`

// The two ways in which a bareNode reaches the other's pod.
const (
	routeIntoWireGuard = `ip -n $NODE route add 10.0.$M.0/24 dev wg0`
	routeIntoVXLAN     = `
ip -n $NODE link add vxlan0 mtu $POD_MTU up type vxlan id 42 dstport 4789 noudpcsum \
	local 192.168.0.$N remote 192.168.0.$M
ip -n $NODE address add 192.168.1.$N/24 dev vxlan0
ip -n $NODE route add 10.0.$M.0/24 via 192.168.1.$M
`
)

// barePath connects two pods through kernel WireGuard, configured by wg and ip. Like
// the test-bed's nodes, theirs are ports of a bridge. They have no firewall. The
// namespaces have the test-bed's prefix, so they end with it.
func (m *mesh) barePath(mtu int, vxlan bool) podPath {
	m.Helper()
	node := netip.MustParseAddr("172.30.0.1")
	name := "wireguard"
	route := routeIntoWireGuard
	podMTU := underlay.WireGuardMTU(mtu, node)
	if vxlan {
		name, route, podMTU = "vxlan", routeIntoVXLAN, underlay.EncryptedPodMTU(mtu, node, node)
	}
	prefix := m.bed.ID() + "-bare-" + name

	ip, err := exec.LookPath("ip") // BusyBox's shell would prefer its own.
	m.inject(err)
	script := fmt.Sprintf(`
ip() { %[8]q "$@"; }
SWITCH=%[1]s-switch KEYS=%[2]s MTU=%[3]d WG_MTU=%[4]d POD_MTU=%[5]d
umask 077
wg genkey >$KEYS/1
wg genkey >$KEYS/2
ip netns add $SWITCH
ip -n $SWITCH link add br0 up type bridge
for N in 1 2; do
M=$((3 - N)) NODE=%[1]s-node$N POD=%[1]s-pod$N
%[6]s
%[7]s
done`, prefix, m.TempDir(), mtu, underlay.WireGuardMTU(mtu, node), podMTU, bareNode, route, ip)
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		m.Fatalf("setting up bare %s: %v: %s", name, err, strings.TrimSpace(string(out)))
	}
	return podPath{m, prefix + "-pod1", prefix + "-pod2", netip.MustParseAddr("10.0.2.2")}
}
