package history

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"causeway/observe/api"
)

// checkWidening fails if a node has begun to allow what it knows to be withdrawn.
func (n *nodeModel) checkWidening(seen Observation, known knowledge) error {
	widest := map[Fact]Value{}
	maps.Copy(widest, seen.Widest)
	for fact, value := range seen.Facts {
		widest[fact] |= value
	}

	for fact, value := range widest {
		allowed := n.cluster.allowed(fact, known)
		if kinds[fact.Kind].access && value&^n.last[fact]&^unionOf(allowed) != 0 {
			return &Violation{Widened, n.Node, fact, fmt.Sprintf("became %d, want %v", value, allowed)}
		}
	}

	maps.Copy(n.last, seen.Facts)
	return nil
}

func unionOf(values []Value) (all Value) {
	for _, v := range values {
		all |= v
	}
	return all
}

// checkNewest fails if a node of a settled cluster lags, and its status does not say so.
func (p *player) checkNewest(n *nodeModel, seen Observation) error {
	for fact, value := range seen.Facts {
		rules := kinds[fact.Kind]
		allowed := n.cluster.allowed(fact, n.memory)
		if slices.Contains(allowed, value) || (!rules.exact && value&^unionOf(allowed) == 0) {
			continue
		}

		// A restarted agent leaves a deleted Service as it is, for as long as it keeps lost entries.
		if fact.Kind == Control && n.cluster.deleted[fact.Of] && n.cluster.quiet < recoveryTime {
			continue
		}

		status, err := p.world.Client(n.Node).Status(p.ctx)
		if err != nil {
			return fmt.Errorf("status of %s: %w", n.Node, err)
		}
		if !slices.ContainsFunc(status.ProblemDetails, func(p api.Problem) bool { return p.ID == rules.excuse }) {
			detail := fmt.Sprintf("is %d, want %v; status: %q", value, allowed, status.Problems)
			return &Violation{Outdated, n.Node, fact, detail}
		}
	}
	return nil
}

// awaitAgreement lets time pass, and then compares the backends.
func (p *player) awaitAgreement(d time.Duration) error {
	// Only the first cluster has faults on a real test-bed.
	unhealthy := func(n *nodeModel) bool { return !n.healthy }
	p.world.Wait(d, func() bool {
		return p.checkAgreement() == nil && !slices.ContainsFunc(p.clusters[Clusters[0]].nodes, unhealthy)
	})
	return p.checkAgreement()
}

// checkAgreement compares the backends on the nodes whose status is ok with the pods,
// and with each other.
func (p *player) checkAgreement() error {
	p.result.Final = map[Node]Observation{}
	p.result.Healthy = 0
	err := p.each(func(n *nodeModel) error {
		status, err := p.world.Client(n.Node).Status(p.ctx)
		if err != nil {
			return fmt.Errorf("status of %s: %w", n.Node, err)
		}

		p.result.Final[n.Node] = p.world.Observe(n.Node)
		n.healthy = status.OK
		if n.healthy {
			p.result.Healthy++
		} else {
			p.logf("  %s: %q", n.Node, status.Problems)
		}
		return nil
	})
	if err != nil {
		return err
	}

	return p.each(func(n *nodeModel) error {
		for _, namespace := range Namespaces {
			got := p.result.Final[n.Node].Backends[namespace]
			if problem := p.wrongBackends(n, namespace, got); n.healthy && problem != "" {
				return &Violation{Disagrees, n.Node, Fact{Backends, namespace}, fmt.Sprintf("are %v, but %s", got, problem)}
			}
		}
		return nil
	})
}

// wrongBackends names a node that has other backends, or whose pods are too many or too few.
func (p *player) wrongBackends(n *nodeModel, namespace string, backends []string) (problem string) {
	first := n.cluster.nodes[0]
	if theirs := p.result.Final[first.Node].Backends[namespace]; first.healthy && !slices.Equal(backends, theirs) {
		return fmt.Sprintf("%s has %v", first.Node, theirs)
	}

	for _, owner := range p.nodes {
		pods := owner.pods(namespace)
		used := owner.countIn(backends)
		if used > pods || (used < pods && p.mustUse(n, owner, namespace, backends)) {
			return fmt.Sprintf("%s has %d pods", owner.Node, pods)
		}
	}
	return ""
}

// mustUse reports whether nothing keeps a node from using another node's pods.
func (p *player) mustUse(n, owner *nodeModel, namespace string, backends []string) bool {
	// A cluster that has deleted its Service, or lost it for good, has no backends.
	ownerSeen := p.result.Final[owner.Node]
	if !owner.healthy || !slices.Contains(ownerSeen.Backends[namespace], owner.String()) {
		return false
	}
	return owner.cluster == n.cluster || (slices.Contains(backends, n.String()) && p.shared(n, owner, namespace))
}

// shared reports whether the decisions of both clusters let a node use a peer's node.
func (p *player) shared(n, owner *nodeModel, namespace string) bool {
	ownerSeen := p.result.Final[owner.Node]
	bit := NamespaceBits(func(name string) bool { return name == namespace })
	mayLack := func(c *clusterModel, fact Fact, bits Value, k knowledge) bool {
		return slices.ContainsFunc(c.allowed(fact, k), func(v Value) bool { return v&bits == 0 })
	}
	return p.result.Final[n.Node].Facts[Fact{Link, owner.Cluster}] == Open &&
		ownerSeen.Facts[Fact{Export, n.Cluster}]&bit != 0 &&
		ownerSeen.Facts[Fact{Control, namespace}] == Open &&
		!mayLack(n.cluster, Fact{Import, owner.Cluster}, bit, n.memory) &&
		!mayLack(n.cluster, Fact{Boundary, namespace}, Open, n.memory)
}

func (n *nodeModel) pods(namespace string) int {
	if n.extra[namespace] {
		return 2
	}
	return 1
}

func (n *nodeModel) countIn(nodes []string) (count int) {
	for _, node := range nodes {
		if node == n.String() {
			count++
		}
	}
	return count
}

// checkDelivery fails if a connection could ever have reached a pod outside its Service.
func (p *player) checkDelivery() error {
	if p.traffic == nil {
		return nil
	}
	if v := p.traffic.Misdelivery(); v != nil {
		return v
	}
	return nil
}

// checkServed fails unless every node's connections reach all the pods that it may use.
// Unlike checkAgreement, it accepts no problem in the status as an excuse.
func (p *player) checkServed() error {
	if p.traffic == nil {
		return nil
	}
	return p.each(func(n *nodeModel) error {
		for _, namespace := range Namespaces {
			reached := p.traffic.Reached(n.Node, namespace)
			for _, owner := range p.nodes {
				usable := owner.cluster == n.cluster || p.shared(n, owner, namespace)
				if pods := owner.pods(namespace); usable && owner.countIn(reached) != pods {
					detail := fmt.Sprintf("accept on %v, but %s has %d pods", reached, owner.Node, pods)
					return &Violation{Unserved, n.Node, Fact{Backends, namespace}, detail}
				}
			}
		}
		return nil
	})
}
