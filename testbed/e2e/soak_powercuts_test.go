package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/agent"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/testbed"
)

// soakFragile are the nodes that lose their power. They run no client and no session's server.
var soakFragile = []string{"east/node3", "west/node3"}

// fragilePods is the number of pod IPs of east's fragile node.
const fragilePods = 3

// soakPower tracks the Service cart, which has a pod on each fragile node and two that last.
// No policy selects cart or billing, so only the check of the backend's identity separates them.
type soakPower struct {
	// pods has each fragile node's pods, with cart's first. Only events use it.
	pods map[string][]*matrixPod
	// cuts is odd while a node is losing its power.
	cuts atomic.Int64
}

func (s *soakBed) deployCart() {
	for _, place := range soakFragile {
		cluster, _ := splitPlace(place)
		_, err := s.bed.Nodes().Add(s.Context(), cluster, testbed.NodeOptions{})
		s.must(err)
	}
	// The agent gives out freed IPs last, so only a small CIDR makes it reuse one soon.
	s.hosts.configure(identity.NodeName{Cluster: "east", Node: "node3"}, func(c *agent.Config) {
		c.Node.PodCIDRs[0] = netip.PrefixFrom(c.Node.PodCIDRs[0].Addr(), 29)
	})

	s.power.pods = map[string][]*matrixPod{}
	for _, place := range append([]string{"east/node1", "west/node1"}, soakFragile...) {
		p, err := s.runPod(place, "cart", testbed.PodSpec{ReadyPort: backendPort})
		s.must(err)
		s.power.pods[place] = []*matrixPod{p}
	}
}

// cutPower reboots a node, on which billing then has the IP of cart's pod. One client's
// node has no agent meanwhile, so it goes on sending cart's requests to that IP.
func (s *soakBed) cutPower(place string) error {
	stale := s.pick(soakRestarts["agent"], 1)[0]
	client := s.strangers[slices.Index(soakNodes, stale)]
	staleAgent := testbed.Victim{Kind: "agent", Cluster: client.cluster, Node: client.node}
	s.journal.event("kill " + staleAgent.String())
	if err := s.bed.Kill(s.Context(), staleAgent); err != nil {
		return err
	}

	// A request on a proxy's open connection to the dead node waits until that node or the agent is back.
	var flooding sync.WaitGroup
	defer flooding.Wait()
	err := s.rebootIntoBilling(place, client, &flooding)

	s.journal.event("start " + staleAgent.String())
	return errors.Join(err, s.bed.Start(s.Context(), staleAgent), s.healthy())
}

func (s *soakBed) rebootIntoBilling(place string, client *matrixPod, flooding *sync.WaitGroup) error {
	cluster, node := splitPlace(place)
	former := s.power.pods[place]

	s.power.cuts.Add(1)
	err := s.bed.Kill(s.Context(), testbed.Victim{Kind: "node", Cluster: cluster, Node: node})
	s.power.cuts.Add(1)
	if err != nil {
		return err
	}
	flooding.Go(s.floodCart)

	for _, p := range former {
		if _, err := s.bed.DeletePod(s.Context(), cluster, p.name, 0); err != nil {
			return err
		}
	}
	wait.Sleep(s.Context(), time.Duration(s.random.Int64N(int64(15*time.Second))))
	s.journal.event("boot " + place)
	if err := s.bed.Nodes().Reboot(s.Context(), cluster, node); err != nil {
		return err
	}

	billing, err := s.runBillingAt(place, former[0].ip)
	if err != nil {
		return err
	}
	cart, err := s.runPod(place, "cart", testbed.PodSpec{ReadyPort: backendPort})
	if err != nil {
		return err
	}
	s.power.pods[place] = []*matrixPod{cart, billing}

	// Without a path to the reused IP, no request could go astray.
	direct := s.toAddress(client, billing.ip, backendPort).request("GET", "billing")
	if err := s.retry(withSilenceLimit(direct)); err != nil {
		return fmt.Errorf("%s does not reach %s: %w", client, billing, err)
	}
	s.floodCart()
	return nil
}

// runBillingAt starts a pod that has the given IP.
func (s *soakBed) runBillingAt(place string, ip netip.Addr) (*matrixPod, error) {
	spec := testbed.PodSpec{ReadyPort: backendPort}
	if cluster, _ := splitPlace(place); cluster == "west" {
		spec.Address = ip
	}

	for range fragilePods {
		p, err := s.runPod(place, "billing", spec)
		if err != nil || p.ip == ip {
			return p, err
		}
		if err := s.deletePod(p); err != nil {
			return nil, err
		}
	}
	return nil, fmt.Errorf("no pod on %s has got %s", place, ip)
}

// floodCart has every client send enough requests that some choose each backend.
func (s *soakBed) floodCart() {
	var sending sync.WaitGroup
	for _, p := range s.strangers {
		for _, probe := range s.cartProbes(p) {
			for range 4 {
				sending.Go(func() {
					for range 5 {
						s.sendProbe(probe)
					}
				})
			}
		}
	}
	sending.Wait()
}

func (s *soakBed) cartProbes(p *matrixPod) []soakProbe {
	return []soakProbe{
		{"power cuts at L4", p.String(), false, s.requestCart(s.toService(p, "cart", 80))},
		{"power cuts with lb-l7", p.String(), false, s.requestCart(s.toService(p, "cart-l7", 80))},
	}
}

// requestCart excuses only a request that was under way at a power cut, because an
// accepted connection cannot move. connect() must always succeed.
func (s *soakBed) requestCart(dial soakDialer) func(context.Context) error {
	return func(ctx context.Context) error {
		before := s.power.cuts.Load()
		conn, err := dial(ctx)
		if err != nil {
			return err
		}

		connected := soakDialer(func(context.Context) (net.Conn, error) { return conn, nil })
		err = connected.request("GET", "cart")(ctx)

		interrupted := before%2 == 1 || s.power.cuts.Load() != before
		if interrupted && !errors.Is(err, errWrongWorkload) {
			return nil
		}
		return err
	}
}
