package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"causeway/observe/api"
)

const (
	// commandTime is how long a command takes to reach all nodes of a settled cluster.
	commandTime = time.Second
	// settleTime is how long a cluster takes to recover from a fault. It covers an
	// election and the write-back of a drain.
	settleTime = 15 * time.Second
	// recoveryTime also covers the 30 s for which lost entries are kept.
	recoveryTime = 45 * time.Second
	// commandTimeout limits each command.
	commandTimeout = time.Minute
)

// Violation is a broken invariant.
type Violation struct {
	// Invariant is one of the constants below.
	Invariant string
	Node      Node
	Fact      Fact
	Detail    string
}

// The invariants.
const (
	Widened      = "access widened unasked"
	Outdated     = "the newest decision lost"
	Disagrees    = "wrong backends while status is ok"
	Misdelivered = "a connection reaches another Service's pod"
	Unserved     = "a healed cluster does not serve"
)

func (v *Violation) Error() string {
	return fmt.Sprintf("%s on %s: %s %s", v.Invariant, v.Node, v.Fact, v.Detail)
}

// stepError is a failure before the end of a history.
type stepError struct {
	number int
	step   Step
	err    error
}

func (e *stepError) Error() string { return fmt.Sprintf("step %d, %s: %v", e.number, e.step, e.err) }
func (e *stepError) Unwrap() error { return e.err }

// StepsUntil returns how many of a history's steps had run when [Play] returned err.
func StepsUntil(err error, h History) int {
	if e, ok := errors.AsType[*stepError](err); ok {
		return e.number
	}
	return len(h)
}

// Result describes a history that broke no invariant.
type Result struct {
	// Final has what each node enforced in the end, and Healthy counts the nodes
	// whose status was ok then.
	Final   map[Node]Observation
	Healthy int
	Nodes   int
	// Acknowledged and Rejected count the commands.
	Acknowledged, Rejected int
}

type player struct {
	ctx   context.Context
	world World
	// traffic is nil unless world implements it.
	traffic  Traffic
	logf     func(format string, args ...any)
	clusters map[string]*clusterModel
	nodes    map[Node]*nodeModel
	backups  map[string]*backup
	result   Result
}

// Play runs a history, ends its faults, and returns the first [Violation].
func Play(ctx context.Context, w World, h History, logf func(format string, args ...any)) (Result, error) {
	p := newPlayer(ctx, w, logf)
	if err := p.applyServices(); err != nil {
		return Result{}, err
	}

	for i, step := range h {
		logf("%s", step)
		if err := p.play(step); err != nil {
			return Result{}, &stepError{number: i + 1, step: step, err: err}
		}
	}

	logf("the faults end")
	if err := p.recover(); err != nil {
		return Result{}, fmt.Errorf("after the faults: %w", err)
	}
	p.result.Nodes = len(p.nodes)
	return p.result, nil
}

func newPlayer(ctx context.Context, w World, logf func(string, ...any)) *player {
	p := &player{
		ctx: ctx, world: w, logf: logf,
		clusters: map[string]*clusterModel{}, nodes: map[Node]*nodeModel{}, backups: map[string]*backup{},
	}
	p.traffic, _ = w.(Traffic)

	for _, name := range Clusters {
		c := &clusterModel{
			kubernetes: w.Kubernetes(name), decided: map[Fact][]decision{}, quiet: settleTime, services: map[string]Value{},
			deleted: map[string]bool{},
		}
		for _, namespace := range Namespaces {
			c.services[namespace] = Open
		}
		for _, node := range w.Nodes(name) {
			p.nodes[node] = &nodeModel{Node: node, cluster: c, last: map[Fact]Value{}, extra: map[string]bool{}}
			c.nodes = append(c.nodes, p.nodes[node])
		}
		p.clusters[name] = c
	}
	return p
}

// each calls f for all nodes, in order, until it fails.
func (p *player) each(f func(*nodeModel) error) error {
	for _, name := range Clusters {
		for _, n := range p.clusters[name].nodes {
			if err := f(n); err != nil {
				return err
			}
		}
	}
	return nil
}

func (p *player) play(step Step) error {
	n := p.nodes[step.Node]
	op := operationNamed(step.Op)
	if op.fault != nil {
		n.cluster.quiet = 0
		op.fault(p, n, step.Args)
	} else {
		p.start(n)
		p.command(n, func(ctx context.Context, c *api.Client) error { return op.command(ctx, p, n, c, step.Args) })
	}
	n.cluster.reachEtcd()

	if step.Hasty {
		return p.pass(0)
	}
	return p.pass(max(commandTime, settleTime-n.cluster.quiet))
}

// command runs a command on a node, unless its agent has failed to start.
func (p *player) command(n *nodeModel, run func(context.Context, *api.Client) error) {
	if n.stopped {
		return
	}
	ctx, cancel := context.WithTimeout(p.ctx, commandTimeout)
	defer cancel()

	if err := run(ctx, p.world.Client(n.Node)); err != nil {
		p.logf("  rejected: %v", err)
		p.result.Rejected++
		return
	}
	p.result.Acknowledged++
}

// pass lets time pass, and checks the nodes against what they knew before and after.
func (p *player) pass(d time.Duration) error {
	before := map[Node]knowledge{}
	for node, n := range p.nodes {
		before[node] = n.memory
	}

	settled := map[*clusterModel]bool{}
	for _, c := range p.clusters {
		c.quiet += d
		settled[c] = d > 0 && c.quiet >= settleTime
		if settled[c] {
			c.spread()
		}
	}

	var widened, outdated error
	check := func() bool {
		outdated = nil
		widened = p.each(func(n *nodeModel) error {
			if n.stopped {
				return nil
			}
			seen := p.world.Observe(n.Node)
			if outdated == nil && settled[n.cluster] && n.connected() {
				outdated = p.checkNewest(n, seen)
			}
			return n.checkWidening(seen, before[n.Node])
		})
		return widened != nil || outdated == nil
	}
	p.world.Wait(d, check)
	if widened == nil {
		check()
	}

	return cmp.Or(p.checkDelivery(), widened, outdated)
}

// applyServices declares the Services as they were last applied.
func (p *player) applyServices() error {
	for _, name := range Clusters {
		n := p.clusters[name].nodes[0]
		for namespace, boundary := range n.cluster.services {
			if _, err := p.world.Client(n.Node).ApplyServices(p.ctx, serviceManifest(name, namespace, boundary)); err != nil {
				return fmt.Errorf("apply the Services of %s: %w", name, err)
			}
		}
		clear(n.cluster.deleted)
	}
	return p.pass(commandTime)
}

// recover ends all faults. The nodes must then agree, both before and after the Services
// are applied again, which is what status advises if etcd has lost them. In the end,
// every Service must be served.
func (p *player) recover() error {
	for _, name := range Clusters {
		c := p.clusters[name]
		for _, n := range c.nodes {
			heal(p, n, nil)
			if n.skew != 0 {
				p.stop(n)
				n.skew = 0
			}
			p.start(n)
			if n.stopped {
				return fmt.Errorf("the agent on %s does not start", n.Node)
			}
		}
		c.reachEtcd()
	}

	if err := p.pass(recoveryTime); err != nil {
		return err
	}
	if err := p.each(p.giveUpLost); err != nil {
		return err
	}
	if err := p.awaitAgreement(0); err != nil {
		return err
	}
	if p.result.Healthy == len(p.nodes) && p.checkServed() == nil {
		return nil
	}

	if err := p.applyServices(); err != nil {
		return err
	}
	if err := p.awaitAgreement(settleTime); err != nil {
		return err
	}
	if p.checkServed() == nil {
		return p.checkDelivery()
	}

	if err := p.applyControls(); err != nil {
		return err
	}
	if err := p.awaitAgreement(0); err != nil {
		return err
	}
	return p.checkServed()
}

// giveUpLost removes a node's files, as status advises if no copy of the policies, the
// boundaries or the gateway objects is left. Until then, the node holds back what they protect.
func (p *player) giveUpLost(n *nodeModel) error {
	if err := p.giveUp(n, "policies.json", Policy, Consent); err != nil {
		return err
	}
	if err := p.giveUp(n, "decided-boundaries.json", Boundary); err != nil {
		return err
	}
	return p.giveUp(n, "gateway-objects.json", Control)
}

// giveUp does nothing if the node must know a decision of one of the kinds.
func (p *player) giveUp(n *nodeModel, file string, held ...Kind) error {
	for fact, known := range n.memory {
		if known != 0 && slices.Contains(held, fact.Kind) {
			return nil
		}
	}

	status, err := p.world.Client(n.Node).Status(p.ctx)
	if err != nil {
		return fmt.Errorf("status of %s: %w", n.Node, err)
	}
	files := filepath.Join(p.world.StateDir(n.Node), file+"*")
	if !slices.ContainsFunc(status.Problems, func(text string) bool { return strings.Contains(text, "remove "+files) }) {
		return nil
	}

	p.stop(n)
	paths, _ := filepath.Glob(files) // The pattern is valid.
	for _, path := range paths {
		if err := os.Remove(path); err != nil {
			return err
		}
	}
	p.start(n)
	return p.pass(recoveryTime)
}

// applyControls applies the gateway objects again, as status advises if etcd has lost some.
// Until then, a node that does not know the access controls serves nothing.
func (p *player) applyControls() error {
	for _, name := range Clusters {
		if err := p.applyControlsOn(p.clusters[name].nodes[0]); err != nil {
			return fmt.Errorf("apply the gateway objects of %s: %w", name, err)
		}
	}
	return p.pass(recoveryTime)
}
