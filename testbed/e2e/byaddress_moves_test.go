package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// streamPorts carry datagrams between a vault and the moving address, always
// from the same port to the same port, so that each owner inherits the flows.
var streamPorts = [2]uint16{7101, 7102}

// vault is a pod whose policy admits only friends, in both directions.
type vault struct {
	*party
	// at is its address for the moving pods, and mover is theirs for it.
	at, mover netip.Addr
	// heard is the name of the last friend that got through.
	heard atomic.Pointer[string]
}

// TestAddressMoves passes one address 100 times to a pod on another node, which
// is a friend or a foe of two vaults: one in another cluster, and one in its
// own. For the second half, the agents of the vaults' nodes are dead.
func TestAddressMoves(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	b := vpcMesh(t, testbed.Options{Network: testbed.NetworkAzure, SameRanges: true, Nodes: 3})
	// They keep both identities allocated.
	b.party("east/default/friend", "node1", "role=friend")
	b.party("east/default/foe", "node1", "role=foe")
	address := addr("172.29.1.200")
	far := &vault{party: b.party("west/default/vault", "node1")}
	near := &vault{party: b.party("east/default/vault", "node3")}
	far.at, far.mover = b.aliasIn("east", "west", far.v4), b.aliasIn("west", "east", address)
	near.at = near.v4
	near.mover = address
	const friends = "[{matchLabels: {role: friend, io.cilium.k8s.policy.cluster: east}}]"
	for _, cluster := range []string{"east", "west"} {
		b.apply(cluster, ciliumAbout("vault", "ingress: [{fromEndpoints: "+friends+"}], egress: [{toEndpoints: "+friends+"}]"))
	}
	vaults := []*vault{far, near}
	for _, v := range vaults {
		b.stream(b.Context(), v.netns, v.name, func(said string) {
			if strings.HasPrefix(said, "foe") {
				t.Errorf("%s has a datagram from %s", v.name, said)
			}
			v.heard.Store(&said)
		}, v.mover)
	}

	began := time.Now()
	for move := range 100 {
		if move == 50 {
			t.Logf("50 moves with running agents: %v", time.Since(began))
			b.killAgents("west/node1", "east/node3")
			began = time.Now()
		}
		b.own(address, []string{"friend", "foe", "friend", "foe", "foe"}[move%5], move, vaults)
		if t.Failed() {
			t.Fatalf("stopped after move %d", move)
		}
	}
	t.Logf("50 moves with dead agents: %v", time.Since(began))

	for _, victim := range []testbed.Victim{{Kind: "agent", Cluster: "west", Node: "node1"}, {Kind: "agent", Cluster: "east", Node: "node3"}} {
		b.must(b.bed.Start(t.Context(), victim))
	}
	b.own(address, "friend", 100, vaults)
	b.own(address, "foe", 101, vaults)
}

// killAgents returns once the nodes of the moving pods know of it.
func (b policyBed) killAgents(nodes ...string) {
	for _, node := range nodes {
		victim, err := testbed.ParseVictim("agent", node)
		b.must(err)
		b.must(b.bed.Kill(b.Context(), victim))
	}
	for _, observer := range []string{"node1", "node2"} {
		client := b.bed.Client("east", observer)
		defer client.Close()
		b.eventually(observer+" sees the dead agents", func() string {
			status, err := client.Status(b.Context())
			b.must(err)
			if known := fmt.Sprint(status.Gossip.Nodes); strings.Count(known, string(identity.NodeAgentDown)) < len(nodes) {
				return known
			}
			return ""
		})
	}
}

// own gives the address to a pod for as long as it takes to check its access.
func (b policyBed) own(address netip.Addr, role string, move int, vaults []*vault) {
	name := fmt.Sprint(role, move)
	b.pod(testbed.PodSpec{
		Cluster: "east", Node: fmt.Sprint("node", 1+move%2), Name: name, Address: address,
		Labels: map[string]string{"app": role, "role": role}, Command: []string{"sleep", "infinity"},
	})
	b.Run(name, func(t *testing.T) { // Its sockets are closed before the pod is deleted.
		b := policyBed{&mesh{T: t, bed: b.bed}}
		friend := role == "friend"
		mover := b.echoing(partyAt(name, b.bed.Internals().PodNS("east", name), address))
		var heard sync.Map
		b.stream(t.Context(), mover.netns, name, func(said string) {
			heard.Store(said, true)
			if !friend {
				t.Errorf("it has a datagram from %s", said)
			}
		}, vaults[0].at, vaults[1].at)
		var attempts []attempt
		for _, v := range vaults {
			attempts = append(attempts,
				attempt{mover, partyAt(v.name, v.netns, v.at), "7001", friend}, attempt{v.party, partyAt(name, mover.netns, v.mover), "7001", friend})
		}
		for _, v := range vaults {
			b.eventually("datagrams between "+name+" and "+v.name, func() string {
				_, ok := heard.Load(v.name)
				if last := v.heard.Load(); friend && (!ok || last == nil || *last != name) {
					return fmt.Sprint("they do not pass both ways; from the vault: ", ok)
				}
				return ""
			})
		}
		b.happen(attempts...)
	})
	_, err := b.bed.DeletePod(b.Context(), "east", name, 0)
	b.must(err)
}

// stream sends a name from the streamPorts of a network namespace to those of
// some addresses every few milliseconds, and reports what arrives there.
func (b policyBed) stream(ctx context.Context, netns, name string, arrived func(said string), to ...netip.Addr) {
	var running sync.WaitGroup
	b.Cleanup(running.Wait)
	for _, port := range streamPorts {
		var conn *net.UDPConn
		b.must(host.InNS(netns, func() (err error) {
			conn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: int(port)})
			return err
		}))
		running.Go(func() {
			defer conn.Close()
			for wait.SleepErr(ctx, 10*time.Millisecond) == nil {
				for _, a := range to {
					conn.WriteToUDPAddrPort([]byte(name), netip.AddrPortFrom(a, port))
				}
			}
		})
		running.Go(func() {
			for said := make([]byte, 64); ctx.Err() == nil; {
				if n, err := conn.Read(said); err == nil {
					arrived(string(said[:n]))
				}
			}
		})
	}
}
