package e2e

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// openPort is a port or port range that the docs require to be open.
type openPort struct{ protocol, number string }

func (p openPort) String() string { return p.protocol + " " + p.number }

// documentedPorts returns the ports of a mesh without Kubernetes or optional
// features, and checks that docs/use/ports.md opens each to its clients.
func documentedPorts(t *testing.T) []openPort {
	t.Helper()
	ports := []openPort{
		{"tcp", "2379"}, {"tcp", "7958"}, {"tcp", "7957"}, {"udp", "7957"},
		{"tcp", "7956"}, {"udp", "7956"}, {"udp", "51871-51872"}, {"udp", "4789"},
	}
	page := readPage(t, "../../docs/use/ports.md")
	for _, p := range ports {
		from := "all clusters' nodes"
		if p.number == "7956" {
			from = "the cluster's nodes"
		}
		for number := range strings.SplitSeq(p.number, "-") {
			row := regexp.MustCompile(`(?m)^\|.* ` + number + `/(tcp and )?` + p.protocol + `.*`).FindString(page)
			if !strings.Contains(row, from) {
				t.Errorf("docs/use/ports.md does not open %s/%s to %s: %q", number, p.protocol, from, row)
			}
		}
	}
	return ports
}

// firewall admits only replies and these ports on all nodes and etcd hosts. In
// west it blocks one of the ports, even for replies.
func (m *mesh) firewall(open []openPort, closed openPort) {
	m.Helper()
	for _, cluster := range []string{"east", "west"} {
		rules := []string{`iifname "lo" accept`}
		if cluster == "west" && closed != (openPort{}) {
			rules = append(rules, fmt.Sprintf("%s dport %s drop", closed.protocol, closed.number))
		}
		rules = append(rules, "ct state established accept")
		for _, p := range open {
			rules = append(rules, fmt.Sprintf("%s dport %s accept", p.protocol, p.number))
		}
		ruleset := "table inet firewall {}\ndelete table inet firewall\ntable inet firewall {\nchain input {\ntype filter hook input priority 0; policy drop;\n" +
			strings.Join(rules, "\n") + "\n}\n}\n"
		for _, place := range []string{"node1", "node2", "kvstore"} {
			target, err := testbed.ParseTarget(cluster + "/" + place)
			if err != nil {
				m.Fatal(err)
			}
			var out bytes.Buffer
			if code, err := m.bed.Exec(m.Context(), target, []string{"nft", "-f", "-"}, testbed.Stdio{In: strings.NewReader(ruleset), Out: &out, Err: &out}); err != nil || code != 0 {
				m.Fatalf("a firewall at %s: %v, exit code %d: %s", target, err, code, out.String())
			}
		}
	}
}

// namesPort returns a problem unless a message names the closed port and no
// other documented one.
func namesPort(text string, closed openPort, all []openPort) string {
	first := func(p openPort) string { number, _, _ := strings.Cut(p.number, "-"); return number }
	named := func(number string) bool { return regexp.MustCompile(`\b` + number + `\b`).MatchString(text) }
	protocol := strings.Contains(strings.ToLower(text), closed.protocol) || (closed.protocol == "tcp" && strings.Contains(text, "https://"))
	if !named(first(closed)) || !protocol {
		return fmt.Sprintf("%q does not name %s", text, closed)
	}
	for _, p := range all {
		if first(p) != first(closed) && named(first(p)) {
			return fmt.Sprintf("%s is closed, and %q names %s", closed, text, p)
		}
	}
	return ""
}

// The documented ports are enough to connect clusters and pods. If one is
// closed, the diagnosis names it.
func TestBesideFirewall(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Measures(t)
	testenv.Tools(t, "nft")
	t.Parallel()
	m := newUnconnected(t, 2, "west", "east")
	open := documentedPorts(t)
	vxlan := openPort{"udp", "4789"}
	m.firewall(open, vxlan)
	if err := m.bed.Connect(t.Context(), "west", "east"); err == nil {
		t.Errorf("clusters are joined, and %s is closed", vxlan)
	} else if wrong := namesPort(firstLine(err), vxlan, open); wrong != "" {
		t.Errorf("connect: %s", wrong)
	}
	m.firewall(open, openPort{})
	m.connect("west", "east")
	m.wantConnected("east", "west")
	m.shop = "http://" + m.serviceIP("east") + "/"
	r, err := m.load(t.Context(), "east", 100, time.Second)
	m.wantAll(r, err, "east", "west")
	if got := m.troubleshoot("east", "west"); got != "" {
		t.Errorf("with the documented ports open troubleshoot says %q", got)
	}

	for _, closed := range open {
		t.Run(closed.String(), func(t *testing.T) {
			m := &mesh{T: t, bed: m.bed, shop: m.shop}
			m.firewall(open, closed)
			defer m.firewall(open, openPort{})
			if closed.number != "7956" { // of which other clusters know nothing
				m.eventually("peers", func() string {
					p := m.peerOf("east", "west")
					if p == nil || len(p.Why) == 0 {
						return fmt.Sprintf("%+v", p)
					}
					return namesPort(strings.Join(p.Why, "\n"), closed, open)
				})
				if wrong := namesPort(m.troubleshoot("east", "west"), closed, open); wrong != "" {
					t.Errorf("troubleshoot: %s", wrong)
				}
			}
			// Nodes of one cluster have no peer to name.
			if slices.Contains([]string{"7956", "4789", "51871-51872"}, closed.number) {
				m.eventually("status", func() string {
					client := m.bed.Client("west", "node1")
					defer client.Close()
					status, err := client.Status(m.Context())
					if err != nil {
						return err.Error()
					}
					own := slices.DeleteFunc(status.Problems, func(p string) bool { return !strings.Contains(p, "west/node2") })
					return namesPort(strings.Join(own, "\n"), closed, open)
				})
			}
			m.firewall(open, openPort{})
			m.wantConnected("east", "west")
		})
	}
}

func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return line
}
