package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
)

// The datapath's tests show that large packets pass. This one shows that agents
// apply the setting to running pods, and report it.
func TestBigTCPFollowsTheMesh(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Measures(t)
	testenv.Tools(t, "ip", "curl")
	t.Parallel()
	const node, pod, off, on = "east/node1", "east/pod:a", 65536, 196608
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 1, Unconnected: true, Encryption: identity.EncryptInterCluster, BigTCP: api.BigTCPAuto})}
	if !strings.Contains(m.command(node, "ip", "-d", "link", "show", "causeway0"), "tso_max_size 524280") {
		testenv.KernelLacks(t, "BIG TCP through VXLAN (Linux 7.3)")
	}
	hasLimit := func(target, device string, want int) string {
		if out := m.command(target, "ip", "-d", "link", "show", device); !strings.Contains(out, fmt.Sprintf(" gso_max_size %d ", want)) {
			return out
		}
		return ""
	}
	waitLimit := func(target, device string, want int) {
		t.Helper()
		m.eventually(fmt.Sprintf("%s of %s has the limit %d", device, target, want), func() string { return hasLimit(target, device, want) })
	}
	setMode := func(mode api.BigTCPMode) {
		m.configure(identity.NodeName{Cluster: "east", Node: "node1"}, func(c *agent.Config) { c.BigTCP = mode })
	}

	m.waitPrinted(node, "on (mode auto), 192 KiB for IPv4", "status", "--verbose")
	east := m.server("east", "node1", "a")
	west := m.server("west", "node1", "a")
	if out := hasLimit(pod, "eth0", on); out != "" {
		t.Errorf("a new pod starts without BIG TCP: %s", out)
	}
	m.command(pod, "ip", "link", "set", "eth0", "gso_max_size", "65536")
	waitLimit(pod, "eth0", on)

	m.connect("east", "west")
	m.waitPrinted(node, "off (mode auto): tunnels to cluster west are encrypted", "status", "--verbose")
	waitLimit(pod, "eth0", off)
	waitLimit(node, "eth0", off)
	var status api.Status
	if err := json.Unmarshal([]byte(m.command(node, "clustermesh", "status", "-o", "json")), &status); err != nil {
		t.Fatal(err)
	}
	if s := status.BigTCP; s.Enabled || s.Mode != api.BigTCPAuto || !strings.Contains(s.Reason, "encrypted") {
		t.Errorf("status has %+v, want it off because of encryption", s)
	}

	setMode(api.BigTCPOn)
	m.waitPrinted(node, "some paths are slower", "status", "--verbose")
	waitLimit(pod, "eth0", on)
	m.allTalk(east, west)
	m.command(pod, "sh", "-c", "head -c 8000000 /dev/zero | curl -fsS -m 60 -o /dev/null --data-binary @- http://"+west.Address.String()+":8080/")

	setMode(api.BigTCPOff)
	for _, at := range [][2]string{{pod, "eth0"}, {node, "eth0"}, {node, "causeway0"}} {
		waitLimit(at[0], at[1], off)
	}

	m.disconnect("west", "east")
	waitLimit("west/pod:a", "eth0", on)
}
