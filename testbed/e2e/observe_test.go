package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/testbed"
)

// observed waits until "clustermesh observe" on a node prints a match of pattern.
func (m *mesh) observed(node, args, pattern string) (out string) {
	m.Helper()
	m.eventually(fmt.Sprintf("observe %s prints %s", args, pattern), func() string {
		out = m.command(node, append([]string{"clustermesh", "observe"}, strings.Fields(args)...)...)
		if !regexp.MustCompile(pattern).MatchString(out) {
			return "it prints:\n" + out
		}
		return ""
	})
	return out
}

// echoOnce makes a connection, and returns its source port.
func (b policyBed) echoOnce(from *party, to netip.AddrPort) uint16 {
	b.Helper()
	conn, err := from.dial("tcp", to, mayTake)
	b.must(err)
	defer conn.Close()
	b.must(echo(conn, 100, mayTake))
	return netip.MustParseAddrPort(conn.LocalAddr().String()).Port()
}

// observeJoinsBothEnds reads from a node that is at neither end.
func (b flowBed) observeJoinsBothEnds() {
	var port uint16
	for body := ""; !strings.HasPrefix(body, b.far.name); {
		port, body = b.get(b.client, b.shop.at(80), "/")
		if port == 0 {
			b.Fatal(body)
		}
	}
	b.observed("east/node2", fmt.Sprint("--to-service shop --last 1 --from-port ", port),
		`^.* east/default/client \(.*\) → west/default/far \(.*:8080\) TCP via default/shop  established, east/node1 → west/node1; closed; \d+ B sent, \d+ B received\n$`)

	b.apply("west", about("far", "policyTypes: [Ingress]"))
	b.happen(attempt{b.client, b.far, "7003", false})
	const denial = `dropped at west/node1 \(ingress\): denied by policy NetworkPolicy default/far`
	b.observed("east/node2", "--verdict dropped --to-port 7003", denial)
}

// startObserve runs "clustermesh observe --follow", and returns a function that
// waits for a further line that matches a pattern.
func (m *mesh) startObserve(node string, args ...string) (waitFor func(pattern string)) {
	program, err := realBinary()
	if err != nil {
		m.Fatal(err)
	}
	cmd := exec.Command(program, append([]string{"observe", "--follow", "--node", node, "--dir", m.bed.Dir()}, args...)...)
	r, w, err := os.Pipe()
	cmd.Stdout = w
	cmd.Stderr = w
	if err := errors.Join(err, cmd.Start(), w.Close()); err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() {
		defer r.Close()
		if err := errors.Join(cmd.Process.Signal(os.Interrupt), cmd.Wait()); err != nil {
			m.Errorf("observe --follow after Ctrl-C: %v", err)
		}
	})
	lines := bufio.NewReader(r)
	return func(pattern string) {
		m.Helper()
		_ = r.SetReadDeadline(time.Now().Add(time.Minute))
		for seen := ""; ; {
			line, err := lines.ReadString('\n')
			seen += line
			if err != nil {
				m.Fatalf("observe --follow has not printed %s: %v\n%s", pattern, err, seen)
			}
			if regexp.MustCompile(pattern).MatchString(line) {
				return
			}
		}
	}
}

func TestObserveThreeClusters(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	testenv.Measures(t)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Clusters: []string{"east", "west", "north"}, Encryption: identity.EncryptOff})
	client := b.party("east/default/client", "node1")
	server := b.party("west/default/server", "node2")
	secret := b.party("north/default/secret", "node1")
	const established = `east/default/client .* established, east/node1 → west/node2`

	b.part("a peer sees only its own traffic", func(b policyBed) {
		b.echoOnce(server, secret.at(7001))
		b.echoOnce(client, server.at(7001))
		b.observed("north/node2", "--port 7001", `west/default/server .* established, west/node2 → north/node1`)
		b.observed("east/node2", "--port 7001", established)
		if all := b.observed("east/node2", "--all --raw -o json", `"node":"west/node2"`); strings.Contains(all, "secret") || strings.Contains(all, secret.v4.String()) {
			b.Errorf("east sees north's pod: %s", all)
		}
	})
	b.part("never arrived", func(b policyBed) {
		b.must(b.bed.Partition(b.Context(), testbed.Partition{A: "east/node1", B: "west/node2", Port: testbed.Port{Number: 4789, Protocol: l4.UDP}, OneWay: true, Loss: 100}))
		b.happen(attempt{client, server, "7002", false})
		b.must(b.bed.HealAll(b.Context()))
		const lost = "sent by east/node1, never arrived at west/node2"
		b.observed("east/node2", "--state never-arrived --port 7002", lost)
		b.observed("west/node1", "--state never-arrived --port 7002", lost)
		b.waitPrinted("east/node2", "east/default/client → west/default/server 7002/TCP: "+lost, "troubleshoot", "west")
	})
	// This is no part, because those end by querying every cluster.
	t.Run("dead node and cluster", func(t *testing.T) {
		b := policyBed{&mesh{T: t, bed: b.bed}}
		waitFor := b.startObserve("east/node2", "--port", "7001", "--last", "1")
		waitFor(established)
		b.kill(testbed.Victim{Kind: "node", Cluster: "west", Node: "node1"})
		b.kill(testbed.Victim{Kind: "cluster", Cluster: "north"})
		began := time.Now()
		out := b.observed("east/node1", "--port 7001", established)
		promiseWithin(b.T, "a query with dead nodes", time.Since(began), 3*time.Second)
		if !strings.Contains(out, "no flows from node west/node1: not responding") || !strings.Contains(out, "no flows from cluster north: not responding") {
			b.Errorf("the missing nodes are not named: %s", out)
		}
		waitFor("no flows from cluster north: not responding")
		waitFor(fmt.Sprintf(`:%d\) .* established, east/node1 → west/node2`, b.echoOnce(client, server.at(7001))))
		b.start(testbed.Victim{Kind: "node", Cluster: "west", Node: "node1"})
		waitFor("west/node1 is responding again")
		b.command("west/node2", "clustermesh", "disconnect", "east", "--force")
		waitFor("no flows from cluster west")
	})
}

func TestObserveOverlappingCIDRs(t *testing.T) {
	testenv.Release(t, testenv.Flows)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1, SameRanges: true})
	client := b.party("east/default/client", "node1")
	server := b.party("west/default/server", "node1")
	for _, ips := range [][2]netip.Addr{{client.v4, server.v4}, {client.v6, server.v6}} {
		clientInWest := b.peerOf("west", "east").Aliases.Local(ips[0])
		serverInEast := b.peerOf("east", "west").Aliases.Local(ips[1])
		port := b.echoOnce(client, netip.AddrPortFrom(serverInEast, 7001))
		for node, ends := range map[string][2]netip.Addr{"east/node1": {ips[0], serverInEast}, "west/node1": {clientInWest, ips[1]}} {
			filter := fmt.Sprintf("--from-ip %s --to-ip %s --port 7001", ends[0], ends[1])
			route := regexp.QuoteMeta(fmt.Sprintf("client (%s) → west/default/server (%s) TCP", netip.AddrPortFrom(ends[0], port), netip.AddrPortFrom(ends[1], 7001)))
			b.observed(node, filter, `^.*`+route+`  established, east/node1 → west/node1.*\n$`)
			for _, at := range []string{"east/node1", "west/node1"} {
				b.observed(node, filter+" --raw", route+"  opened.* at "+at)
			}
		}
	}
}

func TestObservePeerOfThePreviousRelease(t *testing.T) {
	testenv.Release(t, testenv.Upgrade)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	client := b.party("east/default/client", "node1")
	server := b.party("west/default/server", "node1")
	b.startPrevious("west", "node1")
	b.echoOnce(client, server.at(7001))
	for _, node := range []string{"east/node1", "west/node1"} {
		b.observed(node, "--port 7001", "established, east/node1 → west/node1")
	}
}
