package datapath_test

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// A cached verdict lasts for one jiffy on one CPU, so each case repeats its steps
// in quick succession.
func TestCachedVerdictsAdmitNothingElse(t *testing.T) {
	t.Parallel()
	const rounds = 20
	bothFamilies(t, func(t *testing.T, opts options) {
		n := newOutsideMesh(t, opts, 1).nodes[0]
		kernel := n.dp.Policies()
		// alternate sends datagrams of one connection while it is allowed and denied.
		alternate := func(t *testing.T, client, server *pod, allow func(bool)) {
			in := server.inbox(7001)
			conn, err := client.ns.dial(t, "udp", netip.AddrPortFrom(server.addr(), 7001))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			for range rounds {
				allow(true)
				conn.Write([]byte("allowed"))
				if got := in.next(t); got != "allowed" {
					t.Fatalf("the server got the datagram that is %s", got)
				}
				before := n.drops(datapath.DropPolicy)
				allow(false)
				conn.Write([]byte("denied"))
				testenv.Eventually(t, "a datagram is denied", func() bool { return n.drops(datapath.DropPolicy) > before })
			}
		}

		for name, direction := range map[string]policy.Direction{"egress": policy.Egress, "ingress": policy.Ingress} {
			t.Run("another rule set for "+name, func(t *testing.T) {
				client := n.addPod(300)
				server := n.addPod(301)
				subject := map[policy.Direction]*pod{policy.Egress: client, policy.Ingress: server}[direction]
				sets := map[bool]*policy.Set{
					false: subject.enforce(direction),
					true:  subject.enforce(direction, policy.Rule{Peers: []policy.Peer{{Any: true}}}),
				}
				alternate(t, client, server, func(allowed bool) {
					must(t, kernel.Move(datapath.Subject{Endpoint: subject.row, Set: sets[allowed].ID}))
					if got, err := kernel.View().SetsOf(subject.addr()); got.Set != sets[allowed].ID {
						t.Fatalf("the proxy would see %+v, %v", got, err)
					}
				})
			})
		}
		t.Run("another sender", func(t *testing.T) {
			client := n.addPod(302)
			server := n.addPod(303)
			friends := policy.Peer{Kind: policy.Pod, Pods: policy.Selector{policy.Is("app", "friend")}}
			set := server.enforce(policy.Ingress, policy.Rule{Peers: []policy.Peer{friends}})
			friend := &policy.End{Kind: policy.Pod, Labels: map[string]string{"app": "friend"}}
			must(t, kernel.PutIdentity(client.row.Identity, policy.NewIndex(set.Peers).Of(friend), nil))
			alternate(t, client, server, func(allowed bool) {
				row := client.row
				if !allowed {
					row.Identity += 100
				}
				n.ns.do(t, func() { must(t, n.dp.Endpoints().Update(t.Context(), row)) })
			})
		})
		t.Run("a SYN from the other end", func(t *testing.T) {
			isolated := n.addPod(304)
			other := n.addPod(305)
			isolated.enforce(policy.Ingress)
			isRefused := func(from, to *pod, port uint16, timeout time.Duration) (refused bool) {
				from.ns.do(t, func() {
					d := net.Dialer{Timeout: timeout, LocalAddr: &net.TCPAddr{Port: int(port)}}
					_, err := d.Dial("tcp", netip.AddrPortFrom(to.addr(), port).String())
					refused = errors.Is(err, unix.ECONNREFUSED)
				})
				return refused
			}
			for port := uint16(7000); port < 7000+rounds; port++ {
				if !isRefused(isolated, other, port, packetTimeout) {
					t.Fatal("the isolated pod gets no reply")
				}
				if isRefused(other, isolated, port, 10*time.Millisecond) {
					t.Fatal("a SYN reaches the isolated pod")
				}
			}
		})
	})
}
